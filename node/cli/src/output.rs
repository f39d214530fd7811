//! Prints the results and failures of commands, and defines their exit codes.

use std::io::{ErrorKind, Write};

use odgm_shard_client::{ClientError, Event, Listed};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use serde_json::{Map, Value, json};

use crate::terminal;

pub(crate) use odgm_node_daemon::json::{event_json, event_kind, event_time};
pub use odgm_node_daemon::json::{found_json, value_json};
pub use odgm_node_daemon::process::crash::FAULT;

/// Success.
pub const DONE: u8 = 0;
/// The cluster rejected the request, or the target does not exist.
pub const REFUSED: u8 = 1;
/// Invalid command line.
pub const USAGE: u8 = 2;
/// There was no reply, or the outcome is unknown.
pub const UNREACHABLE: u8 = 3;
/// The storage of a running node failed (EX_IOERR).
pub const STORAGE: u8 = 74;

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

impl Format {
    /// Returns the form of a result that this format prints.
    pub(crate) fn select(self, text: String, json: &Value) -> String {
        match self {
            Format::Text => text,
            Format::Json => json.to_string(),
        }
    }
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The client failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No session could be opened.
    #[error("unreachable: {0}")]
    Unreachable(odgm_transport::Error),
    /// The command was rejected before anything was sent.
    #[error("{0}")]
    Refused(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The results cannot be printed.
    #[error("stdout: {0}")]
    Output(#[from] std::io::Error),
}

impl Failure {
    /// Returns the exit code.
    pub fn code(&self) -> u8 {
        match self {
            Failure::Client(ClientError::Invalid(_)) | Failure::Usage(_) => USAGE,
            Failure::Client(ClientError::Unknown { .. } | ClientError::Transport(_))
            | Failure::Unreachable(_) => UNREACHABLE,
            // A reader that stops early, such as `head`, is not a failure.
            Failure::Output(error) if error.kind() == ErrorKind::BrokenPipe => DONE,
            Failure::Client(_) | Failure::Refused(_) | Failure::Output(_) => REFUSED,
        }
    }

    /// Removes the request id from the failure. A command that sends several requests cannot be retried with
    /// a single id.
    #[must_use]
    pub fn without_rid(self) -> Self {
        match self {
            Failure::Client(ClientError::Unknown { waited, last, rid: Some(_) }) => {
                Failure::Client(ClientError::Unknown { waited, last, rid: None })
            }
            other => other,
        }
    }

    /// Prints the failure to stderr.
    pub fn report(&self, format: Format) {
        if self.code() == DONE {
            return;
        }
        let mut stderr = Vec::new();
        // Writing to memory cannot fail.
        let _ = match (format, self) {
            (Format::Json, Failure::Client(ClientError::Refused(refused))) => {
                writeln!(stderr, "{}", String::from_utf8_lossy(&refused.encode().payload))
            }
            (Format::Json, other) => writeln!(stderr, "{}", json!({"message": other.to_string()})),
            (Format::Text, Failure::Client(ClientError::Refused(refused)))
                if refused.code == Code::NoCollection =>
            {
                writeln!(
                    stderr,
                    "odgm: {refused}. `odgm collection list` shows the collections, and `odgm collection create` adds one"
                )
            }
            (Format::Text, Failure::Client(ClientError::Refused(refused))) => {
                write!(stderr, "odgm: {refused}").and_then(|()| facts(&mut stderr, &refused.facts))
            }
            (Format::Text, other) => writeln!(stderr, "odgm: {other}"),
        };
        tell(&stderr);
    }
}

/// Prints a message on stderr.
pub fn say(text: &str) {
    tell(format!("odgm: {text}\n").as_bytes());
}

pub(crate) fn tell(text: &[u8]) {
    let mut stderr = std::io::stderr().lock();
    // Nothing can be done if stderr is closed.
    let _ = stderr.write_all(&terminal::escaped_for(text, &stderr)).and_then(|()| stderr.flush());
}

/// Ignores a broken pipe on stdout, for a command that has already done its work.
///
/// # Errors
/// Fails if writing to stdout failed for another reason.
pub fn read_or_not(printed: Result<(), Failure>) -> Result<(), Failure> {
    match printed {
        Err(failure) if failure.code() == DONE => Ok(()),
        other => other,
    }
}

/// Writes the facts, such as ` (revision 7, entries 2)`, and a newline.
fn facts(to: &mut impl Write, facts: &Map<String, Value>) -> std::io::Result<()> {
    let facts: Vec<String> = facts
        .iter()
        // The message includes what these say.
        .filter(|(name, _)| !["code", "original", "version"].contains(&name.as_str()))
        .map(|(name, value)| {
            format!("{name} {}", value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        })
        .collect();
    if facts.is_empty() { writeln!(to) } else { writeln!(to, " ({})", facts.join(", ")) }
}

/// Prints a line on stdout.
///
/// # Errors
/// Fails if stdout cannot be written.
pub fn line(text: impl AsRef<[u8]>) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(&terminal::escaped_for(text.as_ref(), &stdout))?;
    stdout.write_all(b"\n")?;
    stdout.flush()
}

/// Prints bytes on stdout, unchanged; on a terminal, control characters are escaped.
///
/// # Errors
/// Fails if stdout cannot be written.
pub fn raw(bytes: &[u8]) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(&terminal::escaped_for(bytes, &stdout))?;
    stdout.flush()
}

/// Prints a table, or a sentence if it has no rows.
///
/// # Errors
/// Fails if stdout cannot be written.
pub fn table(header: &[&str], rows: Vec<Vec<String>>, none: &str) -> std::io::Result<()> {
    if rows.is_empty() {
        return line(none);
    }
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header(header).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let text: Vec<String> = table.lines().map(|row| row.trim_end().to_owned()).collect();
    line(text.join("\n"))
}

/// Formats a JSON value for a table: text without quotes, and `-` for null.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats a key as `object[/entry]`.
pub fn key_text(key: &ObjectKey) -> String {
    key.to_string()
}

/// Formats a listed key as a line.
pub fn listed_line(collection: &CollectionName, listed: &Listed, with_value: bool) -> Vec<u8> {
    let mut text = format!("{collection}/{}", key_text(&listed.key)).into_bytes();
    if with_value {
        text.push(b'\t');
        text.extend_from_slice(&listed.found.value);
    }
    text
}

/// Formats a change as a line: kind, key, revision, value.
pub fn event_line(collection: &CollectionName, event: &Event) -> Vec<u8> {
    let (kind, key) = (event_kind(event), key_text(&event.key));
    let mut text = format!("{kind}\t{collection}/{key}\t{}", event.found.revision).into_bytes();
    if !event.deleted {
        text.push(b'\t');
        text.extend_from_slice(&event.found.value);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_data_is_shown_in_base64() {
        assert_eq!(value_json("é".as_bytes()), ("value", json!("é")));
        for (bytes, text) in
            [(&b"\xff"[..], "/w=="), (&b"\xff\xfe"[..], "//4="), (&b"\xff\xfe\xfd"[..], "//79")]
        {
            assert_eq!(value_json(bytes), ("base64", json!(text)));
        }
    }

    #[test]
    fn exit_codes_distinguish_refused_usage_and_unreachable() {
        let unknown = ClientError::Unknown { waited: std::time::Duration::ZERO, last: None, rid: None };
        assert_eq!(Failure::Client(unknown).code(), UNREACHABLE);
        assert_eq!(Failure::Client(ClientError::Invalid("x".into())).code(), USAGE);
        assert_eq!(Failure::Refused("x".into()).code(), REFUSED);
        let gone = |kind: ErrorKind| Failure::Output(kind.into()).code();
        assert_eq!((gone(ErrorKind::BrokenPipe), gone(ErrorKind::StorageFull)), (DONE, REFUSED));
    }
}
