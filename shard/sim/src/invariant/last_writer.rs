//! Once divergent replicas have converged, each object is as its last writer left it: no acknowledged write
//! is lost to an earlier write, every value was written by a client, and no object disappears without a
//! delete.

use std::collections::{BTreeMap, BTreeSet};

use odgm_checker::history::{Action, Answer};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

/// The known state of an object.
#[derive(Debug, Default)]
struct Object {
    /// All values that any client tried to put.
    values: BTreeSet<String>,
    /// Whether any client tried to delete the object.
    deleted: bool,
    /// The latest stamp of an acknowledged write. The write may have taken effect again later on another
    /// replica.
    acknowledged: Option<u64>,
    /// The result of the last read: the value with its stamp, or `None` if absent.
    read: Option<Option<(String, u64)>>,
}

#[derive(Debug, Default)]
pub(super) struct LastWriter {
    objects: BTreeMap<(u64, String), Object>,
}

impl Invariant for LastWriter {
    fn name(&self) -> &'static str {
        "last writer"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, The other kinds"
    }

    fn see(&mut self, _: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Stamped { operation, time } = seen else { return Ok(()) };
        let object = self.objects.entry((at.group, operation.object.clone())).or_default();
        match (&operation.action, &operation.answer) {
            (Action::Read, Answer::Value { value, .. }) => object.read = Some(Some((value.clone(), *time))),
            (Action::Read, Answer::Absent) => object.read = Some(None),
            (Action::Read, _) => object.read = None,
            (Action::Put { value, .. }, _) => {
                object.values.insert(value.clone());
            }
            (Action::Delete { .. }, _) => object.deleted = true,
            (Action::Increment { .. }, _) => {}
        }
        if operation.action != Action::Read && matches!(operation.answer, Answer::Done { .. }) {
            object.acknowledged = object.acknowledged.max(Some(*time));
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for ((group, name), object) in &self.objects {
            facts.coverage.check_if(object.read.is_some());
            let wrong = match &object.read {
                Some(Some((value, _))) if !object.values.contains(value) => "value was never written",
                Some(Some((_, time))) if object.acknowledged > Some(*time) => {
                    "a later write was acknowledged"
                }
                Some(None) if object.acknowledged.is_some() && !object.deleted => {
                    "object is missing but was never deleted"
                }
                _ => continue,
            };
            return Err(format!("{name} of group {group}: {wrong}: {object:?}"));
        }
        Ok(())
    }
}
