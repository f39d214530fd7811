//! Computes the next membership change towards a shard's record: one change at a time, adding before
//! removing.

use std::collections::BTreeSet;

use crate::cluster::ReplicaRecord;

/// A single membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipStep {
    /// Add a new replica as a learner, so that it catches up without a vote.
    AddLearner(ReplicaRecord),
    /// Replace the voters in one joint change. All new voters are already members; replicas that lose their
    /// vote leave.
    Voters(BTreeSet<ReplicaRecord>),
    /// Remove a learner that is not in the record.
    RemoveLearner(ReplicaRecord),
}

/// Returns the next step, or `None` if the current membership is the desired one.
pub fn next_step(
    wanted: &[ReplicaRecord],
    voters: &[ReplicaRecord],
    learners: &[ReplicaRecord],
) -> Option<MembershipStep> {
    next_step_with_learners((wanted, wanted), voters, learners)
}

/// Like [`next_step`], for a group in which only `voting` of the `wanted` members vote.
pub fn next_step_with_learners(
    (wanted, voting): (&[ReplicaRecord], &[ReplicaRecord]),
    voters: &[ReplicaRecord],
    learners: &[ReplicaRecord],
) -> Option<MembershipStep> {
    let wanted: BTreeSet<_> = wanted.iter().copied().collect();
    let voting: BTreeSet<_> = voting.iter().copied().collect();
    let voters: BTreeSet<_> = voters.iter().copied().collect();
    if wanted.is_empty() {
        return None;
    }
    if let Some(missing) =
        wanted.iter().find(|replica| !voters.contains(replica) && !learners.contains(replica))
    {
        return Some(MembershipStep::AddLearner(*missing));
    }
    if voting != voters {
        return Some(MembershipStep::Voters(voting));
    }
    learners
        .iter()
        .find(|learner| !wanted.contains(learner))
        .map(|learner| MembershipStep::RemoveLearner(*learner))
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::{NodeId, ReplicaId};

    use super::*;

    fn replica(id: u64) -> ReplicaRecord {
        ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) }
    }

    #[test]
    fn a_replaced_replica_is_added_before_the_old_one_leaves() {
        let wanted = [replica(1), replica(2), replica(4)];
        let voters = [replica(1), replica(2), replica(3)];
        assert_eq!(next_step(&wanted, &voters, &[]), Some(MembershipStep::AddLearner(replica(4))));
        assert_eq!(
            next_step(&wanted, &voters, &[replica(4)]),
            Some(MembershipStep::Voters(wanted.into_iter().collect()))
        );
        assert_eq!(
            next_step(&wanted, &wanted, &[replica(3)]),
            Some(MembershipStep::RemoveLearner(replica(3)))
        );
        assert_eq!(next_step(&wanted, &wanted, &[]), None);
    }

    #[test]
    fn missing_desired_placement_does_not_remove_replicas() {
        assert_eq!(next_step(&[], &[replica(1)], &[]), None);
    }
}
