//! The status on the wire. Like every message that belongs to no replica, it is [`NODE_MESSAGE`] followed by JSON.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::stalls::Stall;

/// The first byte of a message between nodes that belongs to no replica.
pub const NODE_MESSAGE: u8 = 2;

/// What a node tells the others about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The zenoh id of its cluster session.
    pub session: Option<String>,
    /// `None` until the node is a member and visible to clients.
    pub ready: Option<bool>,
    /// The groups that it serves, with their terms.
    pub serving: Vec<(GroupId, u64)>,
    /// Whether it accepts only commands that free disk space.
    pub low: bool,
    /// `None` while its replicas accept everything that is sent to them.
    pub behind: Option<Behind>,
    /// About how much it can store once it has removed its garbage. `None` if any file fits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spare_bytes: Option<u64>,
    /// The other nodes that it reaches. Earlier versions do not report them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<BTreeSet<NodeId>>,
    /// Whether its disk hangs.
    pub(crate) stalled: bool,
    /// The `mst` and `eventual` replicas that wait for a repair.
    pub(crate) stopped: Vec<GroupId>,
    /// The `mst` and `eventual` partitions that it serves until it has handed them over.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) holding: BTreeSet<GroupId>,
    /// The `mst` and `eventual` replicas that are new, or have restarted in memory, and may lack objects.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) refilling: BTreeSet<GroupId>,
    /// The [id](super::Statuses::memory_id) of the objects of each replica that is only in memory, once it has them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) memory_ids: BTreeMap<GroupId, Option<u64>>,
    /// Its last pause, for a few seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stall: Option<Stall>,
    /// Whether it is about to stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) leaving: bool,
}

/// The replicas of a node that lag for lack of disk space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Behind {
    /// The groups of these replicas.
    pub groups: BTreeSet<GroupId>,
    /// The largest snapshot size that would fit.
    pub snapshot_bytes: u64,
}

/// The reply to a status. Earlier versions reply with a text.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Acknowledgement {
    /// The wall clock of the node.
    pub(super) unix_ms: Option<u64>,
}

/// A status, or one of the parts in which versions before 0.4.0 exchange it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    Status(Box<NodeStatus>),
    Vitals { stalled: bool, stopped: Vec<GroupId> },
    Room { short: bool, behind: Option<Behind> },
    Serving { groups: Vec<(GroupId, u64)>, ready: Option<bool> },
}

impl NodeStatus {
    pub(super) fn into_parts(self) -> impl Iterator<Item = Message> {
        let vitals = Message::Vitals { stalled: self.stalled, stopped: self.stopped };
        let room = Message::Room { short: self.low, behind: self.behind };
        let serving = Message::Serving { groups: self.serving, ready: self.ready };
        [vitals, room].into_iter().chain(self.ready.and(Some(serving)))
    }

    pub(super) fn apply(&mut self, message: Message) {
        match message {
            Message::Status(status) => *self = *status,
            Message::Vitals { stalled, stopped } => (self.stalled, self.stopped) = (stalled, stopped),
            Message::Room { short, behind } => (self.low, self.behind) = (short, behind),
            Message::Serving { groups, ready } => {
                (self.serving, self.ready) = (groups, ready.or(Some(false)))
            }
        }
    }
}

/// Encodes a message that belongs to no replica.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![NODE_MESSAGE];
    serde_json::to_writer(&mut bytes, message).expect("messages are plain data: encoding them cannot fail");
    bytes.into()
}

/// Returns `None` if the bytes are no such message of this type.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes.strip_prefix(&[NODE_MESSAGE])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_have_the_form_of_released_versions() {
        let parts = [
            r#"{"vitals":{"stalled":true,"stopped":[4]}}"#,
            r#"{"room":{"short":true,"behind":{"groups":[5],"snapshot_bytes":6}}}"#,
            r#"{"serving":{"groups":[[7,8]],"ready":true}}"#,
        ]
        .map(|json| format!("\x02{json}"));
        let mut status = NodeStatus::default();
        parts.iter().for_each(|part| status.apply(decode(part.as_bytes()).unwrap()));
        assert_eq!(status.into_parts().map(|part| encode(&part)).collect::<Vec<_>>(), parts);
    }

    #[test]
    fn missing_and_unknown_fields_are_accepted() {
        for json in [r#"{"room":{"short":true}}"#, r#"{"status":{"low":true,"later":1}}"#] {
            let mut status = NodeStatus::default();
            status.apply(serde_json::from_str(json).unwrap());
            assert_eq!(status, NodeStatus { low: true, ..NodeStatus::default() });
        }
    }
}
