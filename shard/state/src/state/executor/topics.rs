//! Marks a ROS topic in the command that deletes it. Its publisher does not learn of the delete, and still has the message.

use odgm_shard_protocol::model::{MarkedTopic, TopicMark};
use odgm_shard_protocol::object::ObjectKey;

use super::Executor;
use crate::Result;
use crate::state::Done;
use crate::state::topic_marks::{self, MARKS_DELETES, is_topic};

impl Executor<'_, '_> {
    pub(super) fn delete_and_mark(&mut self, key: ObjectKey) -> Result<Done> {
        if !is_topic(&key) || self.overlay.index_row(&MARKS_DELETES)?.is_none() {
            return self.delete_or_release(key);
        }
        let done = self.delete_or_release(key.clone())?;
        topic_marks::merge(self.overlay, &MarkedTopic { key, mark: TopicMark::Deleted, time: done.time })?;
        Ok(done)
    }
}
