//! Records that a ROS topic was deleted, which its publisher does not learn, and that it is latched.

use std::sync::atomic::Ordering;

use odgm_shard_protocol::model::{TopicMark, series};
use odgm_shard_protocol::object::ObjectKey;

use crate::Result;
use crate::cluster::program::TOPIC_MARKS;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;
use crate::state::{Command, Operation, Step, Upkeep};

/// A part of the name of every message type.
const IN_TYPE_NAME: &str = "::dds_::";

/// Returns the keys of topics that an operation may delete.
pub(in crate::shard) fn deleted_topics(operation: &Operation) -> Vec<ObjectKey> {
    let own = if let Operation::Delete { key, .. } = operation { Some(key) } else { None };
    let of_steps = operation.steps().filter(|step| matches!(step, Step::Delete { .. })).map(Step::key);
    let is_topic = |key: &&ObjectKey| {
        key.object.as_str().contains(IN_TYPE_NAME) && series::time_of(key).is_none()
            || key.entry.as_ref().is_some_and(|entry| entry.as_str().contains(IN_TYPE_NAME))
    };
    own.into_iter().chain(of_steps).filter(is_topic).cloned().collect()
}

impl<R: Runtime> RequestHandler<R> {
    /// Does nothing until all nodes know such marks.
    pub(in crate::shard) async fn mark_topics(&self, mark: TopicMark, keys: Vec<ObjectKey>) -> Result<()> {
        if self.formats.load(Ordering::Relaxed) < TOPIC_MARKS {
            return Ok(());
        }
        let operation = Operation::Upkeep(Upkeep::MarkTopics(mark, keys));
        self.state.write(Command { rid: None, operation }).await.map(drop)
    }
}
