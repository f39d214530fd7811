//! Credentials that a node derives from a cluster secret: a login for the client ports of the other nodes,
//! and the certificate for the cluster port.
//!
//! Each identity is derived from one secret. A node with several secrets accepts the identities of all of
//! them and presents the first, so a secret can be rotated while the cluster is running.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::Sha256;

/// Prefix of the user names of all nodes.
pub const NODE_USER: &str = "odgm-node";

/// The PKCS #8 header that precedes the 32 bytes of an Ed25519 private key (RFC 8410, section 7).
const PKCS8_HEAD: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The identity with which a node authenticates to the other nodes of its cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    user: String,
    password: String,
    private_key: [u8; 32],
}

impl NodeIdentity {
    /// Derives the identity shared by all nodes that have this secret. The user name distinguishes secrets
    /// without revealing anything about them.
    pub fn derive(secret: &[u8]) -> Self {
        let part = |purpose: &[u8]| -> [u8; 32] {
            let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts keys of any length");
            // Domain separation: no link frame or proof starts with this prefix.
            mac.update(b"odgm identity\0");
            mac.update(purpose);
            mac.finalize().into_bytes().into()
        };
        NodeIdentity {
            user: format!("{NODE_USER}-{}", hex(&part(b"user")[..6])),
            password: hex(&part(b"password")),
            private_key: part(b"certificate"),
        }
    }

    /// Returns the user name, used at the client ports and in the certificate.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the password for the client ports.
    pub fn password(&self) -> &str {
        &self.password
    }

    /// Returns the self-signed certificate and its private key.
    pub(crate) fn certificate(
        &self,
    ) -> Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>), rcgen::Error> {
        let (certificate, key) = self.sign()?;
        Ok((certificate.into(), key.serialize_der().into()))
    }

    /// Returns the certificate and its private key in PEM format.
    pub(crate) fn certificate_pem(&self) -> Result<(String, String), rcgen::Error> {
        self.sign().map(|(certificate, key)| (certificate.pem(), key.serialize_pem()))
    }

    fn sign(&self) -> Result<(rcgen::Certificate, KeyPair), rcgen::Error> {
        let key = KeyPair::try_from([&PKCS8_HEAD[..], &self.private_key].concat())?;
        let mut certificate = CertificateParams::new(Vec::new())?;
        certificate.distinguished_name = DistinguishedName::new();
        certificate.distinguished_name.push(DnType::CommonName, self.user.as_str());
        Ok((certificate.self_signed(&key)?, key))
    }
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity").field("user", &self.user).finish_non_exhaustive()
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::SessionOptions;

    #[test]
    fn identity_is_specific_to_one_secret_and_does_not_reveal_it() {
        let (one, same, other) =
            (NodeIdentity::derive(b"one"), NodeIdentity::derive(b"one"), NodeIdentity::derive(b"other"));
        assert_eq!(one, same);
        assert!(
            one.user != other.user && one.password != other.password && one.private_key != other.private_key
        );
        assert!(one.user.starts_with(NODE_USER));
        assert!(!format!("{one:?}").contains(&one.password));
    }

    #[test]
    fn zenoh_accepts_the_settings_of_a_session_between_nodes() {
        let options = SessionOptions::cluster(vec!["tcp/127.0.0.1:1".into()], vec!["tcp/a:2".into()]);
        let options = options.between(&[NodeIdentity::derive(b"a"), NodeIdentity::derive(b"b")]).unwrap();
        assert_eq!((&options.listen[0][..], &options.connect[0][..]), ("tls/127.0.0.1:1", "tls/a:2"));
        assert_eq!(options.validate(), Ok(()));
        assert!(SessionOptions::default().between(&[]).is_err());
    }
}
