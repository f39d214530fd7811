//! Configuration errors, one per line, with the key, the value, its source and the allowed values.

use std::fmt;

use figment::error::{Actual, Kind};
use figment::value::Value;
use odgm_transport::spelling::intended;

use super::slips::misplaced_key;

/// A configuration error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// The key, such as `a.b[0].c`; empty if the error concerns an entire source.
    pub key: String,
    /// The supplied value, as JSON.
    pub value: Option<String>,
    /// The source of the value: a file, an environment variable or a flag.
    pub source: Option<String>,
    /// A description of the problem and of the allowed values.
    pub problem: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.key.is_empty() {
            f.write_str(&self.key)?;
            if let Some(value) = &self.value {
                write!(f, " = {value}")?;
            }
            f.write_str(": ")?;
        }
        f.write_str(&self.problem.replace('\n', " "))?;
        match &self.source {
            Some(source) => write!(f, " (from {source})"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for ConfigError {}

/// All errors in a configuration; never empty.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", Vec::from_iter(self.0.iter().map(ConfigError::to_string)).join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        ConfigErrors(vec![error])
    }
}

/// Returns the key that serde rejected and a readable reason.
pub(super) fn explain(error: &figment::Error) -> (Vec<String>, String) {
    let mut path = error.path.clone();
    let problem = match &error.kind {
        Kind::InvalidType(found, expected) => {
            format!("found {}, expected a {}", actual(found), wanted(expected))
        }
        Kind::InvalidValue(_, expected) => format!("invalid value, expected {}", wanted(expected)),
        Kind::InvalidLength(found, expected) => format!("found {found} items, expected {expected}"),
        Kind::UnknownVariant(_, expected) => format!("must be one of {}", expected.join(", ")),
        Kind::UnknownField(field, expected) => {
            if path.last() != Some(field) {
                path.push(field.clone());
            }
            let intended = intended(field, expected.iter().copied()).or_else(|| misplaced_key(field));
            let hint = intended.map(|key| format!("; did you mean {key}?")).unwrap_or_default();
            format!("unknown key, expected one of {}{hint}", expected.join(", "))
        }
        Kind::MissingField(field) => {
            path.push(field.to_string());
            "is required".to_owned()
        }
        other => other.to_string(),
    };
    (path, problem)
}

pub(super) fn is_unknown_key(error: &figment::Error) -> bool {
    matches!(error.kind, Kind::UnknownField(..))
}

/// Returns the value at a path.
pub(super) fn at<'a>(tree: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(tree, |value, step| match value {
        Value::Dict(_, dict) => dict.get(step),
        Value::Array(_, items) => items.get(step.parse::<usize>().ok()?),
        _ => None,
    })
}

/// Describes what serde expects, without Rust type names.
fn wanted(expected: &str) -> &str {
    match expected.trim_start_matches("a ") {
        "sequence" => "list",
        "u16" | "u32" | "u64" | "usize" => "non-negative integer",
        "i32" | "i64" => "signed integer",
        kind if kind.starts_with("struct ") => "map of keys",
        kind if kind.starts_with("enum ") => "text",
        kind => kind,
    }
}

fn actual(found: &Actual) -> String {
    match found {
        Actual::Str(_) => "text".to_owned(),
        Actual::Map => "a map".to_owned(),
        Actual::Seq => "a list".to_owned(),
        Actual::Unit | Actual::Option => "nothing".to_owned(),
        Actual::Bool(_) => "a boolean".to_owned(),
        Actual::Unsigned(_) | Actual::Signed(_) | Actual::Float(_) => "a number".to_owned(),
        other => other.to_string(),
    }
}

/// Formats a value as JSON for messages.
pub(super) fn json(value: &Value) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| "?".to_owned())
}

/// Formats a path as `a.b[0].c`.
pub(super) fn dotted(path: &[String]) -> String {
    let mut key = String::new();
    for step in path {
        if step.parse::<usize>().is_ok() {
            key.push_str(&format!("[{step}]"));
        } else {
            if !key.is_empty() {
                key.push('.');
            }
            key.push_str(step);
        }
    }
    key
}

/// An invalid value.
pub(super) struct Fault {
    pub(super) path: Vec<String>,
    pub(super) problem: String,
}
