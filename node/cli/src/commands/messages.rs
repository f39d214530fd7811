//! Prints ROS messages as their fields, and checks those that are put.

use odgm_node_daemon::topics::{self, Decoded, Extent, MAX_JSON_BYTES, Topic};
use odgm_shard_client::{ClientError, Event, Found, GridClient};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_server::cluster::capture::{CaptureSpec, CapturedNames};
use odgm_shard_server::ros::{self, TopicKey};

use super::arguments::KeyArgument;
use crate::output::{self, Failure, Format};

/// Replaces a message by its JSON. In text, one that cannot be decoded is replaced by the reason.
pub(super) fn decode(names: &CapturedNames, format: Format, key: &ObjectKey, found: &mut Found) -> Decoded {
    let decoded = Decoded::replace(names, key, found, Extent::Whole(MAX_JSON_BYTES));
    if let (Decoded::Failed(cause), Format::Text) = (&decoded, format) {
        found.value = format!("cannot decode: {cause}").into();
    }
    decoded
}

pub(super) fn decode_event(names: &CapturedNames, format: Format, event: &mut Event) -> Decoded {
    if event.deleted { Decoded::Unchanged } else { decode(names, format, &event.key, &mut event.found) }
}

/// Refuses a message that does not match its topic, or that a misspelled topic would make an ordinary object.
pub(super) async fn check_put(client: &GridClient, key: &KeyArgument, value: &[u8]) -> Result<(), Failure> {
    let KeyArgument { collection, key, path, names } = key;
    topics::check_put(names, key, value).map_err(ClientError::Refused)?;
    if **names == CapturedNames::default()
        || names.name_of(key).is_some()
        || ros::check_header(value).is_err()
    {
        return Ok(());
    }
    let captures: Vec<CaptureSpec> = client.captures(collection).await?;
    let topics: Option<Vec<_>> =
        captures.iter().map(|it| Some(TopicKey::of_any_type(&it.keys)?.topic)).collect();
    topics.map_or(Ok(()), |topics| {
        Err(Failure::Refused(format!(
            "collection {collection} has no topic /{path}; it captures {}",
            topics.join(", ")
        )))
    })
}

/// Returns the key whose history is read, and warns of the others.
pub(super) fn readable(
    collection: &CollectionName,
    names: &CapturedNames,
    topic: &Topic,
) -> Result<ObjectKey, Failure> {
    let chosen = topic.readable().map_err(ClientError::Refused)?;
    for other in topic.keys().filter(|key| *key != chosen).filter_map(|key| names.name_of(&key)) {
        output::say(&format!(
            "warning: the topic also has messages of another type or version, which are omitted: {collection}/{other}"
        ));
    }
    Ok(chosen)
}

/// Replaces a stored key in a line by its topic and `suffix`, if it has a type or was selected as a topic.
pub(super) fn renamed(
    names: &CapturedNames,
    (collection, key): (&CollectionName, &ObjectKey),
    suffix: &str,
    mut line: Vec<u8>,
) -> Vec<u8> {
    if (names.wanted_topic().is_some() || names.decoder(key).is_some())
        && let Some(topic) = names.topic_of(key)
        && let stored = format!("{collection}/{key}")
        && let Some(at) = line.windows(stored.len()).position(|text| text == stored.as_bytes())
    {
        line.splice(at..at + stored.len(), format!("{collection}{topic}{suffix}").into_bytes());
    }
    line
}
