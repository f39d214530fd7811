//! Detects passwords and private keys in configuration text, so that messages never include them.

/// Substrings of the names of keys that hold a secret, including common misspellings.
const SECRET_WORDS: [&str; 8] =
    ["passw", "pasw", "passphrase", "pwd", "private", "secret", "token", "credential"];
/// Minimum length of a base64-encoded key. No path has a component this long.
const MIN_KEY_CHARS: usize = 120;

/// Returns whether a configuration key, or text that contains keys, may hold a secret.
pub fn names_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// Returns whether text looks like a private key in PEM or base64, for places where something else is
/// expected.
pub fn is_key_material(text: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=');
    let is_encoded = |run: &str| run.len() >= MIN_KEY_CHARS && run.matches('/').count() * 16 < run.len();
    text.contains("PRIVATE KEY") || text.split(|c| !is_base64(c)).any(is_encoded)
}

/// Returns the text with the private keys in endpoint options redacted.
pub fn without_private_keys(text: &str) -> String {
    let mut kept = String::new();
    let mut rest = text;
    while let Some(at) = ["private_key_raw=", "private_key_base64="]
        .iter()
        .filter_map(|key| Some(rest.find(key)? + key.len()))
        .min()
    {
        kept.push_str(&rest[..at]);
        kept.push_str("***");
        rest = &rest[at..];
        rest = &rest[rest.find([';', ',', ']', '"']).unwrap_or(rest.len())..];
    }
    kept + rest
}

/// Returns the message of a zenoh error without its source locations and without private keys.
pub(crate) fn strip_source_locations(error: &dyn std::fmt::Display) -> String {
    let text = without_private_keys(&error.to_string());
    let mut parts = text.split(" at /");
    let mut message = parts.next().unwrap_or_default().trim_end().to_owned();
    for part in parts {
        // `…/file.rs:7. - Caused by …`
        message.push_str(part.split_once(". - ").map_or("", |(_, cause)| cause));
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_in_endpoints_are_redacted() {
        let text = "[tls/a:1#connect_private_key_base64=AAAA;iface=lo, tls/b:1#listen_private_key_raw=BB BB";
        let expected = "[tls/a:1#connect_private_key_base64=***;iface=lo, tls/b:1#listen_private_key_raw=***";
        assert_eq!(without_private_keys(text), expected);
    }

    #[test]
    fn long_path_is_not_mistaken_for_a_key() {
        assert!(!is_key_material(&"/directory".repeat(30)));
        assert!(is_key_material(&"LS0tLS1CRUdJTiBQUklWQVRF".repeat(6)));
    }
}
