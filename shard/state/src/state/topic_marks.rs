//! What a partition remembers of a ROS topic beyond its messages. There are few topics, so no mark is ever removed.
//! The serving replica also marks a bounded number of deletes of other captured keys.
//!
//! A mark is a commit time, under `x`, a letter for its kind, and the key of the value's row.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::model::{MarkedTopic, TopicMark, series};
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::data::{Direction, Keyspace};

use super::handoff::MovedKey;
use super::layout::{self, Row};
use super::overlay::Overlay;
use super::view::ObjectView;
use crate::Result;

const KINDS: [(TopicMark, &[u8]); 2] = [(TopicMark::Deleted, b"xd"), (TopicMark::Latched, b"xl")];

/// Present once deletes set their marks.
pub(super) const MARKS_DELETES: Bytes = Bytes::from_static(b"x");

/// A part of the name of every message type.
const IN_TYPE_NAME: &str = "::dds_::";

/// Returns whether a key has the form of a whole ROS topic, rather than one of its samples.
pub fn is_topic(key: &ObjectKey) -> bool {
    key.object.as_str().contains(IN_TYPE_NAME) && series::time_of(key).is_none()
        || key.entry.as_ref().is_some_and(|entry| entry.as_str().contains(IN_TYPE_NAME))
}

fn prefix_of(mark: TopicMark) -> impl Iterator<Item = u8> {
    KINDS.into_iter().filter(move |(it, _)| *it == mark).flat_map(|(_, prefix)| prefix.iter().copied())
}

fn row_key(mark: TopicMark, key: &ObjectKey) -> Bytes {
    prefix_of(mark).chain(layout::value_key(key)).collect()
}

pub(super) fn set(overlay: &mut Overlay<'_>, MarkedTopic { key, mark, time }: &MarkedTopic) {
    overlay.set_index_row(row_key(*mark, key), Some(Bytes::copy_from_slice(&time.to_be_bytes())));
}

/// Stores a mark, unless the topic has a later one of its kind.
pub(super) fn merge(overlay: &mut Overlay<'_>, topic: &MarkedTopic) -> Result<()> {
    let stored = overlay.index_row(&row_key(topic.mark, &topic.key))?;
    if stored.is_none_or(|stored| stored[..] < topic.time.to_be_bytes()[..]) {
        set(overlay, topic);
    }
    Ok(())
}

/// Stores one of [`ObjectView::moved_topic_marks`].
pub(super) fn adopt(overlay: &mut Overlay<'_>, MovedKey { key, value, .. }: MovedKey) -> Result<()> {
    let Some((prefix, _, time)) = value else { return Ok(()) };
    let Some((mark, _)) = KINDS.into_iter().find(|(_, it)| *it == prefix.payload) else { return Ok(()) };
    merge(overlay, &MarkedTopic { key, mark, time })
}

impl ObjectView {
    /// Returns when a topic last got this mark, NTP64.
    pub fn topic_mark(&self, mark: TopicMark, key: &ObjectKey) -> Result<Option<u64>> {
        let row = self.healthy()?.get(Keyspace::Index, &row_key(mark, key))?;
        Ok(row.and_then(|time| time[..].try_into().ok()).map(u64::from_be_bytes))
    }

    /// Returns all marks.
    pub fn topic_marks(&self) -> Result<Vec<MarkedTopic>> {
        let (start, end) =
            (Bound::Included(Bytes::from_static(b"x")), Bound::Excluded(Bytes::from_static(b"y")));
        let mut marks = Vec::new();
        for row in self.healthy()?.scan(Keyspace::Index, start, end, Direction::Forward) {
            let (row, time) = row?;
            if let Some((mark, prefix)) = KINDS.into_iter().find(|(_, prefix)| row.starts_with(prefix))
                && let Row::Key(key) = layout::parse_row(&row[prefix.len()..])?
                && let Ok(time) = time[..].try_into().map(u64::from_be_bytes)
            {
                marks.push(MarkedTopic { key, mark, time });
            }
        }
        Ok(marks)
    }

    /// Returns all marks, for a repartition.
    pub fn moved_topic_marks(&self) -> Result<Vec<MovedKey>> {
        let moved = |MarkedTopic { key, mark, time }| {
            let prefix = Value { payload: prefix_of(mark).collect(), ..Value::default() };
            MovedKey { key, value: Some((prefix, 0, time)), numbers: Some((0, 0, MovedKey::TOPIC_MARK)) }
        };
        Ok(self.topic_marks()?.into_iter().map(moved).collect())
    }
}
