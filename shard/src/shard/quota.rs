//! Quotas: what a collection takes in all. Each partition has its equal share, so that none asks the others.
//!
//! A command is held against what was applied before it came: what is under way together may go beyond a share.

use std::collections::BTreeSet;
use std::sync::Mutex;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::object::{ObjectId, ObjectKey, Value};
use crate::protocol::{Code, Refusal};
use crate::state::{Held, ObjectView, Operation, Step};

/// The quotas of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quota {
    /// Objects.
    pub objects: Option<u64>,
    /// Bytes of keys and values.
    pub bytes: Option<u64>,
    /// Values written in a second.
    pub writes_per_second: Option<u64>,
}

/// What of a quota of writes is left: it fills up within a second.
#[derive(Debug)]
pub(super) struct WriteRate<I>(Mutex<Option<(f64, I)>>);

impl<I> Default for WriteRate<I> {
    fn default() -> Self {
        WriteRate(Mutex::default())
    }
}

impl<I: Instant> WriteRate<I> {
    /// Takes so many writes, of which the last ones may be owed: else no large transaction would ever fit.
    fn take(&self, writes: u64, per_second: u64, now: I) -> bool {
        let mut left = self.0.lock().unpoisoned();
        let full = per_second as f64;
        let free = left.map_or(full, |(free, then)| (free + (now - then).as_secs_f64() * full).min(full));
        let fits = free >= 1.0;
        *left = Some((if fits { free - writes as f64 } else { free }, now));
        fits
    }
}

impl Quota {
    /// Refuses an operation that adds more to one of so many partitions than is left of its share.
    pub(super) fn check<I: Instant>(
        &self,
        partitions: u32,
        operation: &Operation,
        rate: &WriteRate<I>,
        view: impl FnOnce() -> ObjectView,
    ) -> Result<(), Refusal> {
        if *self == Quota::default() || !operation.may_add() {
            return Ok(());
        }
        let partitions = u64::from(partitions.max(1));
        let refuse = |code, name: &str, limit: u64, what: &str| {
            let share = limit.div_ceil(partitions);
            let message = format!("limits.{name} of the collection is {limit}: {what}, its share is {share}");
            Err(Refusal::new(code, message).with("limit", share))
        };
        if (self.objects.is_some() || self.bytes.is_some())
            && let Some((name, limit, held)) = self.exceeded(partitions, operation, &view())?
        {
            return refuse(Code::Quota, name, limit, &format!("this partition has {held}"));
        }
        // Last: this check uses up what it allows.
        if let Some(limit) = self.writes_per_second {
            let writes = puts(operation).map(|puts| puts.len()).max().unwrap_or(0) as u64;
            if !rate.take(writes, limit.div_ceil(partitions), I::now()) {
                // There is room again in a moment.
                return refuse(Code::Busy, "writes_per_second", limit, "this partition took as many");
            }
        }
        Ok(())
    }

    /// Which limit an operation goes beyond: its name, the limit, and what the partition has of it.
    fn exceeded(
        &self,
        partitions: u64,
        operation: &Operation,
        view: &ObjectView,
    ) -> crate::Result<Option<(&'static str, u64, u64)>> {
        let Some(held) = view.held() else { return Ok(None) };
        let exceeded = |added: Held| {
            let each = [
                ("objects", self.objects, held.objects, added.objects),
                ("bytes", self.bytes, held.bytes, added.bytes),
            ];
            each.into_iter().find_map(|(name, limit, held, added)| {
                let limit = limit.filter(|limit| added > 0 && held + added > limit.div_ceil(partitions))?;
                Some((name, limit, held))
            })
        };
        // What is there already is read only where it matters.
        match exceeded(added(None, operation)?) {
            Some(_) => Ok(exceeded(added(Some(view), operation)?)),
            None => Ok(None),
        }
    }
}

/// The values that an operation sets: one list for each branch that it may take.
fn puts(operation: &Operation) -> impl Iterator<Item = Vec<(&ObjectKey, Option<&Value>)>> {
    fn of_step(step: &Step) -> Option<(&ObjectKey, Option<&Value>)> {
        match step {
            Step::Put { key, value, .. } => Some((key, Some(value))),
            Step::Increment { key, .. } => Some((key, None)),
            Step::Delete { .. } => None,
        }
    }
    let branches = match operation {
        Operation::Put { key, value, .. } => vec![vec![(key, Some(value))]],
        Operation::Increment { key, .. } | Operation::Touch { key, .. } => vec![vec![(key, None)]],
        Operation::Txn { then, otherwise, .. } => {
            [then, otherwise].map(|steps| steps.iter().filter_map(of_step).collect()).into()
        }
        Operation::Delete { .. } | Operation::Upkeep(_) => Vec::new(),
    };
    branches.into_iter()
}

/// What an operation adds at most; without a view as if nothing were there.
fn added(view: Option<&ObjectView>, operation: &Operation) -> crate::Result<Held> {
    let mut most = Held::default();
    if matches!(operation, Operation::Touch { .. }) {
        return Ok(most);
    }
    for puts in puts(operation) {
        let (mut objects, mut bytes): (BTreeSet<&ObjectId>, i64) = (BTreeSet::new(), 0);
        for (key, value) in puts {
            let (head, before) = match view {
                Some(view) => (view.head(&key.object)?, view.get(key)?),
                None => (None, None),
            };
            if head.is_none() {
                objects.insert(&key.object);
            }
            if let Some(value) = value {
                bytes += value.size() as i64 - before.map_or(0, |before| before.value.size() as i64);
            }
        }
        most.objects = most.objects.max(objects.len() as u64);
        most.bytes = most.bytes.max(bytes.try_into().unwrap_or(0));
    }
    Ok(most)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use odgm_storage::data::memory::MemoryData;
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::runtime::TokioRuntime;
    use crate::state::{Condition, ObjectTable};

    #[test]
    fn a_write_that_has_no_room_uses_up_none_of_the_writes_in_a_second() {
        let table = ObjectTable::open(Arc::new(MemoryData::new(u64::MAX))).unwrap();
        let quota = Quota { bytes: Some(100), writes_per_second: Some(1), ..Quota::default() };
        let rate = WriteRate::<<TokioRuntime as AsyncRuntime>::Instant>::default();
        let put = |bytes: usize| {
            let value = Value { payload: vec![0; bytes].into(), ..Value::default() };
            let key = "robots/7".parse().unwrap();
            let put = Operation::Put { key, value, ttl_ms: None, condition: Condition::default() };
            quota.check(1, &put, &rate, || table.views().view()).map_err(|refused| refused.code)
        };
        assert_eq!([put(1000), put(1000), put(1)], [Err(Code::Quota), Err(Code::Quota), Ok(())]);
    }
}
