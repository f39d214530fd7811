//! Decodes and validates replies.

use odgm_transport::session::{Sample, Timestamp};
use serde::de::DeserializeOwned;

use super::{ClientError, Event, Found, Result};
use crate::object::{ObjectKey, Partition, Value};
use crate::protocol::{Attachment, Keys, Plane, pack};
use crate::state::{Change, ChangeKind};

/// Generates a unique request id.
pub(crate) fn generated_rid() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

pub(crate) fn json<T: DeserializeOwned>(sample: &Sample) -> Result<T> {
    let payload = sample.payload.as_deref().unwrap_or_default();
    serde_json::from_slice(payload).map_err(|error| ClientError::Malformed(error.to_string()))
}

/// Decodes the attachment of a reply or event.
pub(crate) fn attachment(sample: &Sample) -> Result<Attachment> {
    let malformed = || ClientError::Malformed(format!("invalid attachment on {}", sample.key));
    sample.attachment.as_ref().and_then(Attachment::decode).ok_or_else(malformed)
}

/// Parses the partition and key of a reply or event.
pub(crate) fn key(keys: &Keys, plane: Plane, sample: &Sample) -> Result<(Partition, ObjectKey)> {
    let (_, partition, key) = keys
        .parse(plane, sample.key.as_str())
        .ok_or_else(|| ClientError::Malformed(format!("invalid key {}", sample.key)))?;
    Ok((partition, key))
}

/// Decodes the events of a pack.
pub(crate) fn events(keys: &Keys, sample: &Sample) -> Result<impl Iterator<Item = Event>> {
    let (partition, _) = key(keys, Plane::Event, sample)?;
    let incarnation = attachment(sample)?.incarnation;
    let clock = sample.timestamp.map(|timestamp| timestamp.clock);
    let malformed = || ClientError::Malformed(format!("invalid pack on {}", sample.key));
    let changes = sample.payload.as_ref().and_then(pack::decode).ok_or_else(malformed)?;
    Ok(changes.into_iter().map(move |change| {
        let Change { key, revision, created_revision, version, expires_unix_ms, time, kind } = change;
        let deleted = kind == ChangeKind::Delete;
        let value = match kind {
            ChangeKind::Put(value) => value,
            ChangeKind::Delete => Value::default(),
        };
        let found = Found {
            value: value.payload,
            encoding: value.encoding,
            attachment: value.attachment.unwrap_or_default(),
            revision,
            created_revision,
            version,
            expires_unix_ms,
            incarnation,
            timestamp: clock.map(|clock| Timestamp { time, clock }),
        };
        Event { partition, key, deleted, found }
    }))
}
