//! The invariants. Each file holds one property and names its source.

mod acknowledged;
mod attempts;
mod availability;
mod barrier;
mod claims;
mod committed;
mod convergence;
mod durable;
mod elected;
mod election_safety;
mod events;
mod exactly_once;
mod failures;
mod first_come;
mod last_writer;
mod leader_append_only;
mod leader_completeness;
mod leases;
mod linearizable;
mod local_reads;
mod log_matching;
mod lossless;
mod majority;
mod newest_write;
mod observed;
mod one_holder;
mod progress;
mod property;
mod purge;
mod quorum;
mod replica_order;
mod revisions;
mod state_machine;
mod time_to_live;
mod votes;

pub(crate) use self::attempts::VANISHES;
pub(crate) use self::property::Invariant;

/// Returns all invariants.
pub(crate) fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<votes::Votes>::default(),
        Box::<election_safety::ElectionSafety>::default(),
        Box::<elected::DurablyElected>::default(),
        Box::new(leader_append_only::LeaderAppendOnly),
        Box::<log_matching::LogMatching>::default(),
        Box::new(leader_completeness::LeaderCompleteness),
        Box::<state_machine::StateMachineSafety>::default(),
        Box::new(committed::CommittedStays),
        Box::<quorum::DurableOnQuorum>::default(),
        Box::new(durable::DurableStays),
        Box::new(purge::PurgeBound),
        Box::new(barrier::Barrier),
        Box::<revisions::Revisions>::default(),
        Box::<exactly_once::ExactlyOnce>::default(),
        Box::new(acknowledged::Acknowledged::default()),
        Box::<local_reads::LocalReads>::default(),
        Box::<events::Events>::default(),
        Box::new(availability::Availability),
        Box::new(time_to_live::TimeToLive),
        Box::new(failures::NoFailure),
        Box::<convergence::Convergence>::default(),
        Box::<replica_order::ReplicaOrder>::default(),
        Box::<last_writer::LastWriter>::default(),
        Box::<linearizable::Linearizable>::default(),
        Box::<one_holder::OneHolder>::default(),
        Box::new(observed::TOKENS),
        Box::<leases::Leases>::default(),
        Box::<first_come::FirstCome>::default(),
        Box::<claims::Claims>::default(),
        Box::<attempts::Attempts>::default(),
        Box::new(observed::FINISHED_ONCE),
        Box::new(observed::NONE_LOST),
        Box::new(observed::MERGES),
        Box::new(progress::Progress),
        Box::<lossless::LosslessTransfer>::default(),
        Box::new(newest_write::NewestWriteWins),
        Box::new(majority::MajorityServes),
    ]
}
