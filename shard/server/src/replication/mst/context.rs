//! State shared by the tasks of a divergent replica: its table, placement and status.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::copies::Copies;
use super::cut_off::CutOff;
use super::options::{ExchangePolicy, MstOptions};
use super::role::Tenure;
use super::router::{MstRouter, Route};
use super::table::{MstTable, Reception};
use super::traffic::Traffic;
use crate::cluster::ReplicaRecord;
use crate::replication::log_clock::{LogClock, WallSteps};
use crate::replication::{ChangeSink, Role, ShardStatus, SkipSink};
use crate::runtime::Runtime;
use crate::{Error, Result};

/// A summary of a divergent replica's contents. Replicas with the same `root` hold the same data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Digest {
    /// The root fingerprint as 32 hex digits; equal on replicas with the same data.
    pub root: String,
    /// The number of keys and tombstones.
    pub items: u64,
    /// The number of changes that this replica has applied.
    pub revision: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// The traffic of the exchanges that this replica has initiated since startup.
    pub traffic: Traffic,
}

/// State shared by the tasks.
pub(super) struct MstContext {
    pub(super) group: GroupId,
    pub(super) me: ReplicaId,
    pub(super) options: MstOptions,
    pub(super) policy: Mutex<ExchangePolicy>,
    pub(super) table: Mutex<MstTable>,
    pub(super) sink: ChangeSink,
    pub(super) skipped: Mutex<SkipSink>,
    pub(super) router: Arc<MstRouter>,
    pub(super) placement: Mutex<Vec<ReplicaRecord>>,
    /// The clock that times this replica's changes.
    pub(super) clock: LogClock,
    pub(super) steps: Mutex<WallSteps>,
    /// Set when the wall clock has stepped and some deadlines still need to be adjusted.
    pub(super) moves_deadlines: AtomicBool,
    pub(super) status: watch::Sender<ShardStatus>,
    pub(super) tenure: Mutex<Tenure>,
    pub(super) cut_off: Mutex<CutOff>,
    /// Whether the group may have had a replica outside the placement at the last maintenance.
    pub(super) was_unsure: AtomicBool,
    pub(super) uptime: fn() -> Duration,
    /// Whether all nodes of the cluster know the hand-over.
    pub(super) may_hand_over: AtomicBool,
    pub(super) copies: Mutex<Copies>,
    /// Set when a refill has ended and the table has not been notified yet.
    pub(super) is_filled: AtomicBool,
    /// The replicas that need an exchange, because an entry could not be sent to them or they requested one.
    pub(super) pending_exchanges: Mutex<BTreeSet<ReplicaId>>,
    /// Set when entries were sent to other replicas, or inherited from one, since the last check.
    pub(super) has_sent: AtomicBool,
    /// When another replica of the placement last reached this one or completed an exchange with it, NTP64. Zero after
    /// a start.
    pub(super) last_contact: AtomicU64,
    /// Whether the data is in memory, and so needs no disk space.
    pub(super) is_volatile: AtomicBool,
    pub(super) wake: Notify,
    /// Set when the placement has changed and the table has not been notified yet.
    pub(super) placement_changed: AtomicBool,
    /// The digest as of the last table change, cached so that reading it does not wait for a batch.
    pub(super) digest: Mutex<Digest>,
    /// The highest known floor, as of the same change.
    pub(super) retired: AtomicU64,
    /// Cancelled while another replica serves because this one's disk hangs. That drops the queued commands, whose
    /// late stamps would undo what their clients have written since.
    pub(super) superseded: Mutex<CancellationToken>,
}

impl MstContext {
    /// Returns the wall-clock time, and notifies the table of elapsed time and clock steps.
    pub(super) fn now<R: Runtime>(&self, table: &mut MstTable) -> Result<u64> {
        let (wall, uptime) = R::clocks();
        let mut steps = self.steps.lock().unpoisoned();
        let stepped = steps.observe(wall, uptime);
        self.moves_deadlines.fetch_or(stepped != 0, Ordering::SeqCst);
        drop(steps);
        if stepped != 0 {
            table.clock_stepped(stepped, wall)?;
        }
        table.advance_clock(self.clock.read(wall, uptime));
        Ok(wall)
    }

    /// Tells the table whether there is enough free disk space for the values in a peer's message.
    pub(super) fn check_free_space(&self, table: &mut MstTable, sender: ReplicaId, message: &[u8]) {
        let has_space =
            self.is_volatile.load(Ordering::Relaxed) || self.router.room().take(message.len() as u64);
        table.set_reception(Reception { has_space, skipped: self.skipped.lock().unpoisoned().clone() });
        if !has_space {
            self.pending_exchanges.lock().unpoisoned().insert(sender);
        }
    }

    pub(super) fn others(&self) -> Vec<ReplicaRecord> {
        self.placement
            .lock()
            .unpoisoned()
            .iter()
            .filter(|record| record.replica != self.me)
            .copied()
            .collect()
    }

    /// Returns whether it is still unknown if another replica has served during a pause of this process.
    pub(super) fn is_resuming(&self, now: Duration) -> bool {
        self.router.liveness.pauses.borrow().is_overdue(now) && !self.others().is_empty()
    }

    /// Returns whether a write that was read at this uptime could undo a later write of another replica.
    pub(super) fn is_stale(&self, arrived: Duration) -> bool {
        self.router.liveness.pauses.borrow().is_stale(arrived) && !self.others().is_empty()
    }

    pub(super) fn policy(&self) -> ExchangePolicy {
        *self.policy.lock().unpoisoned()
    }

    pub(super) fn is_placed(&self) -> bool {
        self.placement.lock().unpoisoned().iter().any(|record| record.replica == self.me)
    }

    pub(super) fn route(&self, target: ReplicaId) -> Route {
        Route { group: self.group, target, sender: self.me }
    }

    /// Stops the replica after a failure of the data layer.
    pub(super) fn fail(&self, error: &Error) {
        tracing::error!(group = %self.group, %error, "replica storage failed; stopping the replica");
        self.set_stopped(Some(error));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.status.borrow().role == Role::Stopped
    }

    /// Sends entries to every other replica without waiting for a response.
    pub(super) fn send_to_others(&self, messages: &[Bytes]) {
        if messages.is_empty() {
            return;
        }
        self.has_sent.store(true, Ordering::SeqCst);
        for other in self.others() {
            let lost = messages
                .iter()
                .any(|message| self.router.send(other.node, self.route(other.replica), message).is_err());
            if lost {
                self.pending_exchanges.lock().unpoisoned().insert(other.replica);
            }
        }
    }

    pub(super) fn count_traffic(&self, traffic: Traffic) {
        self.digest.lock().unpoisoned().traffic += traffic;
    }

    /// Updates the cached digest of the table.
    pub(super) fn update_digest(&self, table: &MstTable) {
        self.retired.store(table.retired(), Ordering::Relaxed);
        let root = table.root();
        let mut digest = self.digest.lock().unpoisoned();
        *digest = Digest {
            root: format!("{:032x}", root.sum),
            items: root.count,
            revision: table.revision(),
            tombstones: table.tombstones(),
            traffic: digest.traffic,
        };
    }
}

/// Returns whether an error leaves the table unusable.
pub(super) fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Storage(_) | Error::Internal(_))
}
