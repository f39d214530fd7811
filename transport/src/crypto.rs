//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns the algorithms for a TLS client or server.
// zenoh's TLS and QUIC links use ring, so any other provider would be a second library of ciphers in the program.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
