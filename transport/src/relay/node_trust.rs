//! Authenticates nodes in a TLS handshake by the public keys that they derive from the cluster secret.
//!
//! No clock, host name or authority is involved, so a node that boots in 1970 can still join its cluster. All
//! other peers are checked by the regular verifier, if the port has one.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::node_identity::NodeIdentity;

/// ALPN protocol that a node offers to request the node certificate at a client port. It is never selected.
pub(super) const NODE_PROTOCOL: &[u8] = b"odgm-node";

/// The certificates of the nodes. Empty without access control.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeKeys {
    own: Option<Arc<CertifiedKey>>,
    public_keys: Vec<SubjectPublicKeyInfoDer<'static>>,
    /// Subjects of the certificates, this node's first.
    subjects: Vec<DistinguishedName>,
}

impl NodeKeys {
    /// The first identity is this node's own.
    pub(super) fn of(identities: &[NodeIdentity]) -> Result<Self, Error> {
        let mut keys = NodeKeys::default();
        for identity in identities {
            let (certificate, key) =
                identity.certificate().map_err(|error| Error::General(error.to_string()))?;
            keys.public_keys.push(ParsedCertificate::try_from(&certificate)?.subject_public_key_info());
            let mut issuers = rustls::RootCertStore::empty();
            issuers.add(certificate.clone())?;
            keys.subjects.extend(issuers.subjects());
            if keys.own.is_none() {
                let provider = crate::crypto::provider();
                let own = CertifiedKey::from_der(vec![certificate], PrivateKeyDer::Pkcs8(key), &provider)?;
                keys.own = Some(Arc::new(own));
            }
        }
        Ok(keys)
    }

    fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| self.public_keys.contains(&parsed.subject_public_key_info()))
    }
}

/// Chooses between the node certificate and the configured one.
#[derive(Debug)]
pub(super) struct OwnCertificate {
    pub(super) nodes: NodeKeys,
    pub(super) configured: Option<Arc<CertifiedKey>>,
}

impl OwnCertificate {
    fn choose(&self, is_for_node: bool) -> Option<Arc<CertifiedKey>> {
        let (node, configured) = (self.nodes.own.clone(), self.configured.clone());
        if is_for_node { node.or(configured) } else { configured.or(node) }
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.choose(hello.alpn().is_some_and(|mut offered| offered.any(|name| name == NODE_PROTOCOL)))
    }
}

impl ResolvesClientCert for OwnCertificate {
    /// Earlier versions accept only the configured certificate at their client port, and do not name the nodes as issuers.
    fn resolve(&self, issuers: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(self.nodes.subjects.first().is_some_and(|own| issuers.contains(&own.as_ref())))
    }

    fn has_certs(&self) -> bool {
        self.choose(true).is_some()
    }
}

/// Accepts the nodes, and any peer that `others` accepts.
#[derive(Debug)]
pub(super) struct Verifier<V: ?Sized> {
    nodes: NodeKeys,
    others: Option<Arc<V>>,
    /// Issuer hints for clients that must choose a certificate.
    issuers: Vec<DistinguishedName>,
    /// Whether the certificate of another server must contain the name that was dialed.
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier<dyn ServerCertVerifier> {
    pub(super) fn of_servers(
        nodes: NodeKeys,
        others: Option<Arc<dyn ServerCertVerifier>>,
        checks_name: bool,
    ) -> Self {
        Verifier { nodes, others, issuers: Vec::new(), checks_name, algorithms: algorithms() }
    }
}

impl Verifier<dyn ClientCertVerifier> {
    pub(super) fn of_clients(nodes: NodeKeys, others: Option<Arc<dyn ClientCertVerifier>>) -> Self {
        let of_others = others.iter().flat_map(|others| others.root_hint_subjects());
        let issuers = of_others.chain(&nodes.subjects).cloned().collect();
        Verifier { nodes, others, issuers, checks_name: false, algorithms: algorithms() }
    }
}

impl<V: ?Sized> Verifier<V> {
    /// Returns the verifier that must accept this certificate, or `None` for a node certificate.
    fn delegate(&self, certificate: &CertificateDer<'_>) -> Result<Option<&V>, Error> {
        if self.nodes.contains(certificate) {
            return Ok(None);
        }
        self.others.as_deref().map(Some).ok_or_else(|| CertificateError::UnknownIssuer.into())
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    crate::crypto::provider().signature_verification_algorithms
}

/// The methods common to both rustls verifier traits. They verify that the peer holds the private key of its
/// certificate.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(others) = self.delegate(certificate)? else { return Ok(ServerCertVerified::assertion()) };
        match others.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // rustls checks the name last.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    verify_signatures!();
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.delegate(certificate)? {
            Some(others) => others.verify_client_cert(certificate, intermediates, now),
            None => Ok(ClientCertVerified::assertion()),
        }
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn nodes_always_accept_each_other_and_reject_others() {
        let [own, next, other] = [b"a", b"b", b"c"].map(|secret| NodeIdentity::derive(secret));
        let keys = NodeKeys::of(&[own, next.clone()]).unwrap();
        let (servers, clients) =
            (Verifier::of_servers(keys.clone(), None, true), Verifier::of_clients(keys, None));
        let name = ServerName::try_from("node.example").unwrap();
        for now in
            [0, 1 << 31, 1 << 40].map(|seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
        {
            for (identity, is_accepted) in [(&next, true), (&other, false)] {
                let (certificate, _) = identity.certificate().unwrap();
                assert_eq!(
                    servers.verify_server_cert(&certificate, &[], &name, &[], now).is_ok(),
                    is_accepted
                );
                assert_eq!(clients.verify_client_cert(&certificate, &[], now).is_ok(), is_accepted);
            }
        }
    }
}
