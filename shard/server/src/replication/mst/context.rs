//! State shared by the tasks of a divergent replica: its table, placement and status.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::options::{ExchangePolicy, MstOptions};
use super::role::{self, Handicap, RoleFacts, Server};
use super::router::{MstRouter, Route};
use super::table::MstTable;
use super::traffic::Traffic;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::replication::log_clock::{LogClock, WallSteps};
use crate::replication::{ChangeSink, Role, ShardStatus};
use crate::runtime::Runtime;
use crate::state::Position;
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
    pub(super) router: Arc<MstRouter>,
    pub(super) placement: Mutex<Vec<ReplicaRecord>>,
    /// The clock that times this replica's changes.
    pub(super) clock: LogClock,
    pub(super) steps: Mutex<WallSteps>,
    /// Set when the wall clock has stepped and some deadlines still need to be adjusted.
    pub(super) moves_deadlines: AtomicBool,
    pub(super) status: watch::Sender<ShardStatus>,
    pub(super) server: Mutex<Server>,
    /// Whether all nodes of the cluster know the hand-over.
    pub(super) may_hand_over: AtomicBool,
    /// The replicas that need an exchange, because an entry could not be sent to them or they requested one.
    pub(super) pending_exchanges: Mutex<BTreeSet<ReplicaId>>,
    /// Set when entries were sent to other replicas, or inherited from one, since the last check.
    pub(super) has_sent: AtomicBool,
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
        table.set_has_space(has_space);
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

    pub(super) fn update_role(&self) {
        self.decide_role(None);
    }

    /// Updates the [role](super::role). A hand-over sets with `serves` whether this replica counts as serving so far.
    pub(super) fn decide_role(&self, serves: Option<bool>) {
        // Locked until the status is set, because the next decision depends on it.
        let mut server = self.server.lock().unpoisoned();
        if self.has_failed() {
            return;
        }
        let (router, placement) = (&self.router, self.placement.lock().unpoisoned().clone());
        let (me, statuses) = (NodeId(router.links().me().0), router.liveness.statuses());
        let hands_over = self.may_hand_over.load(Ordering::Relaxed) && router.held.receiver_count() > 0;
        let is_withdrawn = router.is_withdrawn(me, self.group);
        let handicap = |node| Handicap {
            is_withdrawn: router.is_withdrawn(node, self.group),
            is_leaving: hands_over && statuses.valid().any(|(id, status)| id == node && status.leaving),
            is_avoided: router.is_avoided(node),
        };
        // A replica that has left the placement may have pushed its last entries already.
        let serves = serves.map(|serves| serves && placement.iter().any(|record| record.replica == self.me));
        let holds = serves.unwrap_or(hands_over && matches!(*server, Server::Me { .. }));
        let others = statuses.valid().filter(|(node, it)| *node != me && it.holding.contains(&self.group));
        let holders = others.map(|(node, _)| node).chain(holds.then_some(me));
        let reachable = placement.iter().filter(|record| router.sees(record.node));
        let facts = RoleFacts {
            reachable: reachable.map(|record| (*record, handicap(record.node))).collect(),
            holders: holders
                .filter(|node| router.sees(*node) && !router.is_withdrawn(*node, self.group))
                .collect(),
        };
        *server = role::server(ReplicaRecord { replica: self.me, node: me }, facts);
        let (role, serving, held) = match *server {
            Server::Me { successor } => (Role::Serving, Some(me), Some(successor)),
            Server::Other { node, .. } => (Role::Following, Some(node), None),
            Server::Nobody => (Role::Leaderless, None, None),
        };
        let mut superseded = self.superseded.lock().unpoisoned();
        if is_withdrawn && role == Role::Following && !planted(Bug::RunSupersededCommands) {
            superseded.cancel();
        } else if superseded.is_cancelled() {
            *superseded = CancellationToken::new();
        }
        drop(superseded);
        let voters: Vec<_> = placement.iter().map(|record| (record.replica, record.node)).collect();
        self.status.send_if_modified(|status| {
            let changed = (status.role, status.serving, &status.voters) != (role, serving, &voters);
            if changed {
                // An empty shard also has a valid state.
                let applied = status.applied.or(Some(Position { term: 0, index: 0 }));
                *status = ShardStatus { role, serving, voters, applied, ..status.clone() };
            }
            changed
        });
        router.hold(self.group, held.filter(|_| hands_over));
    }

    /// Ends the replica's part in serving the partition.
    pub(super) fn set_stopped(&self, failure: Option<&Error>) {
        let mut server = self.server.lock().unpoisoned();
        *server = Server::Nobody;
        // A later replica of the group may hold the partition by now.
        if !self.has_failed() {
            self.router.hold(self.group, None);
        }
        self.status.send_modify(|status| {
            (status.role, status.serving) = (Role::Stopped, None);
            status.failure = status.failure.take().or_else(|| failure.map(Error::to_string));
        });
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
