//! What the readers of all formats produce: keys with their line numbers, or a problem.

use std::fmt::Display;

use base64::Engine;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey, Value};

/// The encoding of the objects that are made from rows and from plain JSON.
pub(super) const JSON: &str = odgm_shard_protocol::protocol::refusal::JSON;
/// Maximum size of a value or attachment in any collection.
pub(super) const MAX_VALUE_BYTES: usize = 8 << 20;
/// Maximum size of a record in a file. Escapes can make a value and its attachment six times as large.
pub(super) const MAX_RECORD_BYTES: usize = 100 << 20;

/// Receives each key of a file with its line number.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(u64, Write) -> Result<(), Problem>;

/// Why a file is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("line {0}: {1}")]
    Line(u64, String),
    #[error("{0}")]
    File(String),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Parses the names of a key.
pub(super) fn key(object: &str, entry: Option<&str>) -> Result<ObjectKey, String> {
    let object = ObjectId::parse(object).map_err(|error| error.to_string())?;
    let entry = entry.map(EntryName::parse).transpose().map_err(|error| error.to_string())?;
    Ok(ObjectKey { object, entry })
}

/// Returns the write of a JSON value without a deadline.
pub(super) fn json_write(key: ObjectKey, payload: &[u8]) -> Write {
    let value = Value { payload: payload.to_vec().into(), encoding: JSON.to_owned(), attachment: None };
    Write { key, value: Some(value), expiry_ms: 0 }
}

/// Returns the bytes that are given either as text or in base64. `what` names them in an error.
pub(super) fn bytes(
    what: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<bytes::Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("the {what} is given both as text and in base64")),
        (None, Some(base64)) => match base64::engine::general_purpose::STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("the {what} is not valid base64 ({error})")),
        },
        (text, None) => Ok(text.map(Into::into)),
    }
}

/// Quotes the beginning of a text for a message.
pub(super) fn shown(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Lists the first of some names for a message.
pub(super) fn listed(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names = names.into_iter().map(|name| shown(&name.to_string()));
    let mut first = Vec::from_iter(names.by_ref().take(12));
    first.extend(names.next().map(|_| "…".to_owned()));
    first.join(", ")
}
