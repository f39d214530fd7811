//! Challenge-response proofs that a peer knows the cluster secret. Challenges are fresh, so a proof cannot be
//! replayed.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::secrets::Secrets;

/// Domain separation: no link frame starts with this prefix, so a proof is never a valid frame tag, and vice
/// versa.
const DOMAIN: &[u8] = b"odgm proof\0";

fn mac(secret: &[u8], statement: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts keys of any length");
    mac.update(DOMAIN);
    mac.update(statement);
    mac
}

/// Returns the proof of a statement that includes the peer's random challenge. Without a secret, it only
/// proves that the prover is responding.
pub fn prove(secrets: &Secrets, statement: &[u8]) -> [u8; 32] {
    mac(secrets.signing().unwrap_or_default(), statement).finalize().into_bytes().into()
}

/// Returns whether `proof` is valid for the statement. The comparison takes constant time.
pub fn is_proof(secrets: &Secrets, statement: &[u8], proof: &[u8]) -> bool {
    let proves = |secret: &[u8]| mac(secret, statement).verify_slice(proof).is_ok();
    if secrets.is_empty() { proves(&[]) } else { secrets.all().any(proves) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_valid_for_one_statement_and_one_secret() {
        let secrets = |file: &str| Secrets::parse(file.as_bytes()).unwrap();
        let (none, one, other) =
            (Secrets::default(), secrets("the secret of all"), secrets("another secret..."));
        let proof = prove(&one, b"a");
        assert!(is_proof(&one, b"a", &proof));
        assert!(!is_proof(&one, b"b", &proof));
        assert!(!is_proof(&other, b"a", &proof));
        assert!(!is_proof(&none, b"a", &proof));
        assert!(!is_proof(&one, b"a", &proof[..31]));
        assert!(is_proof(&none, b"a", &prove(&none, b"a")));
        let both = "base64:YW5vdGhlciBzZWNyZXQuLi4=\nbase64:dGhlIHNlY3JldCBvZiBhbGw=";
        assert!(is_proof(&secrets(both), b"a", &proof));
    }
}
