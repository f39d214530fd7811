//! The commands that name the token of a claim, and the return of a job that has not failed.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::{Executor, Tried};
use crate::Result;
use crate::planted::{Bug, planted};
use crate::state::coordination::Queue;
use crate::state::job::{self, Job};
use crate::state::{ClaimEntry, ClaimToken, Done, Refusal, Step, claim_key, layout};

/// A valid claim.
#[derive(Clone, Copy)]
pub(super) struct Claimed {
    pub(super) job: Job,
    /// Whether another client has written the value since.
    pub(super) is_replaced: bool,
}

impl Executor<'_, '_> {
    /// Returns the state of the object with this first revision, if it has been delivered.
    pub(super) fn job(&self, object: &ObjectId, created: u64) -> Result<Option<Job>> {
        let row = self.overlay.index_row(&job::row_key(object))?;
        let job = row.map(|row| layout::decode_record::<Job>("job", &row)).transpose()?;
        Ok(job.filter(|job| job.created == created))
    }

    pub(super) fn set_job(&mut self, object: &ObjectId, job: Option<Job>) {
        self.overlay.set_index_row(job::row_key(object), job.as_ref().map(layout::encode_record));
    }

    /// Returns the claim on an object, unless it has no token.
    pub(super) fn claimed(&mut self, object: &ObjectId) -> Result<Option<Claimed>> {
        if self.counters.coordination.queue == Queue::Unused || !self.has_value(&claim_key(object))? {
            return Ok(None);
        }
        let created = self.overlay.head(object)?.map_or(0, |head| head.created_revision);
        let Some(job) = self.job(object, created)?.filter(|job| !job.has_ended) else { return Ok(None) };
        Ok(Some(Claimed { job, is_replaced: self.written(object)? != job.written }))
    }

    /// Returns the claim whose token a required revision stands for, if it is valid.
    pub(super) fn claimed_by(&mut self, object: &ObjectId, revision: u64) -> Result<Option<Claimed>> {
        let Some(ClaimToken(token)) = ClaimToken::decode(revision) else { return Ok(None) };
        Ok(self.claimed(object)?.filter(|claim| claim.job.token == token || planted(Bug::AcceptOldToken)))
    }

    /// Returns the commit time of an object's own value, or 0.
    pub(super) fn written(&mut self, object: &ObjectId) -> Result<u64> {
        let value = self.overlay.summary(&ObjectKey { object: object.clone(), entry: None })?;
        Ok(value.map_or(0, |value| value.time))
    }

    /// Makes the present value the claimed one, after a write that is no new job.
    pub(super) fn keep_claimed(&mut self, object: &ObjectId) -> Result<()> {
        if let Some(Claimed { job, is_replaced: true }) = self.claimed(object)? {
            let written = self.written(object)?;
            self.set_job(object, Some(Job { written, ..job }));
        }
        Ok(())
    }

    /// Runs a step of the worker that has the claim. It may not change a value that it has not claimed.
    pub(super) fn step_of_worker(&mut self, step: Step, claim: Claimed) -> Tried<Done> {
        let key = step.key().clone();
        if key.entry.is_none() && claim.is_replaced {
            if matches!(step, Step::Delete { .. }) {
                self.give_back(&key.object, claim)?;
            }
            let revision = self.overlay.head(&key.object)?.map_or(0, |head| head.revision);
            return Ok(Err(Refusal::Conflict { revision: ClaimToken(revision).encode() }));
        }
        let is_renewal = matches!(step, Step::Touch { .. }) && ClaimEntry::of(&key) == Some(ClaimEntry::Held);
        let done = self.step(step)?;
        if key.entry.is_none() {
            self.keep_claimed(&key.object)?;
        }
        let note = (is_renewal && claim.is_replaced).then(|| Bytes::from(ClaimToken::REPLACED));
        Ok(done.map(|done| Done { value: done.value.or(note), ..done }))
    }

    /// Deletes a key. The delete of a claim, with any condition, returns its job.
    pub(super) fn delete_or_release(&mut self, key: ObjectKey) -> Result<Done> {
        let is_claim = ClaimEntry::of(&key) == Some(ClaimEntry::Held);
        match if is_claim { self.claimed(&key.object)? } else { None } {
            Some(claim) => self.give_back(&key.object, claim),
            None => self.delete(key),
        }
    }

    /// Invalidates a token, so that a client's put of the entry `claim` does not revive it.
    pub(super) fn set_ended(&mut self, object: &ObjectId, claim: Option<Claimed>) {
        if let Some(Claimed { job, .. }) = claim {
            self.set_job(object, Some(Job { has_ended: true, ..job }));
        }
    }

    /// Ends a claim without counting an attempt.
    pub(super) fn give_back(&mut self, object: &ObjectId, claim: Claimed) -> Result<Done> {
        if claim.is_replaced {
            self.delete(ClaimEntry::Attempts.key(object))?;
        }
        self.set_ended(object, Some(claim));
        let deliveries = claim.job.deliveries;
        if let delay_ms @ 1.. = self.retries(object)?.delay_after_return(deliveries) {
            let (failed, reason) =
                (self.attempt(object)? - 1, format!("it was delivered {deliveries} times"));
            self.put(ClaimEntry::Delay.key(object), Self::failure(failed, reason), Some(delay_ms))?;
        }
        self.delete(claim_key(object))
    }
}
