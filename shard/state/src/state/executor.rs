//! The executor runs one operation on an overlay: it checks the conditions, assigns revisions and collects
//! the changes.

mod adopt;
mod claim;
mod holds;
mod keys;
mod lock;
mod mirror;
mod notes;
mod removal;
mod rewrite;
mod token;
mod topics;
mod transaction;
mod upkeep;

use odgm_shard_protocol::model::series::Mark;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};

use super::counters::Counters;
use super::deletion::RemovalBudget;
use super::expiry::{Horizon, STEPS_ROW, decode_steps};
use super::index::StoredSettings;
use super::layout::Head;
use super::overlay::Overlay;
use crate::Result;
use crate::planted::{Bug, planted};
use crate::state::{
    Change, Condition, Done, LockRequest, Mode, Operation, Origin, Outcome, Refusal, Share, Step,
};

/// Bytes of existing values that merges and touches may rewrite in one log entry, and in one transaction. Such a
/// command is small, but its change holds the entire value. Changing the limit requires a new format.
pub(super) const REWRITTEN_BYTES: u64 = 32 << 20;

/// Runs commands over an overlay, taking revisions and commit times from the counters.
pub struct Executor<'run, 'view> {
    pub overlay: &'run mut Overlay<'view>,
    pub counters: &'run mut Counters,
    pub settings: &'run mut StoredSettings,
    pub changes: &'run mut Vec<Change>,
    /// The time from which a time to live counts, in Unix milliseconds.
    pub now_ms: u64,
}

impl std::fmt::Debug for Executor<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").finish_non_exhaustive()
    }
}

/// A success, or a rejection that changed nothing.
type Tried<T> = Result<std::result::Result<T, Refusal>>;

impl Executor<'_, '_> {
    /// Runs one command. A rejected command changes no object.
    pub(crate) fn command(&mut self, operation: Operation) -> Result<Outcome> {
        if let Operation::Upkeep(_) = operation {
            return self.operation(operation);
        }
        let is_foreign = self.counters.mirrored().is_some() && !matches!(operation, Operation::Mirror { .. });
        let first = self.changes.len();
        let outcome = self.within_limits(operation)?;
        if is_foreign {
            self.mark_foreign(first)?;
        }
        Ok(outcome)
    }

    fn within_limits(&mut self, operation: Operation) -> Result<Outcome> {
        if self.counters.gate.mode != Mode::Open {
            return Ok(Outcome::Refused(Refusal::Closed));
        }
        if self.overlay.rewritten_bytes >= REWRITTEN_BYTES && operation.steps().any(Step::rewrites) {
            return Ok(Outcome::Refused(Refusal::TooManyRewrites));
        }
        let share = self.share();
        // A claim is exempt, or a full queue could never be drained.
        let is_limited = share != Share::default()
            && operation.may_add()
            && !matches!(operation, Operation::Claim { .. } | Operation::Fail { .. });
        // Other commands are rejected before their first change, so they need no rollback.
        let is_transaction = matches!(operation, Operation::Txn { .. });
        if !is_limited && !is_transaction {
            return self.operation(operation);
        }
        let (before, changes) = (*self.counters, self.changes.len());
        self.overlay.begin();
        let outcome = self.operation(operation)?;
        let rejection = match &outcome {
            Outcome::Refused(refusal) => is_transaction.then(|| refusal.clone()),
            _ => share.exceeded(before.charged(), self.counters.charged()).map(Refusal::Quota),
        };
        let Some(refusal) = rejection else {
            self.overlay.keep();
            return Ok(outcome);
        };
        self.overlay.roll_back();
        self.changes.truncate(changes);
        *self.counters = before;
        Ok(Outcome::Refused(refusal))
    }

    /// Completes a command whose changes start at `first`: hands over the locks that it freed, and updates the
    /// work queue. Returns the grants.
    pub(crate) fn coordinate(&mut self, first: usize) -> Result<Vec<(LockRequest, Done)>> {
        let grants = self.hand_over_locks(first)?;
        self.update_queue(first)?;
        Ok(grants)
    }

    fn share(&self) -> Share {
        self.counters.limits.map(|limits| limits.share).unwrap_or_default()
    }

    fn operation(&mut self, operation: Operation) -> Result<Outcome> {
        let (step, condition) = match operation {
            Operation::Put { key, value, ttl_ms, condition } => (Step::Put { key, value, ttl_ms }, condition),
            Operation::Delete { key, if_revision } => {
                (Step::Delete { key }, if_revision.map_or(Condition::None, Condition::Revision))
            }
            Operation::Increment { key, by } => (Step::Increment { key, by }, Condition::None),
            Operation::Touch { key, ttl_ms } => (Step::Touch { key, ttl_ms }, Condition::None),
            Operation::Conditional { step, condition } => (step, condition),
            Operation::Upkeep(upkeep) => {
                return Ok(self.upkeep(upkeep)?.map_or_else(Outcome::Refused, Outcome::Done));
            }
            Operation::Txn { checks, then, otherwise } => {
                let tried = self.transaction(&checks, then, otherwise)?;
                return Ok(tried.map_or_else(Outcome::Refused, Outcome::Txn));
            }
            Operation::Load(steps) => {
                return Ok(self.load(steps)?.map_or_else(Outcome::Refused, Outcome::Txn));
            }
            Operation::Mirror { fence, takeover, steps } => {
                return Ok(self.mirror(fence, takeover, steps)?.map_or_else(Outcome::Refused, Outcome::Txn));
            }
            Operation::Capture(steps) => return self.capture(steps, Origin::Sample).map(Outcome::Txn),
            Operation::CaptureWildcard(steps) => {
                return self.capture(steps, Origin::Wildcard).map(Outcome::Txn);
            }
            Operation::Peek => return Ok(Outcome::Refused(Refusal::NothingToClaim)),
            Operation::Fail { key, revision, reason } => {
                return Ok(self.fail(&key, revision, reason)?.map_or_else(Outcome::Refused, Outcome::Done));
            }
            Operation::Lock(request) => {
                return Ok(self.lock(request)?.map_or_else(Outcome::Refused, Outcome::Done));
            }
            Operation::Claim { worker, ttl_ms } => {
                return Ok(self.claim(worker, ttl_ms)?.map_or_else(Outcome::Refused, Outcome::Claimed));
            }
        };
        if let Condition::Revision(revision) = condition
            && let Some(claim) = self.claimed_by(&step.key().object, revision)?
        {
            return Ok(self.step_of_worker(step, claim)?.map_or_else(Outcome::Refused, Outcome::Done));
        }
        if let Some(refusal) = self.refuse(step.key(), &condition)? {
            return Ok(Outcome::Refused(refusal));
        }
        let token = if let Condition::Created(token) = condition { Some(token) } else { None };
        if let Some(refusal) = self.refuse_data_in_lock(&step, token)? {
            return Ok(Outcome::Refused(refusal));
        }
        Ok(self.step(step)?.map_or_else(Outcome::Refused, Outcome::Done))
    }

    fn step(&mut self, step: Step) -> Tried<Done> {
        match step {
            Step::Put { key, value, ttl_ms } => self.put(key, value, ttl_ms).map(Ok),
            Step::Delete { key } => self.delete_and_mark(key).map(Ok),
            Step::Increment { key, by } => self.increment(key, by),
            Step::Touch { key, ttl_ms } => self.touch(key, ttl_ms),
            Step::Merge { key, patch, ttl_ms, max_bytes } => self.merge(key, &patch, ttl_ms, max_bytes),
        }
    }

    /// Returns the refusal for a condition that does not hold.
    fn refuse(&mut self, key: &ObjectKey, condition: &Condition) -> Result<Option<Refusal>> {
        if *condition == Condition::None {
            return Ok(None);
        }
        let head = self.overlay.head(&key.object)?;
        let (revision, created_revision, entries) =
            head.map_or((0, 0, 0), |head| (head.revision, head.created_revision, head.entries));
        Ok(match *condition {
            Condition::None => None,
            Condition::Revision(_) if head.is_none() && planted(Bug::FinishAbsentItem) => None,
            Condition::Revision(wanted) => (revision != wanted).then_some(Refusal::Conflict { revision }),
            Condition::Created(wanted) => {
                (created_revision != wanted).then_some(Refusal::Recreated { revision, created_revision })
            }
            Condition::Absent => self.has_value(key)?.then_some(Refusal::Exists { revision }),
            Condition::Present => (!self.has_value(key)?).then_some(Refusal::NotFound { entries }),
        })
    }

    /// Returns the objects of the selected changes from `first` on.
    fn changed_objects(&self, first: usize, selected: impl Fn(&Change) -> bool) -> Vec<ObjectId> {
        let changes = self.changes[first..].iter().filter(|change| selected(change));
        let mut objects: Vec<_> = changes.map(|change| change.key.object.clone()).collect();
        objects.dedup();
        objects
    }

    /// Returns whether a key has a value. For an object's own value the head suffices, so the value is not
    /// read.
    fn has_value(&mut self, key: &ObjectKey) -> Result<bool> {
        match (self.overlay.head(&key.object)?, &key.entry) {
            (None, _) => Ok(false),
            (Some(head), None) => Ok(head.has_value),
            (Some(head), Some(_)) if head.entries == 0 => Ok(false),
            (Some(_), Some(_)) => Ok(self.overlay.summary(key)?.is_some()),
        }
    }

    /// Returns the deadline of a key, or 0 for none. Reads an entry only if its object has expiring entries.
    fn deadline(&mut self, key: &ObjectKey) -> Result<u64> {
        Ok(match (self.overlay.head(&key.object)?, &key.entry) {
            (None, _) => 0,
            (Some(head), None) => head.expires_unix_ms,
            (Some(head), Some(_)) if head.expiring_entries == 0 => 0,
            (Some(_), Some(_)) => self.overlay.summary(key)?.map_or(0, |stored| stored.expires_unix_ms),
        })
    }

    /// Returns the current time with the recorded steps.
    fn horizon(&self) -> Result<Horizon> {
        Ok(Horizon { unix_ms: self.now_ms, steps: decode_steps(self.overlay.index_row(&STEPS_ROW)?)? })
    }

    /// Converts a time to live to a deadline.
    fn expires(&self, ttl_ms: Option<u64>) -> u64 {
        ttl_ms.map_or(0, |ttl_ms| self.now_ms.saturating_add(ttl_ms))
    }

    fn put(&mut self, key: ObjectKey, value: Value, ttl_ms: Option<u64>) -> Result<Done> {
        match ttl_ms.and_then(|ttl_ms| Mark::decode(&key, ttl_ms)) {
            None => self.set(key, value, self.expires(ttl_ms)),
            Some(Mark::Dropped) => Ok(Done { revision: 0, ..self.nothing_done(None) }),
            Some(kept) => self.set(key, value, kept.encode()),
        }
    }

    fn delete(&mut self, key: ObjectKey) -> Result<Done> {
        let before = self.overlay.head(&key.object)?;
        let mut last = None;
        match (before, &key.entry, self.overlay.removal_budget) {
            (None, ..) => {}
            (Some(_), Some(_), _) => {
                if self.has_value(&key)? {
                    last = Some(self.remove(key)?);
                }
            }
            (Some(head), None, Some(mut budget)) if head.entries > 0 && !self.overlay.leaves_entries => {
                last = self.delete_in_steps(&key.object, head, &mut budget)?;
                self.overlay.removal_budget = Some(budget);
            }
            (Some(head), None, budget) => {
                if head.entries > 0 {
                    let mut left = budget.unwrap_or(RemovalBudget::UNLIMITED);
                    for (entry, _) in self.overlay.entry_rows(&key.object, None, &mut left)?.0 {
                        last = Some(self.remove(entry)?);
                    }
                    self.overlay.removal_budget = budget.and(Some(left));
                }
                if head.has_value {
                    last = Some(self.remove(key)?);
                }
            }
        }
        Ok(last.unwrap_or_else(|| self.nothing_done(before)))
    }

    /// Returns the result of a command that changed nothing: the object's metadata, or the partition's
    /// revision if the object does not exist.
    fn nothing_done(&self, head: Option<Head>) -> Done {
        Done {
            revision: head.map_or(self.counters.revision, |head| head.revision),
            created_revision: head.map_or(0, |head| head.created_revision),
            version: head.map_or(0, |head| head.version),
            expires_unix_ms: 0,
            time: self.counters.commit_time.max(self.counters.log_time),
            value: None,
        }
    }
}
