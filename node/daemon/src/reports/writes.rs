//! The captured samples and the refused writes of the last minutes, and the problems that they amount to.
//!
//! These problems concern applications. They are never outages, and readiness does not depend on them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::shard::write_counts::WriteResult;
use odgm_shard_server::shard::{UnorderedKeys, Withdrawal};
use serde::{Deserialize, Serialize};

use super::report::{Problem, WriteTotals};

/// The number of intervals in a minute.
const MINUTE: usize = 30;
/// The number of intervals over which a rate is averaged.
pub(crate) const RATE_INTERVALS: usize = 5;
/// Maximum number of problems that one node lists.
const MAX_PROBLEMS: usize = 12;

/// The counts of the last minute.
#[derive(Debug, Default)]
pub(crate) struct RecentWrites {
    /// Newest first.
    intervals: VecDeque<BTreeMap<(CollectionName, WriteResult), u64>>,
    pub(crate) summary: Arc<BTreeMap<CollectionName, Writes>>,
}

/// The recent writes to one collection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Writes {
    /// The samples that were stored in the last [`RATE_INTERVALS`].
    pub(crate) captured: u64,
    /// The losses of the last minute, by reason.
    pub(crate) dropped: BTreeMap<String, u64>,
    pub(crate) refused: BTreeMap<String, u64>,
}

impl RecentWrites {
    /// Adds an interval, and returns its totals.
    pub(crate) fn push(&mut self, counts: BTreeMap<(CollectionName, WriteResult), u64>) -> WriteTotals {
        self.intervals.truncate(MINUTE - 1);
        self.intervals.push_front(counts);
        let (mut summary, mut totals) = (BTreeMap::<_, Writes>::new(), WriteTotals::default());
        for (age, counts) in self.intervals.iter().enumerate() {
            for ((collection, result), count) in counts {
                let writes = summary.entry(collection.clone()).or_default();
                let (sum, total) = match *result {
                    WriteResult::Captured if age >= RATE_INTERVALS => continue,
                    WriteResult::Captured => (&mut writes.captured, &mut totals.captured),
                    WriteResult::Dropped(reason) => {
                        (writes.dropped.entry(reason.into()).or_default(), &mut totals.dropped)
                    }
                    WriteResult::Refused(reason) => {
                        (writes.refused.entry(reason.into()).or_default(), &mut totals.refused)
                    }
                };
                *sum += count;
                *total += if age == 0 { *count } else { 0 };
            }
        }
        self.summary = Arc::new(summary);
        totals
    }
}

impl Writes {
    /// Adds the writes on another node.
    pub(crate) fn add(&mut self, other: Writes) {
        self.captured = self.captured.saturating_add(other.captured);
        for (sums, counts) in [(&mut self.dropped, other.dropped), (&mut self.refused, other.refused)] {
            for (reason, count) in counts {
                let sum = sums.entry(reason).or_default();
                *sum = sum.saturating_add(count);
            }
        }
    }
}

/// The messages name no node and no count, so that those of several nodes are equal, and are listed once.
pub(crate) fn problems<'a>(
    collections: impl Iterator<Item = (&'a CollectionName, &'a Writes)>,
) -> Vec<Problem> {
    let all = collections.flat_map(|(name, writes)| {
        // A standby gets its samples from the mirror.
        let dropped = writes.dropped.keys().filter(|reason| *reason != "standby");
        let refused = writes.refused.keys().map(|reason| ("refused writes", reason));
        refused.chain(dropped.map(|reason| ("dropped captured samples", reason))).map(
            move |(what, reason)| {
                let (cause, remedy) = explain(reason);
                Problem::warning(format!("collection {name} {what} in the last minute: {cause}"), remedy)
            },
        )
    });
    bounded(
        all,
        "further writes were refused or dropped",
        "The Applications view of the console lists all of them.",
    )
}

/// Returns the first problems, and one that stands for the rest.
fn bounded(mut all: impl Iterator<Item = Problem>, rest: &str, remedy: &str) -> Vec<Problem> {
    let mut problems: Vec<_> = all.by_ref().take(MAX_PROBLEMS).collect();
    problems.extend(all.next().map(|_| Problem::warning(rest.into(), remedy)));
    problems
}

/// Returns the problems of keys that have no current value. Each lasts until its keys are written or deleted.
pub(crate) fn withdrawals(all: &[Withdrawal]) -> Vec<Problem> {
    let problems = all.iter().map(|Withdrawal { collection, key, reason, keys, .. }| {
        let (cause, remedy) = explain(reason);
        let more = more(*keys);
        let message = format!(
            "collection {collection} has no current value for {key:?}{more}, because newer samples were dropped: {cause}"
        );
        Problem::warning(message, remedy)
    });
    bounded(
        problems,
        "further collections have keys without a current value",
        "Correct the listed ones to see them.",
    )
}

/// Returns the problems of keys whose value was decided by a guess.
pub(crate) fn unordered(all: &[UnorderedKeys]) -> Vec<Problem> {
    let problems = all.iter().map(|UnorderedKeys { collection, key, keys, .. }| {
        let more = more(*keys);
        Problem::warning(
            format!("collection {collection} may have an outdated value: the order of a captured sample of {key:?}{more} is unknown"),
            "Check the unordered_keys of `odgm status -o json`, and write the wrong ones again. Otherwise this warning ends after ten minutes with all nodes up.",
        )
    });
    bounded(
        problems,
        "further collections may have outdated values",
        "Check the unordered_keys of `odgm status -o json`.",
    )
}

fn more(keys: usize) -> String {
    if keys > 1 { format!(" and {} more", keys - 1) } else { String::new() }
}

fn explain(reason: &str) -> (&str, &'static str) {
    match reason {
        "quota" => ("a quota is reached", "Delete data, or raise the limits with `odgm collection update`."),
        "write_rate" => (
            "limits.writes_per_second is reached",
            "Write less often, or raise the limit with `odgm collection update`.",
        ),
        "standby" => (
            "it is a standby",
            "Write to the source of its mirror, or fail over with `odgm collection promote`.",
        ),
        "disk_full" => ("a disk is nearly full", "Enlarge the volume, or delete data."),
        "overload" => (
            "they arrive faster than they are committed, or while a node resumes from a pause",
            "Publish less often. For short bursts, raise limits.inflight_bytes.",
        ),
        "invalid" => ("plain puts or deletes are invalid", "Send one with `odgm put` to see the error."),
        "key_too_long" => ("their keys are too long", "Split the keys with object_chunks in the capture."),
        "invalid_value" => (
            "their values are too large or invalid",
            "Check limits.value_bytes, and that no captured key is a lock.",
        ),
        "lost" => (
            "the network dropped them, and their publishers no longer have them",
            "Keep the publishers running, with a deeper history, or use a faster link.",
        ),
        "invalid_time" => ("their timestamps are out of range", "Check the clocks of the publishers."),
        "unavailable" => (
            "a partition was unavailable",
            "Publish the values again. Use commands for writes that must not be lost.",
        ),
        other => (other, "Read the logs of the nodes."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(recent: &mut RecentWrites, collections: usize, result: WriteResult) -> usize {
        let count = |number| ((CollectionName::parse(&format!("c{number}")).unwrap(), result), 1);
        recent.push((0..collections).map(count).collect());
        problems(recent.summary.iter()).len()
    }

    #[test]
    fn a_problem_ends_a_minute_after_the_last_loss() {
        let mut recent = RecentWrites::default();
        assert_eq!(push(&mut recent, 1, WriteResult::Refused("quota")), 1);
        let later = (0..100).map(|_| push(&mut recent, 1, WriteResult::Captured));
        assert_eq!(later.take_while(|problems| *problems == 1).count(), MINUTE - 1);
    }

    #[test]
    fn problems_are_bounded_and_omit_the_samples_of_a_standby() {
        let mut recent = RecentWrites::default();
        assert_eq!(push(&mut recent, 1, WriteResult::Dropped("standby")), 0);
        assert_eq!(push(&mut recent, 1000, WriteResult::Dropped("quota")), MAX_PROBLEMS + 1);
    }
}
