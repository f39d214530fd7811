//! Work queues. An object can be claimed if it has a value, is no lock, and has no blocking [`ClaimEntry`]. From its
//! first claim on, a partition keeps a row for each such object, in the order of their [places](Job::place).

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_shard_protocol::protocol::refusal::JSON;

use super::{Executor, Tried};
use crate::Result;
use crate::planted::{Bug, planted};
use crate::state::coordination::{self, BUILD_POSITION, Queue, STEP_OBJECTS, UNCLAIMED_END};
use crate::state::job::{self, Job};
use crate::state::{
    ChangeKind, ClaimEntry, Condition, Done, Ending, Failure, Mode, Refusal, Retries, StepDone, claim_key,
};

impl Executor<'_, '_> {
    pub(super) fn claim(&mut self, worker: Value, ttl_ms: u64) -> Tried<StepDone> {
        if self.counters.coordination.queue != Queue::Ready && !self.build_queue()? {
            return Ok(Err(Refusal::QueueNotReady));
        }
        let Some(object) = self.oldest_unclaimed()? else { return Ok(Err(Refusal::NothingToClaim)) };
        let done = self.put(claim_key(&object), worker, Some(ttl_ms))?;
        self.begin_hold(&claim_key(&object));
        let has_token = self.overlay.index_row(&job::TRACKED)?.is_some();
        if has_token {
            let (created, earlier) = (done.created_revision, self.job(&object, done.created_revision)?);
            let deliveries =
                earlier.filter(|_| !planted(Bug::UncountedDeliveries)).map_or(0, |job| job.deliveries) + 1;
            let job = Job {
                created,
                token: done.revision,
                has_ended: false,
                written: self.written(&object)?,
                deliveries,
            };
            if let Some(earlier) = earlier.filter(|earlier| earlier.place() != job.place()) {
                self.dequeue(&object, earlier.place());
            }
            self.set_job(&object, Some(job));
        }
        let done = done.of_claim(self.attempt(&object)?, has_token);
        Ok(Ok(StepDone { object, done }))
    }

    pub(super) fn fail(&mut self, key: &ObjectKey, revision: u64, reason: String) -> Tried<Done> {
        if self.claimed_by(&key.object, revision)?.is_some() {
            return self.end_attempt(&key.object, Ending::Failed, reason).map(Ok);
        }
        let conflict = self.refuse(key, &Condition::Revision(revision))?;
        match conflict.or(self.refuse(&claim_key(&key.object), &Condition::Present)?) {
            Some(refusal) => Ok(Err(refusal)),
            None => self.end_attempt(&key.object, Ending::Failed, reason).map(Ok),
        }
    }

    /// Deletes a key that has expired. For a claim, that is a failed attempt.
    pub(super) fn expire(&mut self, key: ObjectKey) -> Result<Done> {
        let is_attempt = ClaimEntry::of(&key) == Some(ClaimEntry::Held)
            && self.counters.upgraded.is_some()
            && self.counters.coordination.queue != Queue::Unused
            && (self.claimed(&key.object)?.is_some() || self.is_claimed_value(&key)?)
            && !planted(Bug::ExpiryIsNoAttempt);
        if is_attempt {
            self.end_attempt(&key.object, Ending::Expired, "the claim expired".to_owned())
        } else {
            self.delete(key)
        }
    }

    /// Returns whether an object still has the value of a claim without a token. A newer one has not been attempted.
    fn is_claimed_value(&mut self, claim: &ObjectKey) -> Result<bool> {
        let value = self.overlay.summary(&ObjectKey { object: claim.object.clone(), entry: None })?;
        Ok(value.zip(self.overlay.summary(claim)?).is_some_and(|(value, claim)| value.time < claim.time))
    }

    /// The claim is deleted last, so that no event shows the object as unclaimed too early.
    fn end_attempt(&mut self, object: &ObjectId, ending: Ending, reason: String) -> Result<Done> {
        let claimed = self.claimed(object)?;
        if let Some(claim) = claimed.filter(|claim| claim.is_replaced) {
            return self.give_back(object, claim);
        }
        self.set_ended(object, claimed);
        let (attempts, retries) = (self.attempt(object)?, self.retries(object)?);
        let failure = Self::failure(attempts, reason);
        if let Some(delay_ms) = retries.delay_after(attempts, ending) {
            self.put(ClaimEntry::Attempts.key(object), json(attempts.to_string()), None)?;
            if delay_ms > 0 && !planted(Bug::RetryAtOnce) {
                self.put(ClaimEntry::Delay.key(object), failure, Some(delay_ms))?;
            }
        } else {
            self.put(ClaimEntry::Failed.key(object), failure, None)?;
            self.delete(ClaimEntry::Attempts.key(object))?;
            if claimed.is_some() {
                self.set_job(object, None);
            }
        }
        self.delete(claim_key(object))
    }

    pub(super) fn retries(&mut self, object: &ObjectId) -> Result<Retries> {
        Ok(Retries::of(
            self.overlay.value(&claim_key(object))?.and_then(|stored| stored.value.attachment.as_ref()),
        ))
    }

    pub(super) fn failure(attempts: u64, reason: String) -> Value {
        json(
            serde_json::to_string(&Failure { attempts, reason })
                .expect("strings and numbers always serialize"),
        )
    }

    /// Returns the number of the current attempt of a claimed object.
    pub(super) fn attempt(&mut self, object: &ObjectId) -> Result<u64> {
        if self.counters.upgraded.is_none() || self.overlay.head(object)?.is_none_or(|head| head.entries <= 1)
        {
            return Ok(1);
        }
        let stored = self.overlay.value(&ClaimEntry::Attempts.key(object))?;
        let failed =
            stored.and_then(|stored| std::str::from_utf8(&stored.value.payload).ok()?.parse::<u64>().ok());
        Ok(failed.unwrap_or(0).saturating_add(1))
    }

    /// Updates the rows of the objects that the changes from `first` on concern.
    pub(super) fn update_queue(&mut self, first: usize) -> Result<()> {
        // The first claim on a new partition records all of its objects.
        if self.counters.coordination.queue == Queue::Unused || self.counters.gate.mode == Mode::Filling {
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
            let job = self.job(&object, created_revision)?;
            let place = job.map_or(created_revision, Job::place);
            if self.claimable(&object)? == Some(created_revision) {
                self.enqueue(&object, place);
                continue;
            }
            self.dequeue(&object, place);
            if job.is_some()
                && self.overlay.head(&object)?.is_none_or(|head| head.created_revision != created_revision)
            {
                self.set_job(&object, None);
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
            let (place, object) = coordination::parse_unclaimed_key(&key)?;
            let oldest = &mut self.counters.coordination.oldest_unclaimed;
            *oldest = place.min(*oldest);
            let deadline = self.overlay.head(&object)?.map_or(0, |head| head.expires_unix_ms);
            if !(1..=self.now_ms).contains(&deadline) || !self.has_expired(&object)? {
                return Ok(Some(object));
            }
            from = [&key[..], &[0]].concat().into();
        }
        Ok(None)
    }

    fn has_expired(&mut self, object: &ObjectId) -> Result<bool> {
        let now = self.horizon()?;
        let value = self.overlay.summary(&ObjectKey { object: object.clone(), entry: None })?;
        Ok(value.is_none_or(|value| now.has_passed(value.time, value.expires_unix_ms)))
    }

    /// Records the next of the objects that existed before the first claim. Returns whether all are recorded.
    fn build_queue(&mut self) -> Result<bool> {
        let after = self.overlay.index_row(&BUILD_POSITION)?;
        let after = after.map(|row| coordination::parse_object(&row)).transpose()?;
        let objects = self.overlay.objects_after(after.as_ref(), STEP_OBJECTS)?;
        for object in &objects {
            if let Some(created_revision) = self.claimable(object)? {
                self.enqueue(
                    object,
                    self.job(object, created_revision)?.map_or(created_revision, Job::place),
                );
            }
        }
        let last = objects.last().filter(|_| objects.len() == STEP_OBJECTS);
        self.overlay.set_index_row(BUILD_POSITION, last.map(id_bytes));
        self.counters.coordination.queue = if last.is_some() { Queue::Building } else { Queue::Ready };
        Ok(last.is_none())
    }

    /// Returns the first revision of an object if it can be claimed.
    fn claimable(&mut self, object: &ObjectId) -> Result<Option<u64>> {
        let Some(head) = self.overlay.head(object)?.filter(|head| head.has_value && !head.is_lock) else {
            return Ok(None);
        };
        let blocking: &[_] =
            if self.counters.upgraded.is_some() { &ClaimEntry::BLOCKING } else { &[ClaimEntry::Held] };
        for entry in blocking.iter().filter(|_| head.entries > 0) {
            if self.has_value(&entry.key(object))? {
                return Ok(None);
            }
        }
        Ok(Some(head.created_revision))
    }

    fn enqueue(&mut self, object: &ObjectId, place: u64) {
        self.overlay.set_index_row(coordination::unclaimed_key(place, object.as_str()), Some(Bytes::new()));
        let oldest = &mut self.counters.coordination.oldest_unclaimed;
        *oldest = place.min(*oldest);
    }

    fn dequeue(&mut self, object: &ObjectId, place: u64) {
        self.overlay.set_index_row(coordination::unclaimed_key(place, object.as_str()), None);
    }
}

fn json(text: String) -> Value {
    Value { payload: text.into(), encoding: JSON.to_owned(), attachment: None }
}

fn id_bytes(object: &ObjectId) -> Bytes {
    Bytes::copy_from_slice(object.as_str().as_bytes())
}
