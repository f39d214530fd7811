//! Runs a transaction: its checks, then the steps of one branch.

use odgm_shard_protocol::model::series::Mark;

use super::{Executor, REWRITTEN_BYTES, Tried};
use crate::Result;
use crate::state::{Check, CheckKind, ClaimToken, Origin, Refusal, Step, StepDone, TxnDone};

impl Executor<'_, '_> {
    pub(super) fn transaction(
        &mut self,
        checks: &[Check],
        then: Vec<Step>,
        otherwise: Vec<Step>,
    ) -> Tried<TxnDone> {
        let mut holds = true;
        for check in checks {
            holds = holds && self.check(check)?;
        }
        let (before, rewritten_before) = (self.counters.revision, self.overlay.rewritten_bytes);
        let mut results = Vec::new();
        for step in if holds { then } else { otherwise } {
            let object = step.key().object.clone();
            let tokens = checks.iter().filter_map(|check| {
                if let CheckKind::Created(token) = check.kind { Some(token) } else { None }
            });
            if let Some(refusal) = self.refuse_data_in_lock(&step, tokens)? {
                return Ok(Err(refusal));
            }
            let has_token = |check: &Check| {
                check.key.object == object
                    && matches!(check.kind, CheckKind::Revision(wanted) if ClaimToken::decode(wanted).is_some())
            };
            let is_of_worker = holds && checks.iter().any(has_token);
            let done = match self.step(step)? {
                Ok(done) => done,
                Err(refusal) => return Ok(Err(refusal)),
            };
            if is_of_worker {
                self.keep_claimed(&object)?;
            }
            results.push(StepDone { object, done });
            let bytes = self.overlay.rewritten_bytes - rewritten_before;
            if bytes > REWRITTEN_BYTES {
                let what = "the data that the transaction merges and touches".to_owned();
                return Ok(Err(Refusal::TooLarge { what, bytes, limit: REWRITTEN_BYTES }));
            }
        }
        Ok(Ok(TxnDone { then: holds, results, ..self.summary(before) }))
    }

    /// Runs the puts and deletes of captured samples, except those that a lock rejects.
    pub(super) fn capture(&mut self, steps: Vec<Step>, origin: Origin) -> Result<TxnDone> {
        let (before, first, mut results) = (self.counters.revision, self.changes.len(), Vec::new());
        for step in steps {
            let (key, changes) = (step.key().clone(), self.changes.len());
            if self.refuse_data_in_lock(&step, None)?.is_some() || self.step(step)?.is_err() {
                results.push(StepDone { object: key.object, done: self.nothing_done(None) });
            } else if self.changes.len() == changes {
                self.note_absence(key, (0, self.nothing_done(None).time));
            }
        }
        self.changes[first..].iter_mut().for_each(|change| change.origin = origin);
        Ok(TxnDone { results, ..self.summary(before) })
    }

    /// Runs puts and deletes, which cannot be refused once the first has run. Only dropped samples have results.
    pub(super) fn load(&mut self, steps: Vec<Step>) -> Tried<TxnDone> {
        for step in &steps {
            if let Some(refusal) = self.refuse_data_in_lock(step, None)? {
                return Ok(Err(refusal));
            }
        }
        let before = self.counters.revision;
        let mut results = Vec::new();
        for step in steps {
            let dropped = (step.mark() == Some(Mark::Dropped)).then(|| step.key().object.clone());
            match self.step(step)? {
                Ok(done) => results.extend(dropped.map(|object| StepDone { object, done })),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        Ok(Ok(TxnDone { results, ..self.summary(before) }))
    }

    /// Returns the result of the steps since revision `before`, without their own results.
    fn summary(&self, before: u64) -> TxnDone {
        let (revision, time) = (self.counters.revision, self.counters.commit_time);
        let time = if revision > before { time } else { time.max(self.counters.log_time) };
        TxnDone { then: true, revision, time, results: Vec::new() }
    }

    fn check(&mut self, check: &Check) -> Result<bool> {
        let head = self.overlay.head(&check.key.object)?;
        let is_there = match check.key.entry {
            None => head.is_some(),
            Some(_) => self.has_value(&check.key)?,
        };
        Ok(match &check.kind {
            CheckKind::Revision(wanted) => match self.claimed_by(&check.key.object, *wanted)? {
                Some(claim) => !claim.is_replaced,
                None => head.map_or(0, |head| head.revision) == *wanted,
            },
            CheckKind::Created(wanted) => head.map_or(0, |head| head.created_revision) == *wanted,
            CheckKind::Absent => !is_there,
            CheckKind::Present => is_there,
            CheckKind::Value(payload) => {
                let stored = self.overlay.value(&check.key)?;
                stored.is_some_and(|stored| stored.value.payload == payload)
            }
        })
    }
}
