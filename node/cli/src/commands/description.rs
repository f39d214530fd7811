//! The description of a collection: what `collection describe` prints, and `create` and `update` read.

use std::path::Path;

use bytes::Bytes;
use odgm_node_daemon::config::{ConfigError, Document};
use odgm_shard_client::ClientError;
use odgm_shard_protocol::object::{CollectionName, Partitioner};
use odgm_shard_protocol::protocol::{Code, Refusal};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::output::Failure;

/// The order of the fields in text output: the settings, then the status.
pub(super) const ORDER: &[&str] = &[
    "name",
    "partitions",
    "partition_by",
    "replication",
    "storage",
    "partition",
    "serving",
    "replicas",
    "events",
    "indexes",
    "tombstones",
    "limits",
    "capture",
];

/// Returns the settings of a description as a request body, without the status fields that `describe` adds.
/// Validates them as a `T` before they are sent, so that errors can name the file and line.
pub(super) fn settings<T: DeserializeOwned>(
    name: &CollectionName,
    file: Option<&Path>,
    text: &[u8],
) -> Result<Bytes, Failure> {
    let body = read::<T>(name.as_str(), file.map(|file| file.display().to_string()), text)
        .map_err(|error| ClientError::Refused(Refusal::new(Code::InvalidParameter, error.to_string())))?;
    Ok(body.to_string().into())
}

fn read<T: DeserializeOwned>(name: &str, source: Option<String>, text: &[u8]) -> Result<Value, ConfigError> {
    let mut document = Document::parse(source, text)?;
    document.name(name)?;
    let mut fields = match serde_json::to_value(document.tree()) {
        Ok(Value::Object(fields)) if fields.iter().any(|(key, value)| is_status(name, key, value)) => fields,
        _ => return Ok(document.read::<T>()?.1),
    };
    fields.retain(|key, value| !is_status(name, key, value));
    let settings = Value::Object(fields).to_string();
    let read = Document::read_named::<T>(name, None, settings.as_bytes()).map_err(|error| {
        // Report the line in the user's file.
        let path = error.key.split(['.', '[', ']']).filter(|step| !step.is_empty());
        let source = document.place(&path.map(str::to_owned).collect::<Vec<_>>());
        ConfigError { source, ..error }
    });
    Ok(read?.1)
}

/// Whether a field is reported by the cluster and cannot be set. A value that the cluster would not report,
/// such as `shards: 8`, is a mistake and must be rejected.
fn is_status(name: &str, key: &str, value: &Value) -> bool {
    match key {
        "collection" => value == name,
        "hash" => value.as_str().is_some_and(|hash| Partitioner::of_hash(hash).hash() == hash),
        "shards" => value.is_array(),
        "incarnation" | "rid_window_ms" | "restore" | "repartition" => true,
        "cluster" | "origin" | "role" | "promotions" => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_server::cluster::CollectionSpec;
    use serde_json::json;

    use super::*;

    fn spec(text: &str) -> Result<Value, String> {
        read::<CollectionSpec>("users", Some("f".into()), text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn status_fields_are_not_sent() {
        let text =
            "collection: users\nhash: crc32\nincarnation: ab\nrid_window_ms: 1\nshards: []\nreplicas: '2'";
        assert_eq!(spec(text).unwrap(), json!({"name": "users", "replicas": 2}));
    }

    #[test]
    fn error_next_to_status_fields_is_reported_with_its_line() {
        for (text, key, line) in [
            ("hash: crc32\nshards: 8", "shards", 2),
            ("shards: []\nhash: sha256", "hash", 2),
            ("shards: []\nname: rooms", "name", 2),
            ("shards: []\ncollection: rooms", "collection", 2),
            ("shards: []\nindexes:\n  - {name: a, path: /a}\n  - {name: b, pth: /b}", "indexes[1].pth", 4),
        ] {
            let error = spec(text).unwrap_err();
            assert!(error.starts_with(key) && error.ends_with(&format!("(from f, line {line})")), "{error}");
        }
    }
}
