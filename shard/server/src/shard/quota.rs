//! Quotas limit a collection as a whole. Each partition gets an equal share, so that partitions need not
//! coordinate.
//!
//! The state machine enforces the [share](super::share) of objects and bytes. The check in this module sees
//! only what was applied before a command arrived, so it is the sole check only while some node runs a
//! version without that enforcement.

use std::collections::BTreeSet;
use std::sync::Mutex;

use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::state::usage::key_bytes;
use crate::state::{ClaimEntry, Condition, Exceeded, ObjectView, Operation, Resource, Share, Step, Usage};

/// A put of at least this size is always checked before it is proposed.
const LARGE_VALUE_BYTES: usize = 64 << 10;
/// Maximum size of an integer as text, including the encoding that an increment sets.
const COUNTER_BYTES: u64 = 30;

/// The quotas of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quota {
    /// Maximum number of objects.
    pub objects: Option<u64>,
    /// Maximum bytes of keys and values.
    pub bytes: Option<u64>,
    /// Maximum number of values written per second.
    pub writes_per_second: Option<u64>,
}

/// A token bucket for the write rate quota. It refills within one second.
#[derive(Debug)]
pub(super) struct WriteRate<I>(Mutex<Option<(f64, I)>>);

impl<I> Default for WriteRate<I> {
    fn default() -> Self {
        WriteRate(Mutex::default())
    }
}

impl<I: Instant> WriteRate<I> {
    /// Takes `writes` tokens. The balance may go negative, or a large transaction would never fit.
    fn take(&self, writes: u64, per_second: u64, now: I) -> bool {
        let mut left = self.0.lock().unpoisoned();
        let full = per_second as f64;
        let free = left.map_or(full, |(free, then)| (free + (now - then).as_secs_f64() * full).min(full));
        let fits = free >= 1.0;
        *left = Some((if fits { free - writes as f64 } else { free }, now));
        fits
    }

    /// Refunds the writes of a command that the state machine rejected because of a quota.
    pub(super) fn give_back(&self, writes: u64) {
        if let Some((free, _)) = &mut *self.0.lock().unpoisoned() {
            *free += writes as f64;
        }
    }
}

impl Quota {
    /// Returns the share of one partition out of `partitions`.
    pub(super) fn share(&self, partitions: u32) -> Share {
        let share = |limit| share_of(limit, partitions);
        Share { objects: self.objects.map(share), bytes: self.bytes.map(share) }
    }

    /// Rejects an operation that may exceed the remaining share of its partition.
    pub(super) fn check_share(
        &self,
        partitions: u32,
        operation: &Operation,
        view: impl FnOnce() -> ObjectView,
    ) -> Result<(), Refusal> {
        let share = self.share(partitions);
        if share == Share::default() || !operation.may_add() {
            return Ok(());
        }
        let view = view();
        let used = view.usage()?;
        // Read the existing values only if they can affect the result.
        if share.exceeded(used, usage_after(used, None, operation)?).is_none() {
            return Ok(());
        }
        let exceeded = share.exceeded(used, usage_after(used, Some(&view), operation)?);
        exceeded.map_or(Ok(()), |exceeded| Err(self.refusal(exceeded)))
    }

    /// Rejects an operation that exceeds the write rate. Call it last, because it consumes tokens on success.
    pub(super) fn check_rate<I: Instant>(
        &self,
        partitions: u32,
        operation: &Operation,
        rate: &WriteRate<I>,
    ) -> Result<(), Refusal> {
        let is_limited = operation.may_add() && !is_renewal(operation);
        let Some(limit) = self.writes_per_second.filter(|_| is_limited) else { return Ok(()) };
        let share = share_of(limit, partitions);
        if rate.take(writes(operation), share, I::now()) {
            return Ok(());
        }
        Err(refusal(
            Code::Busy,
            "writes_per_second",
            limit,
            "this partition has reached its write rate",
            share,
        ))
    }

    /// Consumes the tokens for writes that have happened, but at most those of a second.
    pub(super) fn spend_rate<I: Instant>(&self, partitions: u32, writes: u64, rate: &WriteRate<I>) {
        if let Some(share) = self.writes_per_second.map(|limit| share_of(limit, partitions)) {
            rate.take(writes.min(share), share, I::now());
        }
    }

    /// Returns the refusal for a command that exceeds a share.
    pub(super) fn refusal(&self, exceeded: Exceeded) -> Refusal {
        let Exceeded { resource, share, used } = exceeded;
        let (name, limit) = match resource {
            Resource::Objects => ("objects", self.objects),
            Resource::Bytes => ("bytes", self.bytes),
        };
        match limit {
            Some(limit) => refusal(Code::Quota, name, limit, &format!("this partition has {used}"), share),
            // The quota was just removed.
            None => crate::state::Refusal::Quota(exceeded).into(),
        }
    }
}

/// Returns whether an operation is worth checking before it is proposed, although the state machine checks it
/// again.
pub(super) fn is_large_put(operation: &Operation) -> bool {
    matches!(operation, Operation::Put { value, .. } if value.size() >= LARGE_VALUE_BYTES)
}

/// Returns whether an operation renews a lock or a claim. Other writers must not be able to take either from its holder
/// by using up the write rate.
pub(super) fn is_renewal(operation: &Operation) -> bool {
    let Operation::Conditional { step: Step::Touch { key, .. }, condition } = operation else { return false };
    matches!(condition, Condition::Created(_)) || ClaimEntry::of(key) == Some(ClaimEntry::Held)
}

/// Returns the maximum number of values that an operation writes.
pub(super) fn writes(operation: &Operation) -> u64 {
    match operation {
        Operation::Lock(_) | Operation::Claim { .. } => 1,
        _ => puts(operation).map(|puts| puts.len()).max().unwrap_or(0) as u64,
    }
}

fn share_of(limit: u64, partitions: u32) -> u64 {
    limit.div_ceil(u64::from(partitions.max(1)))
}

fn refusal(code: Code, name: &str, limit: u64, what: &str, share: u64) -> Refusal {
    let message = format!("limits.{name} of the collection is {limit}: {what}, its share is {share}");
    Refusal::new(code, message).with("limit", share)
}

/// Returns the values that an operation sets, as one list per possible branch.
fn puts(operation: &Operation) -> impl Iterator<Item = Vec<(&ObjectKey, Option<&Value>)>> {
    fn of_step(step: &Step) -> Option<(&ObjectKey, Option<&Value>)> {
        match step {
            Step::Put { key, value, .. } => Some((key, Some(value))),
            Step::Increment { key, .. } | Step::Touch { key, .. } | Step::Merge { key, .. } => {
                Some((key, None))
            }
            Step::Delete { .. } => None,
        }
    }
    let branches = match operation {
        Operation::Put { key, value, .. } => vec![vec![(key, Some(value))]],
        Operation::Increment { key, .. } | Operation::Touch { key, .. } => vec![vec![(key, None)]],
        Operation::Txn { then, otherwise, .. } => {
            [then, otherwise].map(|steps| steps.iter().filter_map(of_step).collect()).into()
        }
        Operation::Load(steps)
        | Operation::Capture(steps)
        | Operation::CaptureWildcard(steps)
        | Operation::Mirror { steps, .. } => {
            vec![steps.iter().filter_map(of_step).collect()]
        }
        Operation::Conditional { step, .. } => vec![of_step(step).into_iter().collect()],
        Operation::Delete { .. }
        | Operation::Upkeep(_)
        | Operation::Lock(_)
        | Operation::Fail { .. }
        | Operation::Peek
        | Operation::Claim { .. } => Vec::new(),
    };
    branches.into_iter()
}

/// Returns the maximum usage of a partition after an operation. Without a view, assumes that none of the
/// operation's keys exist.
fn usage_after(used: Usage, view: Option<&ObjectView>, operation: &Operation) -> crate::Result<Usage> {
    let mut most = used;
    if matches!(operation, Operation::Touch { .. }) {
        return Ok(most);
    }
    for puts in puts(operation) {
        let (mut objects, mut added, mut freed) = (BTreeSet::<&ObjectId>::new(), 0, 0);
        for (key, value) in puts {
            let (head, before) = match view {
                Some(view) => (view.head(&key.object)?, view.get(key)?),
                None => (None, None),
            };
            if head.is_none() {
                objects.insert(&key.object);
            }
            let before = before.map(|before| before.value.size() as u64);
            // An increment of an existing counter adds a few digits at most.
            let after = value.map(|value| value.size() as u64).or(before).unwrap_or(COUNTER_BYTES);
            added += key_bytes(key, after);
            freed += before.map_or(0, |before| key_bytes(key, before));
        }
        most.objects = most.objects.max(used.objects + objects.len() as u64);
        most.bytes = most.bytes.max((used.bytes + added).saturating_sub(freed));
    }
    Ok(most)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use odgm_storage::data::memory::MemoryData;
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::runtime::CoreRuntime;
    use crate::state::{Condition, ObjectTable};

    #[test]
    fn the_writes_of_another_replica_count_toward_the_rate_limit() {
        let quota = Quota { writes_per_second: Some(20), ..Quota::default() };
        let left_after = |writes| {
            let rate = WriteRate::<<CoreRuntime as AsyncRuntime>::Instant>::default();
            quota.spend_rate(2, writes, &rate);
            rate.0.lock().unpoisoned().map(|(free, _)| free as i64)
        };
        assert_eq!([4, 1000].map(left_after), [Some(6), Some(0)]);
    }

    #[test]
    fn write_rejected_for_capacity_does_not_count_toward_the_rate_limit() {
        let table = ObjectTable::open(Arc::new(MemoryData::new(u64::MAX))).unwrap();
        let quota = Quota { bytes: Some(100), writes_per_second: Some(1), ..Quota::default() };
        let rate = WriteRate::<<CoreRuntime as AsyncRuntime>::Instant>::default();
        let put = |bytes: usize| {
            let value = Value { payload: vec![0; bytes].into(), ..Value::default() };
            let key = "robots/7".parse().unwrap();
            let put = Operation::Put { key, value, ttl_ms: None, condition: Condition::default() };
            let checked = quota.check_share(1, &put, || table.views().view());
            checked.and_then(|()| quota.check_rate(1, &put, &rate)).map_err(|refused| refused.code)
        };
        assert_eq!([put(1000), put(1000), put(1)], [Err(Code::Quota), Err(Code::Quota), Ok(())]);
    }
}
