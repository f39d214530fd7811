//! Work queues. An object can be claimed if it has a value but no entry `claim`. From its first claim
//! on, a partition keeps a row for each such object, in order of creation.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, Value};

use super::{Executor, Tried};
use crate::Result;
use crate::planted::{Bug, planted};
use crate::state::coordination::{self, BUILD_POSITION, Queue, UNCLAIMED_END};
use crate::state::{ChangeKind, Refusal, StepDone, claim_key};

/// Maximum number of objects that one claim examines. Changing it requires a new format.
const STEP_OBJECTS: usize = 1000;

impl Executor<'_, '_> {
    pub(super) fn claim(&mut self, worker: Value, ttl_ms: u64) -> Tried<StepDone> {
        if self.counters.coordination.queue != Queue::Ready && !self.build_queue()? {
            return Ok(Err(Refusal::QueueNotReady));
        }
        let Some(object) = self.oldest_unclaimed()? else { return Ok(Err(Refusal::NothingToClaim)) };
        let done = self.put(claim_key(&object), worker, Some(ttl_ms))?;
        Ok(Ok(StepDone { object, done }))
    }

    /// Updates the rows of the objects that the changes from `first` on concern.
    pub(super) fn update_queue(&mut self, first: usize) -> Result<()> {
        if self.counters.coordination.queue == Queue::Unused {
            return Ok(());
        }
        let changed = self.changes[first..].iter().filter(|change| match change.kind {
            _ if change.key.entry.is_none() => true,
            ChangeKind::Put(_) => !planted(Bug::ClaimStaysQueued),
            ChangeKind::Delete => !planted(Bug::ForgetExpiredClaim),
        });
        let mut changed: Vec<_> =
            changed.map(|change| (change.key.object.clone(), change.created_revision)).collect();
        changed.dedup();
        for (object, created_revision) in changed {
            if self.claimable(&object)? == Some(created_revision) {
                self.enqueue(&object, created_revision);
            } else {
                self.overlay
                    .set_index_row(coordination::unclaimed_key(created_revision, object.as_str()), None);
            }
        }
        Ok(())
    }

    /// Returns the oldest unclaimed object. Objects that have expired but are not yet deleted are skipped.
    fn oldest_unclaimed(&mut self) -> Result<Option<ObjectId>> {
        let mut from = coordination::unclaimed_key(self.counters.coordination.oldest_unclaimed, "");
        self.counters.coordination.oldest_unclaimed = self.counters.revision + 1;
        for _ in 0..STEP_OBJECTS {
            let Some((key, _)) = self.overlay.first_index_row(from, UNCLAIMED_END)? else { break };
            let (created_revision, object) = coordination::parse_unclaimed_key(&key)?;
            let oldest = &mut self.counters.coordination.oldest_unclaimed;
            *oldest = created_revision.min(*oldest);
            let deadline = self.overlay.head(&object)?.map_or(0, |head| head.expires_unix_ms);
            if !(1..=self.now_ms).contains(&deadline) {
                return Ok(Some(object));
            }
            from = [&key[..], &[0]].concat().into();
        }
        Ok(None)
    }

    /// Records the next of the objects that existed before the first claim. Returns whether all are recorded.
    fn build_queue(&mut self) -> Result<bool> {
        let after = self.overlay.index_row(&BUILD_POSITION)?;
        let after = after.map(|row| coordination::parse_object(&row)).transpose()?;
        let objects = self.overlay.objects_after(after.as_ref(), STEP_OBJECTS)?;
        for object in &objects {
            if let Some(created_revision) = self.claimable(object)? {
                self.enqueue(object, created_revision);
            }
        }
        let last = objects.last().filter(|_| objects.len() == STEP_OBJECTS);
        self.overlay.set_index_row(BUILD_POSITION, last.map(id_bytes));
        self.counters.coordination.queue = if last.is_some() { Queue::Building } else { Queue::Ready };
        Ok(last.is_none())
    }

    /// Returns the first revision of an object if it can be claimed.
    fn claimable(&mut self, object: &ObjectId) -> Result<Option<u64>> {
        let Some(head) = self.overlay.head(object)?.filter(|head| head.has_value) else { return Ok(None) };
        Ok((!self.has_value(&claim_key(object))?).then_some(head.created_revision))
    }

    fn enqueue(&mut self, object: &ObjectId, created_revision: u64) {
        self.overlay.set_index_row(
            coordination::unclaimed_key(created_revision, object.as_str()),
            Some(Bytes::new()),
        );
        let oldest = &mut self.counters.coordination.oldest_unclaimed;
        *oldest = created_revision.min(*oldest);
    }
}

fn id_bytes(object: &ObjectId) -> Bytes {
    Bytes::copy_from_slice(object.as_str().as_bytes())
}
