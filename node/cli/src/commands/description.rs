//! The description of a collection: what `collection describe` prints, and `create` and `update` read.

use std::path::Path;

use bytes::Bytes;
use odgm_node_daemon::config::{ConfigError, Document};
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::{CollectionName, Partitioner};
use odgm_shard_protocol::protocol::{Code, Refusal, compare_version};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::health;

/// The settings of nodes before version 0.4, which do not report them apart from the status. Text output has this order.
pub(super) const RELEASED_SETTINGS: [&str; 11] = [
    "name",
    "partitions",
    "partition_by",
    "replication",
    "storage",
    "replicas",
    "events",
    "indexes",
    "tombstones",
    "limits",
    "capture",
];

/// Fetches a collection, or the list of all. Each has its settings in the field `settings`.
pub(super) async fn fetch(client: &GridClient, name: Option<&CollectionName>) -> Result<Value, ClientError> {
    let path = name.map_or_else(|| "collections".to_owned(), |name| format!("collections/{name}"));
    match client.admin(&path, Some("status"), &[], None).await {
        Err(error) if error.code() == Some(Code::InvalidParameter) => {
            Ok(with_released_settings(client.admin(&path, None, &[], None).await?))
        }
        reply => reply,
    }
}

fn with_released_settings(reply: Value) -> Value {
    match reply {
        Value::Array(all) => all.into_iter().map(with_released_settings).collect(),
        Value::Object(mut fields) => {
            let unset = [Value::Null, json!([]), json!({})];
            let mut settings = fields.clone();
            settings.retain(|key, value| RELEASED_SETTINGS.contains(&key.as_str()) && !unset.contains(value));
            fields.insert("settings".to_owned(), settings.into());
            fields.into()
        }
        other => other,
    }
}

/// Returns a fetched collection as a file for [`settings`], which would mistake an unknown status field for a setting.
pub(super) fn as_file(name: &CollectionName, fetched: &Value) -> Value {
    let mut fields = fetched.as_object().cloned().unwrap_or_default();
    fields.retain(|key, value| {
        RELEASED_SETTINGS.contains(&key.as_str()) || is_status(name.as_str(), key, value)
    });
    fields.extend(fetched["settings"].as_object().cloned().unwrap_or_default());
    fields.into()
}

/// Returns the settings of a user's description as a request body. Validates them as a `T`, so that errors can name
/// the file and line. A later node knows more settings and values, so it judges them itself.
pub(super) async fn settings<T: DeserializeOwned>(
    client: &GridClient,
    name: &CollectionName,
    file: Option<&Path>,
    text: &[u8],
) -> Result<Bytes, ClientError> {
    let refuse = |error: ConfigError| ClientError::Refused(Refusal::parameter(error.to_string()));
    match read::<T>(name.as_str(), file.map(|file| file.display().to_string()), text).map_err(refuse)? {
        (_, Some(mistake)) if !has_later_node(client).await => Err(refuse(mistake)),
        (body, _) => Ok(body.to_string().into()),
    }
}

async fn has_later_node(client: &GridClient) -> bool {
    let nodes = health::overview(client).await.unwrap_or_default().nodes;
    nodes.iter().any(|node| compare_version(&node.version).is_gt())
}

/// Returns the settings without the status fields, and what this version objects to.
fn read<T: DeserializeOwned>(
    name: &str,
    source: Option<String>,
    text: &[u8],
) -> Result<(Value, Option<ConfigError>), ConfigError> {
    let mut document = Document::parse(source, text)?;
    document.name(name)?;
    document.retain(|key, value| !is_status(name, key, value));
    match (document.read::<T>(), serde_json::to_value(document.tree())) {
        (Ok((_, settings)), _) => Ok((settings, None)),
        (Err(mistake), Ok(settings)) => Ok((settings, Some(mistake))),
        (Err(mistake), Err(_)) => Err(mistake),
    }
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

    use super::*;

    fn spec(text: &str) -> Result<Value, String> {
        match read::<CollectionSpec>("users", Some("f".into()), text.as_bytes()) {
            Ok((settings, None)) => Ok(settings),
            Ok((_, Some(error))) | Err(error) => Err(error.to_string()),
        }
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
