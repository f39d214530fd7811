//! Decides which commands of a log can be repeated on a state that has lost rows or entries.
//!
//! A plain put or delete has the same effect on any state. Another command may have had a different outcome when it
//! first ran, if it reads a lost key or compares revisions that are no longer exact. The keys that such a command writes
//! are deleted and reported, because their values would be guesses.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{DataView, Keyspace};
use odgm_storage::salvage::Hole;

use super::{Batch, CheckKind, Command, Condition, Operation, Step, Upkeep, layout};
use crate::Result;

/// What is not known about a state.
pub struct Doubts {
    /// The state before the first command.
    base: Box<dyn DataView>,
    /// The ranges of `base` in which an absent key may be a lost one.
    holes: Vec<Hole>,
    /// Whether `base` may already contain the effect of any command.
    lacks_position: bool,
    has_exact_revisions: bool,
    /// The keys that a plain put or delete has settled.
    settled: BTreeSet<ObjectKey>,
    /// The keys that were deleted instead of written.
    lost: BTreeSet<ObjectKey>,
}

impl std::fmt::Debug for Doubts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Doubts").finish_non_exhaustive()
    }
}

impl Doubts {
    pub fn new(base: Box<dyn DataView>, holes: &[Hole], lacks_position: bool) -> Self {
        let holes = holes.iter().filter(|hole| hole.keyspace == Keyspace::Data).cloned().collect();
        let (settled, lost) = (BTreeSet::new(), BTreeSet::new());
        Doubts { base, holes, lacks_position, has_exact_revisions: !lacks_position, settled, lost }
    }

    /// Returns the holes of the keys that were deleted instead of written.
    pub fn into_holes(self) -> impl Iterator<Item = Hole> {
        self.lost.into_iter().map(|key| Hole::of_key(Keyspace::Data, layout::value_key(&key)))
    }

    /// Notes that entries are missing.
    pub fn skip(&mut self) {
        self.has_exact_revisions = false;
    }

    /// Returns the commands to apply in place of a batch whose bytes are damaged.
    pub fn give_up(&mut self, batch: &Batch) -> Vec<Command> {
        batch.commands.iter().flat_map(|command| self.lose(&command.operation)).collect()
    }

    /// Returns the commands to apply in place of intact ones.
    pub fn review(&mut self, commands: Vec<Command>) -> Result<Vec<Command>> {
        if self.holes.is_empty() && self.has_exact_revisions {
            return Ok(commands);
        }
        let mut reviewed = Vec::with_capacity(commands.len());
        for command in commands {
            let operation = &command.operation;
            let keys = match operation {
                Operation::Upkeep(Upkeep::Expire(due)) => due.iter().map(|due| due.key.clone()).collect(),
                _ => operation.keys(),
            };
            let reads_lost_key = keys
                .iter()
                .try_fold(false, |any, key| Ok::<_, crate::Error>(any || self.is_unknown(key)?))?;
            if is_plain(operation) {
                // The delete of a key that is absent takes no revision.
                self.has_exact_revisions &= !reads_lost_key || matches!(operation, Operation::Put { .. });
                for key in written(operation) {
                    self.lost.remove(&key);
                    self.settled.insert(key);
                }
            } else if reads_lost_key || (!self.has_exact_revisions && compares_revisions(operation)) {
                reviewed.extend(self.lose(operation));
                continue;
            }
            reviewed.push(command);
        }
        Ok(reviewed)
    }

    fn is_unknown(&self, key: &ObjectKey) -> Result<bool> {
        if self.lost.contains(key) || self.settled.contains(key) {
            return Ok(self.lost.contains(key));
        }
        let rows = [layout::head_key(&key.object), layout::value_key(key)];
        let is_in_hole =
            self.holes.iter().any(|hole| rows.iter().any(|row| hole.covers(Keyspace::Data, row)));
        Ok(self.lacks_position || (is_in_hole && layout::read_value(&*self.base, key)?.is_none()))
    }

    fn lose(&mut self, operation: &Operation) -> Vec<Command> {
        self.has_exact_revisions = false;
        let keys = written(operation);
        self.lost.extend(keys.iter().cloned());
        let delete = |key| Command { rid: None, operation: Operation::Delete { key, if_revision: None } };
        keys.into_iter().map(delete).collect()
    }
}

/// Returns the keys that a client's command may write.
fn written(operation: &Operation) -> Vec<ObjectKey> {
    match operation {
        Operation::Txn { .. } => operation.steps().map(|step| step.key().clone()).collect(),
        _ => operation.keys(),
    }
}

/// Returns whether the keys that an operation writes end with the same values on any state.
fn is_plain(operation: &Operation) -> bool {
    let has_plain_steps =
        || operation.steps().all(|step| matches!(step, Step::Put { .. } | Step::Delete { .. }));
    match operation {
        Operation::Put { condition, .. } => *condition == Condition::None,
        Operation::Delete { if_revision, .. } => if_revision.is_none(),
        Operation::Txn { checks, otherwise, .. } => {
            checks.is_empty() && otherwise.is_empty() && has_plain_steps()
        }
        Operation::Load(_)
        | Operation::Capture(_)
        | Operation::CaptureWildcard(_)
        | Operation::Mirror { .. } => has_plain_steps(),
        Operation::Upkeep(_) | Operation::Peek => true,
        Operation::Increment { .. }
        | Operation::Touch { .. }
        | Operation::Conditional { .. }
        | Operation::Lock(_)
        | Operation::Claim { .. }
        | Operation::Fail { .. } => false,
    }
}

fn compares_revisions(operation: &Operation) -> bool {
    match operation {
        Operation::Put { condition, .. } | Operation::Conditional { condition, .. } => {
            matches!(condition, Condition::Revision(_) | Condition::Created(_))
        }
        Operation::Txn { checks, .. } => {
            checks.iter().any(|check| matches!(check.kind, CheckKind::Revision(_) | CheckKind::Created(_)))
        }
        Operation::Delete { if_revision, .. } => if_revision.is_some(),
        operation => matches!(operation, Operation::Fail { .. }),
    }
}
