//! The order in which a node frees disk space. Each round goes one stage further only if the earlier ones are not enough.
//! Counts rounds, and reads no clock.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::composite::DiskMeasurement;

use super::disk_budget::is_majority;
use super::disk_policy::{DiskPolicy, Reclaim};

/// More than the largest file.
const AMPLE_BYTES: u64 = 32 << 30;
/// The number of rounds of writes at the current rate for which space is freed in advance, and the most of the disk that
/// this may be. The first is for what costs users nothing.
const HARMLESS_LEAD: (u64, u64) = (30, 8);
const LEAD: (u64, u64) = (12, 24);
/// The rounds that the effect of a stage takes to show.
const SETTLING_ROUNDS: u32 = 4;
/// The rounds after which dead data that is still not removed no longer counts.
const STALLED_ROUNDS: u32 = 60;
/// The rounds without a shortage after which the history may grow again.
const CALM_ROUNDS: u32 = 120;
/// The rounds for which a refused write counts as needed. Its client may pause before it retries.
const REFUSAL_ROUNDS: u32 = 20;
/// What counts as missing at least while writes are refused. The log may lack a segment.
const MIN_MISSING_BYTES: u64 = 4 << 20;
/// The history that a partition always keeps, so that its watchers can continue.
pub const MIN_HISTORY_BYTES: u64 = 1 << 20;

/// What a round frees. Each stage includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Stage {
    /// There is enough space.
    #[default]
    Nothing,
    /// Older snapshots, and the files that only checkpoints keep.
    Snapshots,
    /// The applied entries of the logs.
    Log,
    /// Overwritten and deleted data.
    DeadBytes,
    /// The chunks of replaced versions and abandoned uploads, which become history.
    Chunks,
    /// The oldest history: see [`Shortfall::history_cuts`].
    History,
}

/// The inputs of a round, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Shortfall {
    /// The size of the disk.
    pub total: u64,
    /// Its free space.
    pub free: u64,
    /// The free space at which the node accepts all writes, including those that it has just refused.
    pub needed: u64,
    /// What was written during the last round.
    pub written: u64,
    /// The dead data that is being removed.
    pub pending: u64,
    /// The least stage that others ask for: merges, lagging replicas, or the disks of a majority.
    pub requested: Stage,
}

impl Shortfall {
    /// Describes a disk on which `refused` bytes did not fit, and `written` bytes did.
    pub fn of(disk: &DiskMeasurement, policy: &DiskPolicy, refused: u64, written: u64) -> Self {
        let free = disk.free().bytes;
        let lacks_bytes = policy.report.is_low && policy.reclaim == Reclaim::Everything;
        let least = if lacks_bytes { free.saturating_add(MIN_MISSING_BYTES) } else { 0 };
        let needed = disk.kept().bytes.saturating_add(refused).max(least);
        Shortfall { total: disk.total.bytes, free, needed, written, ..Shortfall::default() }
    }

    /// Returns the limits of the histories that are shortened now. `sizes` has the bytes of each history, and those that
    /// it alone keeps.
    pub fn history_cuts(
        &self,
        sizes: &[(GroupId, u64, u64)],
        limits: &BTreeMap<GroupId, u64>,
    ) -> Vec<(GroupId, u64)> {
        let helpful = || sizes.iter().filter(|(.., own)| *own > MIN_HISTORY_BYTES);
        let all = helpful().map(|(.., own)| own).sum();
        let (needed, wanted) = match self.missing() {
            // Other nodes do not report how much they lack.
            0 => (0, all / 4),
            missing => (self.needed.saturating_sub(self.free), missing),
        };
        // Writes are still refused after a cut. The space is then in the newest changes, which deleted the values.
        let wanted = if needed > 0 && !limits.is_empty() { wanted.max(all / 2) } else { wanted };
        let cut = |&(group, bytes, _): &(GroupId, u64, u64)| {
            let is_shrinking =
                limits.get(&group).is_some_and(|limit| bytes > limit + limit / 4 + MIN_HISTORY_BYTES);
            Some((group, history_limit(bytes, all, needed, wanted).filter(|_| !is_shrinking)?))
        };
        helpful().filter_map(cut).collect()
    }

    /// Returns the bytes that must be freed to keep accepting writes.
    pub fn missing(&self) -> u64 {
        self.wanted().saturating_sub(self.free)
    }

    /// Returns the free space at which nothing is [missing](Self::missing).
    pub fn wanted(&self) -> u64 {
        self.wanted_with(LEAD)
    }

    fn wanted_with(&self, (rounds, part): (u64, u64)) -> u64 {
        self.needed.saturating_add(self.written.saturating_mul(rounds).min(self.total / part))
    }
}

/// The progress of a node through the stages.
#[derive(Debug, Default)]
pub struct ReclaimOrder {
    /// The consecutive rounds with any need, with missing space, and in which dead data could not cover that.
    active: u32,
    short: u32,
    uncovered: u32,
    calm: u32,
    /// The space for the last refused write, and the rounds since.
    refused: (u64, u32),
}

impl ReclaimOrder {
    /// Takes the space for the writes that were refused in this round, and returns the space for recent ones.
    pub fn refused_bytes(&mut self, new: u64) -> u64 {
        self.refused = match (new, self.refused) {
            (0, (_, REFUSAL_ROUNDS..)) => (0, REFUSAL_ROUNDS),
            (0, (bytes, rounds)) => (bytes, rounds + 1),
            (bytes, _) => (bytes, 0),
        };
        self.refused.0
    }

    /// Counts a round, and returns its last stage.
    pub fn next(&mut self, shortfall: &Shortfall) -> Stage {
        let count = |rounds: u32, holds: bool| if holds { rounds.saturating_add(1) } else { 0 };
        let (missing, is_remote) = (shortfall.missing(), shortfall.requested == Stage::History);
        let harmless = if shortfall.wanted_with(HARMLESS_LEAD) > shortfall.free {
            Stage::DeadBytes
        } else {
            Stage::Nothing
        };
        let harmless = harmless.max(shortfall.requested.min(Stage::DeadBytes));
        self.active = count(self.active, harmless > Stage::Nothing);
        self.short = count(self.short, missing > 0 || is_remote);
        self.uncovered =
            count(self.uncovered, missing > shortfall.pending || is_remote || self.short > STALLED_ROUNDS);
        self.calm = count(self.calm, self.short == 0);
        match (self.active, self.uncovered) {
            (1, _) => Stage::Snapshots,
            (2, _) => harmless.min(Stage::Log),
            (_, ..SETTLING_ROUNDS) => harmless,
            (_, rounds) if rounds.is_multiple_of(2 * SETTLING_ROUNDS) => Stage::History,
            _ => Stage::Chunks,
        }
    }

    /// Returns whether the limits on the history end with this round.
    pub fn has_calmed(&self) -> bool {
        self.calm == CALM_ROUNDS
    }
}

/// Returns whether the `short` disks leave a Raft group without a majority. An absent node does not count, because it may
/// return with space.
pub fn needs_short_disks(voters: &[NodeId], short: &BTreeSet<NodeId>) -> bool {
    !is_majority(voters.iter().copied(), |voter| !short.contains(&voter))
}

/// Rounds the spare bytes of a disk up, so that its report seldom changes. Returns `None` if any file fits.
pub fn reported_spare_bytes(bytes: u64) -> Option<u64> {
    (bytes < AMPLE_BYTES).then(|| bytes.next_multiple_of((bytes.next_power_of_two() / 16).max(1 << 20)))
}

/// Returns the new limit of a history of `own` bytes, if it is lowered. All histories that can help, which alone keep `all`
/// bytes, lose the same share.
/// None is lost if even all of it is less than the `needed` bytes, without which writes are refused
/// anyway. `wanted` includes those, and the space for the next writes.
fn history_limit(own: u64, all: u64, needed: u64, wanted: u64) -> Option<u64> {
    // A little more, so that the next write does not start another shortage.
    let freed = wanted.saturating_add(all / 8).min(all);
    let limit = (u128::from(own) * u128::from(all - freed) / u128::from(all.max(1))) as u64;
    Some(limit.max(MIN_HISTORY_BYTES)).filter(|limit| needed <= all && *limit < own)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_history_goes_last_and_not_while_dead_data_is_enough() {
        let stages = |pending, rounds| {
            let (mut order, shortfall) =
                (ReclaimOrder::default(), Shortfall { needed: 10, pending, ..Shortfall::default() });
            let mut stages: Vec<_> = (0..rounds).map(|_| order.next(&shortfall)).collect();
            stages.dedup();
            assert_eq!(order.next(&Shortfall::default()), Stage::Nothing);
            stages
        };
        let all = [Stage::Snapshots, Stage::Log, Stage::DeadBytes, Stage::Chunks, Stage::History];
        assert_eq!(stages(0, 8), all);
        assert_eq!(stages(10, STALLED_ROUNDS), all[..3]);
        assert_eq!(stages(10, STALLED_ROUNDS + 8), all);
    }

    #[test]
    fn one_short_disk_of_three_is_not_needed() {
        let voters = [1, 2, 3].map(NodeId);
        assert_eq!(
            [1, 2].map(|count| needs_short_disks(&voters, &voters[..count].iter().copied().collect())),
            [false, true]
        );
    }

    #[test]
    fn the_history_shrinks_as_far_as_needed_and_never_in_vain() {
        let limit = |needed| history_limit(40 * MIB, 80 * MIB, needed * MIB, needed * MIB).map(|it| it / MIB);
        assert_eq!([10, 80, 81].map(limit), [Some(30), Some(1), None]);
    }
}
