//! Reads zenoh's keys under `transport/link/tls`, which configure the relay as they would zenoh's own links.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde_json::Value;

use super::route::{Protocol, Route};
use super::socket::SocketOptions;
use crate::options::SessionOptions;
use crate::{Error, Result};

pub(super) const AUTHORITIES: &str = "root_ca_certificate";
/// The keys of the certificate that a listener presents, and of its private key.
pub(super) const LISTEN: [&str; 2] = ["listen_certificate", "listen_private_key"];
/// The keys of the certificate that a client presents, and of its private key.
pub(super) const CONNECT: [&str; 2] = ["connect_certificate", "connect_private_key"];

/// The content of a PEM file, or of the corresponding `_base64` key.
#[derive(Clone)]
pub(super) struct Pem {
    key: &'static str,
    /// The origin, for messages. Never includes the content.
    pub(super) source: String,
    bytes: Vec<u8>,
}

impl PartialEq for Pem {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.source)
    }
}

impl Pem {
    /// Reads the PEM data, blocking on disk I/O. Returns `None` if the key is not set.
    pub(super) fn read(options: &SessionOptions, key: &'static str) -> Result<Option<Pem>> {
        let settings = options.settings();
        let text = |key: &str| settings.get(&format!("transport/link/tls/{key}")).and_then(Value::as_str);
        let (source, bytes) = match (text(key), text(&format!("{key}_base64"))) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(invalid(key, &format!("cannot be combined with {key}_base64"))),
            (Some(path), None) if crate::redact::is_key_material(path) => {
                return Err(invalid(key, "must be the path of a file, not its content"));
            }
            (Some(path), None) => {
                (format!("{} {path}", kind(key)), std::fs::read(path).map_err(|e| e.to_string()))
            }
            // The decoder's error is omitted because it quotes the input.
            (None, Some(text)) => {
                (format!("{key}_base64"), STANDARD.decode(text).map_err(|_| "invalid base64".into()))
            }
        };
        let bytes = bytes.map_err(|error: String| invalid(&source, &error))?;
        Ok(Some(Pem { key, source, bytes }))
    }

    /// Replaces the file path in the options with this content, because the file may have changed since it
    /// was read.
    pub(super) fn write(&self, options: &mut SessionOptions) {
        options.set(&format!("transport/link/tls/{}", self.key), Value::Null);
        options.set(&format!("transport/link/tls/{}_base64", self.key), STANDARD.encode(&self.bytes).into());
    }

    /// Parses the certificates. Fails if there are none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let parsed: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let found = parsed.ok().filter(|certificates| !certificates.is_empty());
        found.ok_or_else(|| invalid(&self.source, "contains no certificate in PEM format"))
    }

    /// Returns the certificates as trusted authorities.
    pub(super) fn roots(&self) -> Result<rustls::RootCertStore> {
        let mut roots = rustls::RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| invalid(&self.source, &error.to_string()))?;
        }
        Ok(roots)
    }
}

/// A certificate chain and its private key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct KeyPair {
    pub(super) chain: Pem,
    pub(super) key: Pem,
}

impl KeyPair {
    /// Reads [`LISTEN`] or [`CONNECT`]. Returns `None` if neither key is set.
    pub(super) fn read(options: &SessionOptions, keys: [&'static str; 2]) -> Result<Option<KeyPair>> {
        match (Pem::read(options, keys[0])?, Pem::read(options, keys[1])?) {
            (Some(chain), Some(key)) => Ok(Some(KeyPair { chain, key })),
            (None, None) => Ok(None),
            (None, Some(_)) => Err(invalid(keys[0], &format!("must be set together with {}", keys[1]))),
            (Some(_), None) => Err(invalid(keys[1], &format!("must be set together with {}", keys[0]))),
        }
    }

    /// Parses the pair. Fails unless the key belongs to the first certificate.
    pub(super) fn parse(&self) -> Result<CertifiedKey> {
        let key = PrivateKeyDer::from_pem_slice(&self.key.bytes)
            .map_err(|_| invalid(&self.key.source, "contains no unencrypted private key in PEM format"))?;
        let provider = crate::crypto::provider();
        CertifiedKey::from_der(self.chain.certificates()?, key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                invalid(&self.key.source, &format!("does not belong to {}", self.chain.source))
            }
            rustls::Error::InvalidCertificate(error) => {
                invalid(&self.chain.source, &format!("is not a usable X.509 version 3 certificate: {error}"))
            }
            error => invalid(&self.key.source, &error.to_string()),
        })
    }
}

/// Reads a boolean key.
pub(super) fn flag(options: &SessionOptions, key: &str) -> Option<bool> {
    options.settings().flag(&format!("transport/link/tls/{key}"))
}

/// Returns the options of a route, with `so_sndbuf` and `so_rcvbuf` of its protocol as defaults.
pub(super) fn socket(options: &SessionOptions, route: &Route) -> SocketOptions {
    let protocol = if route.protocol == Protocol::Tls { "tls" } else { "tcp" };
    let settings = options.settings();
    let bytes =
        |key: &str| settings.get(&format!("transport/link/{protocol}/{key}"))?.as_u64()?.try_into().ok();
    let own = route.socket();
    SocketOptions {
        send_bytes: own.send_bytes.or_else(|| bytes("so_sndbuf")),
        receive_bytes: own.receive_bytes.or_else(|| bytes("so_rcvbuf")),
        ..own
    }
}

fn kind(key: &str) -> &'static str {
    match key {
        AUTHORITIES => "the CA file",
        _ if key.ends_with("key") => "the private key",
        _ => "the certificate",
    }
}

pub(super) fn invalid(what: &str, problem: &str) -> Error {
    Error::Credentials(format!("{what}: {problem}"))
}
