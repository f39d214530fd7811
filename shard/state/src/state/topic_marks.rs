//! What a partition remembers of a ROS topic beyond its messages. There are few topics, so no mark is ever removed.
//!
//! A mark is a commit time, under `x`, a letter for its kind, and the key of the value's row.

use bytes::Bytes;
use odgm_shard_protocol::model::TopicMark;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::Keyspace;

use super::layout;
use super::view::ObjectView;
use crate::Result;

pub(super) fn row_key(mark: TopicMark, key: &ObjectKey) -> Bytes {
    let kind = match mark {
        TopicMark::Deleted => b"xd",
        TopicMark::Latched => b"xl",
    };
    [kind, &layout::value_key(key)[..]].concat().into()
}

impl ObjectView {
    /// Returns when a topic last got this mark, NTP64.
    pub fn topic_mark(&self, mark: TopicMark, key: &ObjectKey) -> Result<Option<u64>> {
        let row = self.healthy()?.get(Keyspace::Index, &row_key(mark, key))?;
        Ok(row.and_then(|time| time[..].try_into().ok()).map(u64::from_be_bytes))
    }
}
