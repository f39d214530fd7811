//! Keeps the quota share in the state in sync with the collection's limits.
//!
//! The state machine enforces the share, so that concurrent commands cannot exceed it together. It receives
//! the share as [`Upkeep::Upgrade`] or its predecessor [`Upkeep::Limit`], before the first command of each term
//! and before the first command after the limits or the formats change. The era and the rule for replaced values
//! follow it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::model::PastRule;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use super::budget::{Budget, Limits};
use crate::Result;
use crate::cluster::program::{
    BOUNDED_COMMANDS, CLAIM_TOKENS, ERAS, MARKED_LOCKS, REPLACED_VALUES, SHARED_CHUNKS, TOPIC_MARKS,
};
use crate::replication::{ShardState, ShardStatus};
use crate::state::{Command, Operation, Upkeep};

/// Proposes the share of one partition.
#[derive(Debug)]
pub(super) struct ShareProposer {
    state: Arc<dyn ShardState>,
    status: watch::Receiver<ShardStatus>,
    limits: watch::Receiver<Limits>,
    partitions: u32,
    /// The formats that all nodes can read.
    formats: Arc<AtomicU32>,
    budget: Arc<Budget>,
    proposed: LastProposal,
}

/// The term and the commands of the last proposal. Another leader may have proposed a different share since.
type LastProposal = Arc<Mutex<Option<(u64, [Option<Upkeep>; 6])>>>;

/// Guard that causes the share to be proposed again unless its command is known to be applied.
struct Unconfirmed(Option<LastProposal>);

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        if let Some(proposed) = &self.0 {
            *proposed.lock().unpoisoned() = None;
        }
    }
}

impl ShareProposer {
    pub(super) fn new(
        state: Arc<dyn ShardState>,
        limits: watch::Receiver<Limits>,
        partitions: u32,
        formats: Arc<AtomicU32>,
        budget: Arc<Budget>,
    ) -> Self {
        ShareProposer {
            status: state.status(),
            state,
            limits,
            partitions,
            formats,
            budget,
            proposed: Arc::default(),
        }
    }

    /// Returns whether all nodes can apply the command, so that the state machine enforces the share.
    pub(super) fn is_enforced(&self) -> bool {
        self.formats.load(Ordering::Relaxed) >= BOUNDED_COMMANDS
    }

    /// Returns whether all nodes can apply [`Upkeep::Upgrade`].
    pub(super) fn upgrades(&self) -> bool {
        self.formats.load(Ordering::Relaxed) >= MARKED_LOCKS
    }

    /// Returns the era of the collection, if all nodes can record it.
    pub(super) fn era(&self) -> Option<u64> {
        self.limits.borrow().era.filter(|_| self.formats.load(Ordering::Relaxed) >= ERAS)
    }

    /// Returns the rule for replaced values, if this kind of replica and all nodes can keep them.
    pub(super) fn past_rule(&self) -> Option<PastRule> {
        let is_kept =
            self.formats.load(Ordering::Relaxed) >= REPLACED_VALUES && self.state.capabilities().linearizable;
        let copies = !self.budget.trims_history.load(Ordering::Relaxed);
        is_kept.then(|| PastRule { lineage: self.limits.borrow().lineage, copies })
    }

    /// Proposes the share unless it was already proposed. Commands proposed after this call are checked
    /// against it.
    pub(super) fn propose(&self) -> Option<BoxFuture<'static, Result<()>>> {
        if !self.is_enforced() {
            return None;
        }
        let (share, timed_tokens) = {
            let limits = self.limits.borrow();
            (limits.share(self.partitions), limits.is_rewound)
        };
        let upkeep =
            if self.upgrades() { Upkeep::Upgrade { share, timed_tokens } } else { Upkeep::Limit(share) };
        // In memory, each row has its own copy of a payload.
        let shares_chunks = self.formats.load(Ordering::Relaxed) >= SHARED_CHUNKS
            && self.past_rule().is_some()
            && !self.limits.borrow().is_volatile;
        let tracks_claims =
            self.formats.load(Ordering::Relaxed) >= CLAIM_TOKENS && self.state.capabilities().linearizable;
        let commands = [
            Some(upkeep),
            self.era().map(Upkeep::BeginEra),
            self.past_rule().map(Upkeep::KeepPast),
            shares_chunks.then_some(Upkeep::ShareChunks),
            tracks_claims.then_some(Upkeep::TrackClaims),
            (self.formats.load(Ordering::Relaxed) >= TOPIC_MARKS).then_some(Upkeep::MarkDeletes),
        ];
        let wanted = Some((self.status.borrow().term, commands.clone()));
        // Hold the lock until the command is queued, so that no other command overtakes it.
        let mut proposed = self.proposed.lock().unpoisoned();
        if *proposed == wanted {
            return None;
        }
        *proposed = wanted;
        let write = |upkeep| self.state.write(Command { rid: None, operation: Operation::Upkeep(upkeep) });
        let outcomes = Vec::from_iter(commands.into_iter().flatten().map(write));
        drop(proposed);
        let mut unconfirmed = Unconfirmed(Some(self.proposed.clone()));
        Some(Box::pin(async move {
            for outcome in outcomes {
                outcome.await?;
            }
            unconfirmed.confirm();
            Ok(())
        }))
    }
}

impl Unconfirmed {
    fn confirm(&mut self) {
        self.0 = None;
    }
}
