//! The condition of a replica, and the rule that decides how it is repaired.

use std::fmt;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::cluster::{ReplicaRecord, Replication};

/// How far a replica can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Nothing is known to be wrong.
    Sound,
    /// A machine crash may have cost it the end of its log. It catches up before it votes.
    Incomplete,
    /// It comes from an earlier copy of the disk, or was discarded. It rejoins under a confirmed leader.
    Restored,
    /// Its group has abandoned its history. It is discarded.
    Forked,
    /// Its data differs from the majority's.
    Quarantined,
    /// Its data cannot be read, or it has stopped after a failure.
    Damaged,
    /// Its log cannot be read, or `odgm doctor --repair` has abandoned it.
    Lost,
}

impl Condition {
    /// Returns whether the replica stays in this condition until the node finds a sound one to rebuild it from.
    pub fn needs_source(self) -> bool {
        matches!(self, Condition::Quarantined | Condition::Damaged | Condition::Lost)
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A sound replica on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) record: ReplicaRecord,
    pub(super) serves: bool,
    pub(super) applied: Option<u64>,
    pub(super) voters: Vec<(ReplicaId, NodeId)>,
    /// The size of its data, if a leader can send that without writing a file.
    #[serde(default)]
    pub(super) streamed_bytes: u64,
    /// Whether its disk has no space for such a file.
    #[serde(default)]
    pub(super) lacks_space: bool,
}

/// The next step of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    /// Change nothing, for this reason.
    Wait(&'static str),
    /// Replace the data with a snapshot of this replica. The log and the vote stay, so this needs no majority.
    Refill(ReplicaRecord),
    /// Remove the replica, which this one makes dispensable. It starts again as [`Condition::Restored`].
    Discard(ReplicaRecord),
}

/// Decides on a replica that [needs a source](Condition::needs_source). Each attempt tries another source.
pub(super) fn next(kind: Replication, condition: Condition, sources: &[Source], attempt: u32) -> Repair {
    let mut sources: Vec<&Source> = sources.iter().collect();
    sources.retain(|source| source.voters.contains(&(source.record.replica, source.record.node)));
    sources.sort_by_key(|source| std::cmp::Reverse((source.serves, source.applied)));
    let Some(source) = sources.iter().cycle().nth(attempt as usize) else {
        return Repair::Wait("no healthy replica of the shard is reachable");
    };
    let best = sources[0];
    let votes = |source: &&&Source| best.voters.iter().any(|(voter, _)| *voter == source.record.replica);
    let has_majority = 2 * sources.iter().filter(votes).count() > best.voters.len();
    let wait = Repair::Wait("the shard has no majority without this replica");
    match (kind, condition) {
        (Replication::Raft, Condition::Lost) if !(has_majority && best.serves) => wait,
        (Replication::Raft, Condition::Lost) => Repair::Discard(source.record),
        // It harms no client, and its vote keeps the shard available.
        (Replication::Raft, Condition::Quarantined) if !has_majority => wait,
        (Replication::Raft, _) => Repair::Refill(source.record),
        (Replication::Mst | Replication::Eventual, _) => Repair::Discard(source.record),
        (Replication::None, _) => Repair::Wait("the shard has no other replica"),
    }
}

/// Returns the leader from which a Raft replica is rebuilt in place, if a refill from `source` does not fit on both
/// disks and a majority is sound without the replica. `free_bytes` is this node's budget for snapshots. Without any, the
/// new copy would not fit either.
pub(super) fn instead_of_refill(
    source: ReplicaRecord,
    sources: &[Source],
    free_bytes: u64,
) -> Option<ReplicaRecord> {
    let Repair::Discard(leader) = next(Replication::Raft, Condition::Lost, sources, 0) else { return None };
    let source = sources.iter().find(|other| other.record == source)?;
    (free_bytes > 0 && (source.lacks_space || source.streamed_bytes > free_bytes)).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::Condition::{Damaged, Lost, Quarantined};
    use super::*;

    fn record(id: u64) -> ReplicaRecord {
        ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) }
    }

    /// Decides for replica 1 of three. Returns `None` if it waits.
    fn decide(
        kind: Replication,
        condition: Condition,
        sound: &[u64],
        leader: u64,
        attempt: u32,
    ) -> Option<Repair> {
        Some(next(kind, condition, &sources(sound, leader), attempt))
            .filter(|next| !matches!(next, Repair::Wait(_)))
    }

    fn sources(sound: &[u64], leader: u64) -> Vec<Source> {
        let voters: Vec<_> = (1..=3).map(|id| (ReplicaId(id), NodeId(id))).collect();
        let source = |id: &u64| Source {
            record: record(*id),
            serves: *id == leader,
            applied: Some(9),
            voters: voters.clone(),
            streamed_bytes: 100,
            lacks_space: false,
        };
        sound.iter().map(source).collect()
    }

    #[test]
    fn a_refill_that_does_not_fit_is_done_in_place_only_beside_a_sound_majority() {
        let decide = |sound, free_bytes| instead_of_refill(record(2), &sources(sound, 2), free_bytes);
        assert_eq!([0, 99, 100].map(|free_bytes| decide(&[2, 3], free_bytes)), [None, Some(record(2)), None]);
        assert_eq!(decide(&[2], 99), None);
    }

    #[test]
    fn nothing_changes_without_a_sound_voter() {
        for kind in [Replication::Raft, Replication::Mst, Replication::None] {
            for condition in [Damaged, Lost, Quarantined] {
                assert_eq!(decide(kind, condition, &[], 0, 0), None);
                assert_eq!(decide(kind, condition, &[4], 0, 0), None);
            }
        }
    }

    #[test]
    fn data_is_refilled_from_any_sound_replica_and_the_leader_comes_first() {
        let refill = |id| Some(Repair::Refill(record(id)));
        assert_eq!(decide(Replication::Raft, Damaged, &[2], 0, 0), refill(2));
        assert_eq!(
            [0, 1, 2].map(|attempt| decide(Replication::Raft, Damaged, &[2, 3], 3, attempt)),
            [3, 2, 3].map(refill)
        );
    }

    #[test]
    fn a_quarantined_replica_waits_for_a_majority_whether_or_not_the_election_has_ended() {
        for leader in [0, 2] {
            assert_eq!(decide(Replication::Raft, Quarantined, &[2], leader, 0), None);
            assert_eq!(
                decide(Replication::Raft, Quarantined, &[2, 3], leader, 0),
                Some(Repair::Refill(record(2)))
            );
        }
    }

    #[test]
    fn a_log_is_discarded_only_if_a_sound_majority_has_a_leader() {
        assert_eq!(decide(Replication::Raft, Lost, &[2], 2, 0), None);
        assert_eq!(decide(Replication::Raft, Lost, &[2, 3], 0, 0), None);
        assert_eq!(decide(Replication::Raft, Lost, &[2, 3], 2, 0), Some(Repair::Discard(record(2))));
    }
}
