//! Makes the writes of an undo, each only if its key is as the plan saw it.
//!
//! A condition can name only the revision of a whole object. When that has changed, the commit time of the key tells
//! whether the change was its own.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use odgm_shard_protocol::model::Condition;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::past::{Action, UndoStep};

use crate::retry::Retry;
use crate::{Consistency, Edit, GridClient, Put, Result, wire};

/// How long a partition may be unavailable.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// Number of objects in progress, and of the restored entries of each.
const CONCURRENCY: usize = 256;
/// Number of conflicts with the other keys of an object after which a key is left.
const ATTEMPTS: usize = 100;

pub(super) struct Writer<'a> {
    pub(super) client: &'a GridClient,
    pub(super) collection: &'a CollectionName,
    pub(super) incarnation: [u8; 16],
    /// When the steps had their times to live.
    pub(super) planned: Instant,
}

impl Writer<'_> {
    /// Returns what became of each key.
    pub(super) async fn write(&self, steps: &[UndoStep]) -> Result<Vec<(ObjectKey, Action)>> {
        let objects =
            Vec::from_iter(steps.chunk_by(|one, next| one.object == next.object).map(|it| self.object(it)));
        stream::iter(objects).buffered(CONCURRENCY).try_concat().await
    }

    async fn object(&self, steps: &[UndoStep]) -> Result<Vec<(ObjectKey, Action)>> {
        let (independent, ordered): (Vec<_>, Vec<_>) =
            steps.iter().partition(|step| step.action == Action::Restore && step.entry.is_some());
        let restoring = Vec::from_iter(
            independent.into_iter().map(|step| async move { self.key(step, &mut None).await }),
        );
        let mut done: Vec<_> = stream::iter(restoring).buffered(CONCURRENCY).try_collect().await?;
        let mut undisturbed = steps.first().filter(|_| done.is_empty()).map(|step| step.revision);
        for step in ordered {
            done.push(self.key(step, &mut undisturbed).await?);
        }
        Ok(done)
    }

    /// `undisturbed` is the revision of the object, as long as no other client is known to have changed it.
    async fn key(&self, step: &UndoStep, undisturbed: &mut Option<u64>) -> Result<(ObjectKey, Action)> {
        let (key, mut retry) = (step.key(), Retry::copy(MAX_OUTAGE));
        while step.action.writes() {
            match Box::pin(self.attempts(step, &key, undisturbed)).await {
                Ok(action) => return Ok((key, action)),
                Err(error) if error.code() == Some(Code::Locked) => return Ok((key, Action::Held)),
                Err(error) => retry.after_error(error).await?,
            }
        }
        Ok((key, step.action))
    }

    /// Safe to repeat after an unknown outcome, because a key that has the planned value counts as written.
    async fn attempts(
        &self,
        step: &UndoStep,
        key: &ObjectKey,
        undisturbed: &mut Option<u64>,
    ) -> Result<Action> {
        let is_restore = step.action == Action::Restore;
        let mut condition =
            if is_restore { Some(Condition::Absent) } else { undisturbed.take().map(Condition::Revision) };
        for attempt in 0..ATTEMPTS {
            if let Some(condition) = condition {
                let Some(edit) = self.edit(step) else { return Ok(Action::Expired) };
                let collection = (self.collection, self.incarnation);
                match self.client.edit_in(collection, key, edit, condition, wire::generated_rid()).await {
                    Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Exists)) => {}
                    written => {
                        *undisturbed = Some(written?.revision).filter(|_| attempt == 0 && !is_restore);
                        return Ok(step.action);
                    }
                }
            }
            let found = match self.client.find(self.collection, key, Consistency::Strongest).await? {
                Some(found) if found.timestamp.is_some_and(|at| at.time == step.committed) => found,
                Some(found) if step.action != Action::Delete && found.value == step.payload.0 => {
                    return Ok(step.action);
                }
                None if step.action == Action::Delete => return Ok(step.action),
                _ => break,
            };
            if step.action == Action::Delete && key.entry.is_none() && self.has_entries(key).await? {
                return Ok(Action::HasEntries);
            }
            condition = Some(Condition::Revision(found.revision));
        }
        Ok(Action::Changed)
    }

    /// Returns `None` if the value has expired since the plan was made.
    fn edit(&self, step: &UndoStep) -> Option<Edit> {
        if step.action == Action::Delete {
            return Some(Edit::Delete);
        }
        let ttl = match step.ttl_ms {
            Some(ms) => Some(duration_text(Duration::from_millis(ms).checked_sub(self.planned.elapsed())?)),
            None => None,
        };
        let (encoding, attachment) = (step.encoding.clone(), step.attachment.clone().map(|it| it.0));
        Some(Edit::Put(Put { encoding, attachment, ttl, ..Put::value(step.payload.0.clone()) }))
    }

    async fn has_entries(&self, object: &ObjectKey) -> Result<bool> {
        let shard = (self.collection, self.client.partition(self.collection, &object.object).await?);
        let first = ["keys", "limit"].map(|name| (name.to_owned(), "1".to_owned())).into();
        Ok(self.client.list_raw(shard, &format!("{object}/*"), &first).await?.1.count > 0)
    }
}
