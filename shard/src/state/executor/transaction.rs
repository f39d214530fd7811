//! Runs a transaction: its checks, then the steps of one branch.

use super::{Executor, Tried};
use crate::Result;
use crate::state::{Check, CheckKind, Step, StepDone, TxnDone};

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
        let before = self.counters.revision;
        let mut results = Vec::new();
        for step in if holds { then } else { otherwise } {
            match self.step(step)? {
                Ok(done) => results.push(done),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let changed = self.counters.revision > before;
        let time = self.counters.commit_time;
        let time = if changed { time } else { time.max(self.counters.log_time) };
        Ok(Ok(TxnDone { then: holds, revision: self.counters.revision, time, results }))
    }

    fn check(&mut self, check: &Check) -> Result<bool> {
        let head = self.overlay.head(&check.key.object)?;
        let is_there = match check.key.entry {
            None => head.is_some(),
            Some(_) => self.has_value(&check.key)?,
        };
        Ok(match &check.kind {
            CheckKind::Revision(wanted) => head.map_or(0, |head| head.revision) == *wanted,
            CheckKind::Absent => !is_there,
            CheckKind::Present => is_there,
            CheckKind::Value(payload) => {
                let stored = self.overlay.value(&check.key)?;
                stored.is_some_and(|stored| stored.value.payload == payload)
            }
        })
    }

    fn step(&mut self, step: Step) -> Tried<StepDone> {
        let (object, tried) = match step {
            Step::Put { key, value, ttl_ms } => (key.object.clone(), Ok(self.put(key, value, ttl_ms)?)),
            Step::Delete { key } => (key.object.clone(), Ok(self.delete(key)?)),
            Step::Increment { key, by } => (key.object.clone(), self.increment(key, by)?),
        };
        Ok(tried.map(|done| StepDone { object, done }))
    }
}
