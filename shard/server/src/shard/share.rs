//! Keeps the quota share in the state in sync with the collection's limits.
//!
//! The state machine enforces the share, so that concurrent commands cannot exceed it together. It receives
//! the share as [`Upkeep::Upgrade`] or its predecessor [`Upkeep::Limit`], before the first command of each term
//! and before the first command after the limits or the formats change. The era of the collection follows it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use super::budget::Limits;
use crate::Result;
use crate::cluster::program::{BOUNDED_COMMANDS, ERAS, MARKED_LOCKS};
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
    proposed: LastProposal,
}

/// The term, the share and the era of the last proposal. Another leader may have proposed a different share since.
type LastProposal = Arc<Mutex<Option<(u64, Upkeep, Option<u64>)>>>;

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
    ) -> Self {
        ShareProposer { status: state.status(), state, limits, partitions, formats, proposed: Arc::default() }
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
        let era = self.era();
        let wanted = Some((self.status.borrow().term, upkeep.clone(), era));
        // Hold the lock until the command is queued, so that no other command overtakes it.
        let mut proposed = self.proposed.lock().unpoisoned();
        if *proposed == wanted {
            return None;
        }
        *proposed = wanted;
        let write = |upkeep| self.state.write(Command { rid: None, operation: Operation::Upkeep(upkeep) });
        let outcome = write(upkeep);
        let begun = era.map(Upkeep::BeginEra).map(write);
        drop(proposed);
        let mut unconfirmed = Unconfirmed(Some(self.proposed.clone()));
        Some(Box::pin(async move {
            outcome.await?;
            if let Some(begun) = begun {
                begun.await?;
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
