//! What ROS 2 subscribers expect of a message, as rmw_zenoh defines it (its `docs/design.md`).

use bytes::Bytes;
use odgm_shard_protocol::object::Value;
use xxhash_rust::xxh3::xxh3_128;

use crate::ntp::unix_us;
use crate::ros::{TopicKey, check_header};

/// Identifies a ROS publisher for its lifetime.
pub(super) type Gid = [u8; 16];

/// The attachment of a message. It makes each message differ from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attachment {
    pub(super) sequence: i64,
    /// By the clock of the publisher.
    pub(super) unix_ns: i64,
    pub(super) gid: Gid,
}

impl Attachment {
    pub(super) fn of(value: &Value) -> Option<Self> {
        let (sequence, rest) = value.attachment.as_ref()?.split_first_chunk()?;
        let (time, [16, gid @ ..]) = rest.split_first_chunk()? else { return None };
        Some(Attachment {
            sequence: i64::from_le_bytes(*sequence),
            unix_ns: i64::from_le_bytes(*time),
            gid: gid.try_into().ok()?,
        })
    }

    pub(super) fn encode(self) -> Bytes {
        [&self.sequence.to_le_bytes()[..], &self.unix_ns.to_le_bytes(), &[16], &self.gid].concat().into()
    }
}

fn topic(key: &str) -> Option<TopicKey<'_>> {
    TopicKey::parse(key).filter(|key| key.type_name().is_some())
}

pub(super) fn is_topic(key: &str) -> bool {
    topic(key).is_some()
}

/// Returns whether a message adds to those of other publishers, instead of replacing them.
pub(super) fn accumulates(key: &str) -> bool {
    topic(key).is_some_and(|key| {
        key.topic.ends_with("/tf_static") || key.dds_type == "tf2_msgs::msg::dds_::TFMessage_"
    })
}

/// Adds the attachment to a message that a command wrote at `time`, NTP64. ROS discards a message without one.
pub(super) fn complete(key: &str, value: &mut Value, time: u64) {
    if value.attachment.is_none() && is_topic(key) && check_header(&value.payload).is_ok() {
        let unix_ns = (unix_us(time) * 1000).cast_signed();
        let gid = xxh3_128(&time.to_le_bytes()).to_le_bytes();
        value.attachment = Some(Attachment { sequence: 1, unix_ns, gid }.encode());
    }
}
