//! The options of a session that only the nodes of a cluster can join.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::SessionOptions;
use crate::node_identity::NodeIdentity;
use crate::{Error, Result};

impl SessionOptions {
    /// Restricts the session to nodes with one of these identities, using mutual TLS. `tcp` endpoints become
    /// `tls` endpoints. An endpoint with zenoh link options bypasses the [relay](crate::relay) and becomes a
    /// `quic` endpoint, because zenoh's own TLS link is unsafe under load.
    ///
    /// # Errors
    /// Fails if `identities` is empty or a certificate cannot be generated.
    pub fn between(mut self, identities: &[NodeIdentity]) -> Result<Self> {
        let made: std::result::Result<Vec<_>, _> =
            identities.iter().map(NodeIdentity::certificate_pem).collect();
        let made = made.map_err(|error| {
            Error::Configuration(format!("failed to generate the node certificate: {error}"))
        })?;
        let Some((certificate, key)) = made.first() else {
            return Err(Error::Configuration(
                "no cluster secret is configured to authenticate the nodes".into(),
            ));
        };
        let known: String = made.iter().map(|(certificate, _)| certificate.as_str()).collect();
        let (certificate, key) = (STANDARD.encode(certificate), STANDARD.encode(key));
        self.set(
            "transport/link/tls",
            json!({
                "enable_mtls": true,
                // All nodes share one certificate, regardless of their address.
                "verify_name_on_connect": false,
                "root_ca_certificate_base64": STANDARD.encode(known),
                "listen_certificate_base64": &certificate,
                "listen_private_key_base64": &key,
                "connect_certificate_base64": &certificate,
                "connect_private_key_base64": &key,
            }),
        );
        // On outbound connections, zenoh trusts any certificate signed by a public authority.
        self.certified = identities.iter().map(|identity| identity.user().to_owned()).collect();
        self.identities = identities.to_vec();
        for endpoint in self.listen.iter_mut().chain(&mut self.connect) {
            if let Some(address) = endpoint.strip_prefix("tcp/") {
                let protocol = if address.contains(['?', '#']) { "quic" } else { "tls" };
                *endpoint = format!("{protocol}/{address}");
            }
        }
        Ok(self)
    }
}
