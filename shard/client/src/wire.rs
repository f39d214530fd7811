//! Decodes and validates replies.

use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Attachment, Keys, Plane};
use odgm_transport::session::Sample;
use serde::de::DeserializeOwned;

use super::{ClientError, Result};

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
