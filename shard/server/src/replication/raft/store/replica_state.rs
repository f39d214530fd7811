//! The applied state of a replica, which the state machine writes and all others read.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Once, RwLock};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;

use super::growth::Growth;
use super::snapshot::SnapshotSet;
use super::unapplied::Unapplied;
use crate::replication::raft::repair::pins::Pins;
use crate::replication::raft::repair::quarantine::Quarantine;
use crate::replication::raft::types::{LogId, StoredMembership, io_error, log_id};
use crate::replication::raft::wire::encode::decode_membership;
use crate::replication::timeline::Timeline;
use crate::state::view::ViewSource;
use crate::state::{Applied, Input, ObjectTable, ObjectView, Position};

/// The state of a replica, shared between the state machine and readers.
pub(crate) struct ReplicaState {
    table: Mutex<ObjectTable>,
    views: RwLock<ViewSource>,
    /// The position visible in the views, cached so that reading it does not wait for a batch to be applied.
    applied: Mutex<Option<Position>>,
    /// The uptime at which a snapshot was last installed.
    pub(crate) installed: Mutex<Option<Duration>>,
    pub(crate) snapshots: Arc<SnapshotSet>,
    pub(crate) growth: Growth,
    pub(crate) pins: Pins,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) unapplied: Unapplied,
    /// Held while a checkpoint is taken, so that its data is not replaced.
    pub(super) checkpointing: Arc<tokio::sync::Mutex<()>>,
    write_behind: Once,
}

impl ReplicaState {
    pub(crate) fn open(snapshots: Arc<SnapshotSet>, growth: Growth) -> crate::Result<Self> {
        let table = ObjectTable::open(snapshots.data())?;
        let views = RwLock::new(table.views());
        let applied = Mutex::new(table.applied());
        let (pins, quarantine) = (Pins::default(), Arc::<Quarantine>::default());
        quarantine.load(&*snapshots.data())?;
        let (table, timeline, unapplied) = (Mutex::new(table), Arc::default(), Unapplied::default());
        Ok(ReplicaState {
            table,
            views,
            applied,
            installed: Mutex::default(),
            snapshots,
            growth,
            pins,
            quarantine,
            timeline,
            unapplied,
            checkpointing: Arc::default(),
            write_behind: Once::new(),
        })
    }

    /// Returns a view of the current state.
    pub(crate) fn view(&self) -> ObjectView {
        self.views.read().unpoisoned().view()
    }

    /// Returns the last position that is visible in the views.
    pub(crate) fn applied(&self) -> Option<Position> {
        *self.applied.lock().unpoisoned()
    }

    /// Applies a prefix of the inputs and removes it from the queue.
    pub(super) fn apply(&self, inputs: &mut VecDeque<(Position, Input)>) -> crate::Result<Applied> {
        let mut table = self.table();
        // A version before 0.3 cannot undo an interrupted flush.
        if table.is_upgraded() {
            self.write_behind.call_once(|| self.snapshots.data().write_behind());
        }
        let applied = table.apply_some(inputs)?;
        self.set_applied(&table);
        Ok(applied)
    }

    fn set_applied(&self, table: &ObjectTable) {
        let applied = table.applied();
        *self.applied.lock().unpoisoned() = applied;
        self.unapplied.release_through(applied);
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, ObjectTable> {
        self.table.lock().unpoisoned()
    }

    /// Reopens the table after the underlying data was replaced.
    pub(super) fn reopen(&self) -> crate::Result<Option<Position>> {
        let table = ObjectTable::open(self.snapshots.data())?;
        let applied = table.applied();
        *self.views.write().unpoisoned() = table.views();
        *self.table() = table;
        self.set_applied(&self.table());
        self.quarantine.load(&*self.snapshots.data())?;
        Ok(applied)
    }

    pub(super) fn applied_state(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let table = self.table();
        let membership = match table.membership() {
            Some(bytes) => decode_membership(&bytes).map_err(io_error)?,
            None => StoredMembership::default(),
        };
        Ok((table.applied().map(log_id), membership))
    }
}
