//! Keys, values and events as JSON. The HTTP port and the command line show the same form.

use std::time::{Duration, SystemTime};

use base64::Engine;
use odgm_shard_client::{Event, Found, Listed};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::refusal::JSON;
use odgm_shard_server::ntp::unix_ms;
use odgm_transport::KeyExpr;
use odgm_transport::session::Sample;
use serde_json::{Value, json};

/// Converts a value to JSON: a string if it is UTF-8, otherwise base64.
pub fn value_json(value: &[u8]) -> (&'static str, Value) {
    match std::str::from_utf8(value) {
        Ok(text) => ("value", json!(text)),
        Err(_) => ("base64", json!(base64::engine::general_purpose::STANDARD.encode(value))),
    }
}

/// Converts a key with its value and metadata to JSON.
pub fn found_json(
    collection: &CollectionName,
    partition: Option<Partition>,
    key: &ObjectKey,
    found: &Found,
    with_value: bool,
) -> Value {
    let mut shown = json!({
        "collection": collection.as_str(),
        "object": key.object.as_str(),
        "revision": found.revision,
        "created_revision": found.created_revision,
        "version": found.version,
    });
    if let Some(entry) = &key.entry {
        shown["entry"] = json!(entry.as_str());
    }
    if let Some(partition) = partition {
        shown["partition"] = json!(partition.0);
    }
    if found.expires_unix_ms != 0 {
        shown["expires_unix_ms"] = json!(found.expires_unix_ms);
    }
    if with_value && !found.has_value() {
        shown["value"] = Value::Null;
    } else if with_value {
        let (name, value) = value_json(&found.value);
        shown[name] = value;
        shown["encoding"] = json!(found.encoding);
    }
    let incarnation: String = found.incarnation.iter().map(|byte| format!("{byte:02x}")).collect();
    shown["incarnation"] = json!(incarnation);
    shown
}

/// Converts a change to JSON.
pub fn event_json(collection: &CollectionName, event: &Event) -> Value {
    let mut shown = found_json(collection, Some(event.partition), &event.key, &event.found, !event.deleted);
    shown["kind"] = json!(event_kind(event));
    shown
}

/// Converts a change to JSON, with its commit time.
pub fn timed_event_json(collection: &CollectionName, event: &Event) -> Value {
    let mut shown = event_json(collection, event);
    shown["time"] = json!(event_time(event));
    shown
}

/// Converts the value that a change replaced to JSON, with the time at which it was written.
pub fn previous_json(found: &Found) -> Value {
    let time = found.committed().map(|time| humantime::format_rfc3339_millis(time).to_string());
    let (name, value) = value_json(&found.value);
    let mut shown = json!({name: value, "encoding": found.encoding, "time": time});
    if found.expires_unix_ms != 0 {
        shown["expires_unix_ms"] = json!(found.expires_unix_ms);
    }
    shown
}

/// Returns `put` or `delete`.
pub fn event_kind(event: &Event) -> &'static str {
    if event.deleted { "delete" } else { "put" }
}

/// Formats the commit time as RFC 3339. A delete that was inferred from a list has none.
pub fn event_time(event: &Event) -> Option<String> {
    event.found.committed().map(|time| humantime::format_rfc3339_millis(time).to_string())
}

/// Formats the time of a sample of a series as RFC 3339.
pub fn sample_time(sample: &Listed) -> Option<String> {
    format_time(series::time_of(&sample.key)?)
}

/// Formats the time of a result of a list with `step`.
pub fn step_time(result: &Listed) -> Option<String> {
    format_time(result.found.timestamp?.time)
}

/// Builds a reply whose payload is a JSON document.
pub(crate) fn json_sample(key: KeyExpr<'static>, document: &Value) -> Sample {
    let payload = Some(document.to_string().into());
    Sample { key, payload, encoding: JSON.to_owned(), attachment: None, timestamp: None }
}

fn format_time(ntp64: u64) -> Option<String> {
    // Publishers round down when they convert a whole millisecond to NTP64.
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms(ntp64.saturating_add(1))))?;
    Some(humantime::format_rfc3339_millis(time).to_string())
}
