//! The `transient_local` topics of a recording, whose last messages still hold when its range begins.

use std::collections::HashSet;

use odgm_shard_client::{GridClient, Listed};
use odgm_shard_protocol::model::{TopicMark, series};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_server::ros::TopicKey;
use odgm_transport::KeyExpr;
use odgm_transport::session::Call;

use crate::commands::list::selected;
use crate::output::Failure;

/// The most messages of `/tf_static` that are searched, and that a replay keeps for its subscribers.
const STATIC_FRAMES: u32 = 1000;
/// The bytes at the end of a message's attachment that identify its publisher.
const GID_BYTES: usize = 16;

/// Returns how many messages of a key a late subscriber needs, or `None` unless it is a latched topic. `named` are the
/// topics that the user has declared as such.
pub(super) async fn depth(client: &GridClient, name: &str, named: &[String]) -> Option<u32> {
    let topic = TopicKey::parse(name).filter(|key| key.type_name().is_some())?.topic;
    if topic.ends_with("/tf_static") {
        return Some(STATIC_FRAMES);
    } else if named.iter().any(|it| it.trim_start_matches('/') == topic.trim_start_matches('/')) {
        return Some(1);
    }
    let call = Call::new(KeyExpr::try_from(name.to_owned()).ok()?, client.options().deadline);
    let call = Call { parameters: format!("{}=1", TopicMark::LATCHED_PARAMETER), all: true, ..call };
    let mut replies = client.session().call(call).ok()?;
    while let Some(reply) = replies.next().await {
        // An earlier node ignores the parameter, and sends the message.
        if reply.is_ok_and(|sample| sample.payload.is_some_and(|it| it == TopicMark::LATCHED_REPLY)) {
            return Some(1);
        }
    }
    None
}

/// Returns the last sample of each publisher among the `depth` samples of a series that precede a time, NTP64.
pub(super) async fn preceding(
    client: &GridClient,
    (collection, key): (&CollectionName, &ObjectKey),
    time: u64,
    depth: u32,
) -> Result<Vec<Listed>, Failure> {
    let mut samples = selected(collection, format!("{key}/*"));
    samples.values = true;
    let mut lister = client.list(samples).stop(series::name(time).as_str()).last(depth);
    let mut found = Vec::new();
    while let Some(page) = lister.next_page().await? {
        found.extend(page.objects);
    }
    let mut publishers = HashSet::new();
    found.reverse();
    found
        .retain(|it| it.found.attachment.last_chunk::<GID_BYTES>().is_none_or(|gid| publishers.insert(*gid)));
    found.reverse();
    Ok(found)
}

/// Returns a reliable, transient-local profile as rosbag2 stores it up to its format 8, which all its versions read.
pub(super) fn profile(depth: u32) -> String {
    let unset = "{sec: 0, nsec: 0}";
    format!(
        "- {{history: 1, depth: {depth}, reliability: 1, durability: 1, deadline: {unset}, lifespan: {unset}, \
         liveliness: 1, liveliness_lease_duration: {unset}, avoid_ros_namespace_conventions: false}}"
    )
}
