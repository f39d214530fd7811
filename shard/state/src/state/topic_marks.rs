//! What a partition remembers of a ROS topic beyond its messages. There are few topics, so no mark is ever removed.
//!
//! A mark is a commit time, under `x`, a letter for its kind, and the key of the value's row.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::model::TopicMark;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::data::{Direction, Keyspace};

use super::handoff::MovedKey;
use super::layout::{self, Row};
use super::overlay::Overlay;
use super::view::ObjectView;
use crate::Result;

const KINDS: [(TopicMark, &[u8]); 2] = [(TopicMark::Deleted, b"xd"), (TopicMark::Latched, b"xl")];

pub(super) fn row_key(mark: TopicMark, key: &ObjectKey) -> Bytes {
    let kind = KINDS.iter().filter(|(it, _)| *it == mark).flat_map(|(_, kind)| *kind);
    kind.copied().chain(layout::value_key(key)).collect()
}

/// Stores one of [`ObjectView::moved_topic_marks`].
pub(super) fn adopt(overlay: &mut Overlay<'_>, moved: &MovedKey) {
    if let Some((kind, _, time)) = &moved.value
        && let Some((mark, _)) = KINDS.iter().find(|(_, it)| *it == kind.payload)
    {
        overlay.set_index_row(row_key(*mark, &moved.key), Some(time.to_be_bytes().to_vec().into()));
    }
}

impl ObjectView {
    /// Returns when a topic last got this mark, NTP64.
    pub fn topic_mark(&self, mark: TopicMark, key: &ObjectKey) -> Result<Option<u64>> {
        let row = self.healthy()?.get(Keyspace::Index, &row_key(mark, key))?;
        Ok(row.and_then(|time| time[..].try_into().ok()).map(u64::from_be_bytes))
    }

    /// Returns all marks, for a repartition.
    pub fn moved_topic_marks(&self) -> Result<Vec<MovedKey>> {
        let (start, end) =
            (Bound::Included(Bytes::from_static(b"x")), Bound::Excluded(Bytes::from_static(b"y")));
        let mut marks = Vec::new();
        for row in self.healthy()?.scan(Keyspace::Index, start, end, Direction::Forward) {
            let (row, time) = row?;
            if let Some((_, kind)) = KINDS.iter().find(|(_, kind)| row.starts_with(kind))
                && let Row::Key(key) = layout::parse_row(&row[kind.len()..])?
                && let Ok(time) = time[..].try_into().map(u64::from_be_bytes)
            {
                let kind = Value { payload: Bytes::from_static(kind), ..Value::default() };
                marks.push(MovedKey {
                    key,
                    value: Some((kind, 0, time)),
                    numbers: Some((0, 0, MovedKey::TOPIC_MARK)),
                });
            }
        }
        Ok(marks)
    }
}
