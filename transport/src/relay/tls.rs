//! The rustls configurations of a session. They accept the nodes, and any peer that zenoh's own links would
//! accept with the same keys.
//!
//! Both functions read files.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::node_trust::{NODE_PROTOCOL, NodeKeys, OwnCertificate, Verifier};
use super::settings::{AUTHORITIES, CONNECT, KeyPair, LISTEN, Pem, flag, invalid};
use crate::options::SessionOptions;
use crate::{Error, Result};

pub(super) fn server(options: &SessionOptions) -> Result<ServerConfig> {
    let nodes = NodeKeys::of(&options.identities).map_err(unusable)?;
    let configured = KeyPair::read(options, LISTEN)?.map(|pair| pair.parse()).transpose()?.map(Arc::new);
    if configured.is_none() && !options.is_between_nodes() {
        return Err(invalid(LISTEN[0], "must be set for a tls/ or quic/ listener"));
    }
    let is_mutual = flag(options, "enable_mtls") == Some(true);
    // Before TLS 1.3 the client's certificate is sent in the clear. Under access control it is the only identity of
    // a microcontroller, whose library often lacks that version.
    let versions = match is_mutual && options.identities.is_empty() || options.is_between_nodes() {
        true => &[&rustls::version::TLS13],
        false => rustls::DEFAULT_VERSIONS,
    };
    let provider = Arc::new(crate::crypto::provider());
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(versions).map_err(unusable)?;
    let builder = if options.is_between_nodes() {
        builder.with_client_cert_verifier(Arc::new(Verifier::of_clients(nodes.clone(), None)))
    } else if is_mutual {
        let authorities = Pem::read(options, AUTHORITIES)?;
        let authorities = authorities.ok_or_else(|| invalid(AUTHORITIES, "must be set with enable_mtls"))?;
        let others = WebPkiClientVerifier::builder_with_provider(Arc::new(authorities.roots()?), provider);
        let others = others.build().map_err(unusable)?;
        builder.with_client_cert_verifier(Arc::new(Verifier::of_clients(nodes.clone(), Some(others))))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(OwnCertificate { nodes, configured }));
    // A resumed session would skip the verification of certificates.
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(config)
}

pub(super) fn client(options: &SessionOptions) -> Result<ClientConfig> {
    let nodes = NodeKeys::of(&options.identities).map_err(unusable)?;
    let is_node = !options.identities.is_empty();
    // A node needs the files only to reach earlier versions, so damaged ones must not cut it off.
    let (others, configured) = match configured_client(options) {
        _ if options.is_between_nodes() => (None, None),
        Ok((others, configured)) => (Some(others), configured),
        Err(_) if is_node => (None, None),
        Err(error) => return Err(error),
    };
    let checks_name = flag(options, "verify_name_on_connect") != Some(false);
    let builder = ClientConfig::builder_with_provider(Arc::new(crate::crypto::provider()));
    let mut config = builder
        .with_safe_default_protocol_versions()
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::of_servers(nodes.clone(), others, checks_name)))
        .with_client_cert_resolver(Arc::new(OwnCertificate { nodes, configured }));
    config.alpn_protocols.extend(is_node.then(|| NODE_PROTOCOL.to_vec()));
    config.resumption = Resumption::disabled();
    Ok(config)
}

type ConfiguredClient = (Arc<dyn ServerCertVerifier>, Option<Arc<rustls::sign::CertifiedKey>>);

fn configured_client(options: &SessionOptions) -> Result<ConfiguredClient> {
    let roots = trusted_roots(Pem::read(options, AUTHORITIES)?.as_ref())?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(crate::crypto::provider()));
    let own =
        if flag(options, "enable_mtls") == Some(true) { KeyPair::read(options, CONNECT)? } else { None };
    Ok((verifier.build().map_err(unusable)?, own.map(|pair| pair.parse()).transpose()?.map(Arc::new)))
}

/// Returns the authorities that a client trusts: as in zenoh, the public and the configured ones.
pub(super) fn trusted_roots(authorities: Option<&Pem>) -> Result<RootCertStore> {
    let mut roots = authorities.map_or_else(|| Ok(RootCertStore::empty()), Pem::roots)?;
    roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    Ok(roots)
}

fn unusable(error: impl std::fmt::Display) -> Error {
    Error::Credentials(format!("failed to configure TLS: {error}"))
}
