//! Secret values: passwords and private keys, which are redacted wherever the configuration is displayed.

use std::fmt;

use figment::value::{Dict, Value as Tree};
use odgm_transport::redact::{is_key_material, names_secret, without_private_keys};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use super::error::json;

/// Placeholder for a password in displayed configuration.
const HIDDEN: &str = "***";
/// An attacker who captures a login on the network can guess passwords offline.
const SHORTEST_PASSWORD: usize = 8;

/// A password, which is never displayed.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Returns the plain-text password.
    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }

    fn shown(&self) -> &'static str {
        if self.0.is_empty() { "" } else { HIDDEN }
    }
}

impl From<String> for Password {
    fn from(password: String) -> Self {
        Password(password)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shown())
    }
}

impl Serialize for Password {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.shown())
    }
}

/// Serializes zenoh's own configuration with secrets redacted.
pub(super) fn without_secrets<S: Serializer>(
    config: &Map<String, Value>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    fn hide(map: &mut Map<String, Value>) {
        for (key, value) in map {
            match value {
                Value::Null => {}
                value if is_secret(key) => *value = HIDDEN.into(),
                Value::String(text) if names_secret(key) && is_key_material(text) => *value = HIDDEN.into(),
                Value::Object(inner) => hide(inner),
                _ => {}
            }
        }
    }
    let mut shown = config.clone();
    hide(&mut shown);
    shown.serialize(serializer)
}

/// Serializes endpoints without the private keys in their options.
pub(super) fn endpoints_without_secrets<S: Serializer>(
    endpoints: &[String],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(endpoints.iter().map(|endpoint| without_private_keys(endpoint)))
}

/// Whether the value of a key must not be shown. zenoh also accepts keys that are paths.
fn is_secret(key: &str) -> bool {
    key == "password" || key.ends_with("/password") || key.ends_with("private_key_base64")
}

/// Whether text that is not where it belongs is long enough to be a secret.
fn could_be_secret(text: &str) -> bool {
    text.len() >= SHORTEST_PASSWORD
}

/// Whether this path may hold a secret, including one that is misplaced or under a misspelled key.
fn may_be_secret(path: &[String]) -> bool {
    let names_file = |key: &String| key.ends_with("_file") || key.ends_with("private_key");
    match path {
        [.., last] if names_file(last) => false,
        [access, section, ..]
            if access == "access"
                && ["roles", "certificates", "listeners", "routers"].contains(&section.as_str()) =>
        {
            false
        }
        [access, _, _, key, ..] if access == "access" && key == "roles" => false,
        _ => path.iter().any(|key| names_secret(key) || ["access", "users", "auth"].contains(&key.as_str())),
    }
}

/// Returns a path, redacted for error messages.
pub(super) fn shown_path(path: &[String]) -> Vec<String> {
    (0..path.len()).map(|at| shown_key(&path[..at], &path[at])).collect()
}

/// Redacts a key. In `{password: two, words}` and `{password:secret}`, part of a password becomes a key.
fn shown_key(parent: &[String], key: &str) -> String {
    const KNOWN: [&str; 4] = ["password", "roles", "user", "dictionary_file"];
    let is_login = matches!(parent, [.., users, _] if users == "users")
        || parent.last().is_some_and(|key| key == "usrpwd");
    let is_word =
        key.len() <= 16 && key.bytes().all(|byte| byte.is_ascii_alphabetic() || matches!(byte, b'_' | b'-'));
    let is_known = is_word
        && KNOWN.iter().any(|known| key.get(..3).is_some_and(|start| known[..3].eq_ignore_ascii_case(start)));
    if is_login && !is_known || parent.iter().any(|key| is_secret(key)) {
        return HIDDEN.to_owned();
    }
    match key.find([':', '=', ' ']) {
        Some(end) if could_be_secret(&key[end + 1..]) => format!("{}{HIDDEN}", &key[..=end]),
        _ => key.to_owned(),
    }
}

/// Like [`hidden`], for a value that is under an unknown key or has the wrong structure. Its keys say nothing
/// about what it holds, so all text that could be a secret is redacted.
pub(super) fn hidden_if_misplaced(path: &[String], value: &Tree, is_unknown_key: bool) -> Tree {
    fn redact(value: Tree, is_misplaced: bool) -> Tree {
        match value {
            Tree::Dict(tag, dict) => {
                let shown = |(key, value): (String, Tree)| match value {
                    Tree::Empty(..) if could_be_secret(&key) => (HIDDEN.to_owned(), value),
                    value => (key, redact(value, true)),
                };
                Tree::Dict(tag, dict.into_iter().map(shown).collect())
            }
            Tree::Array(tag, items) => {
                Tree::Array(tag, items.into_iter().map(|item| redact(item, is_misplaced)).collect())
            }
            value if is_misplaced && could_be_secret(json(&value).trim_matches('"')) => Tree::from(HIDDEN),
            value => value,
        }
    }
    redact(hidden(path, value), is_unknown_key)
}

/// Returns the message of a YAML parser without the value that it quotes, if it concerns a secret.
pub(super) fn shown_parser_error(message: &str) -> String {
    match (message.find(['"', '`']), message.rfind(['"', '`'])) {
        (Some(start), Some(end)) if names_secret(message) || message.contains("for key") => {
            format!("{}{HIDDEN}{}", &message[..start], &message[end + 1..])
        }
        _ => message.to_owned(),
    }
}

/// Returns the value at a configuration path, redacted for error messages.
pub(super) fn hidden(path: &[String], value: &Tree) -> Tree {
    match value {
        Tree::Dict(tag, dict) if !path.last().is_some_and(|key| is_secret(key)) => {
            let shown = |(key, value): (&String, &Tree)| {
                (shown_key(path, key), hidden(&[path, std::slice::from_ref(key)].concat(), value))
            };
            Tree::Dict(*tag, dict.iter().map(shown).collect::<Dict>())
        }
        Tree::Array(tag, items) => Tree::Array(*tag, items.iter().map(|item| hidden(path, item)).collect()),
        Tree::Empty(..) => value.clone(),
        _ if may_be_secret(path) => Tree::from(HIDDEN),
        Tree::String(_, text) => Tree::from(shown_text(text)),
        _ => value.clone(),
    }
}

/// Redacts text that may be a map that failed to parse, or a private key supplied instead of its file name.
pub(super) fn shown_text(text: &str) -> String {
    let without_keys = without_private_keys(text);
    if without_keys != text {
        return without_keys;
    }
    let has_secret = is_key_material(text) || names_secret(text) && text.contains([':', '=', '{']);
    if has_secret { HIDDEN.to_owned() } else { without_keys }
}

/// Returns the value of a `--set`, redacted for error messages. `is_known` says whether the path names a
/// single value or a list of the configuration.
pub(super) fn shown_setting(path: &[String], value: &str, is_known: bool) -> String {
    let is_plain = is_known && !value.contains('{') || !could_be_secret(value);
    let is_shown = is_plain && path[0] != "access" && !may_be_secret(path) && shown_text(value) == value;
    if is_shown { value.to_owned() } else { "…".to_owned() }
}

/// Reads a user's password file. The file may end with a line break.
pub(crate) fn read_password(user: &str, file: &str) -> Result<Password, String> {
    let failed = |problem: String| format!("access.users.{user}.password_file {file}: {problem}");
    let text = std::fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    let password = text.trim_end_matches(['\r', '\n']);
    password_problem(password).map_or_else(|| Ok(password.to_owned().into()), |problem| Err(failed(problem)))
}

/// Returns the reason why a password is invalid, if any. zenoh reads passwords line by line and trims
/// surrounding whitespace.
pub(super) fn password_problem(password: &str) -> Option<String> {
    let problem = match password {
        HIDDEN => "is the placeholder for a redacted password; specify the actual password",
        short if short.len() < SHORTEST_PASSWORD => {
            return Some(format!("password must be at least {SHORTEST_PASSWORD} bytes long"));
        }
        text if text.trim() != text || text.chars().any(char::is_control) => {
            "password must not contain control characters or leading or trailing whitespace"
        }
        _ => return None,
    };
    Some(problem.to_owned())
}
