//! A node's consistency check state: the checks in progress and the last report for each shard.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::state::Position;
use odgm_shard_server::supervision::Supervisor;
use odgm_storage::unpoisoned::Unpoisoned;
use serde_json::{Value, json};
use tokio::sync::watch;
use uuid::Uuid;

use crate::member::Member;
use crate::peers::check::{CheckReply, Pace};
use crate::reports::consistency::Report;

/// A replica's state in one check. Dropping it stops the task that holds the views.
#[derive(Debug)]
pub(super) struct Session {
    /// The position of the view that was pinned first.
    pub(super) position: Position,
    /// The coordinator's request. Sending it again keeps the session alive.
    pub(super) wanted: watch::Sender<Option<(Position, Pace)>>,
    pub(super) reply: watch::Receiver<CheckReply>,
}

/// A report received by this node.
#[derive(Debug, Clone)]
pub(super) struct Received {
    /// Node uptime when the report was received.
    pub(super) at: Duration,
    pub(super) rid: Option<String>,
    pub(super) report: Report,
}

/// The checks requested by operators, by group and request id.
type Requested = BTreeMap<(GroupId, String), watch::Receiver<Option<Report>>>;

/// The consistency checks of one node.
#[derive(Debug)]
pub(crate) struct Consistency {
    pub(crate) member: Arc<Member>,
    pub(crate) supervisor: Arc<Supervisor<CoreRuntime>>,
    sessions: Mutex<BTreeMap<Uuid, Session>>,
    requested: Mutex<Requested>,
    last: Mutex<BTreeMap<GroupId, Received>>,
    /// Kept after a later check succeeds, so that an operator can still see what was rebuilt.
    last_inconsistent: Mutex<BTreeMap<GroupId, Received>>,
}

impl Consistency {
    pub(crate) fn new(member: Arc<Member>, supervisor: Arc<Supervisor<CoreRuntime>>) -> Self {
        let (sessions, requested, last, last_inconsistent) = Default::default();
        Consistency { member, supervisor, sessions, requested, last, last_inconsistent }
    }

    pub(super) fn sessions(&self) -> MutexGuard<'_, BTreeMap<Uuid, Session>> {
        self.sessions.lock().unpoisoned()
    }

    pub(crate) fn requested(&self) -> MutexGuard<'_, Requested> {
        self.requested.lock().unpoisoned()
    }

    /// Returns the last report of each group.
    pub(super) fn last(&self) -> MutexGuard<'_, BTreeMap<GroupId, Received>> {
        self.last.lock().unpoisoned()
    }

    pub(super) fn record(&self, group: GroupId, received: Received) {
        if received.report.result.is_inconsistent() {
            self.last_inconsistent.lock().unpoisoned().insert(group, received.clone());
        }
        self.last().insert(group, received);
    }

    /// Returns the number of shards whose last check found a difference.
    pub(crate) fn inconsistent(&self) -> usize {
        self.last().values().filter(|last| last.report.result.is_inconsistent()).count()
    }

    /// Discards the reports of groups that no longer have a replica on this node.
    pub(super) fn retain(&self, is_here: impl Fn(GroupId) -> bool) {
        for reports in [&self.last, &self.last_inconsistent] {
            reports.lock().unpoisoned().retain(|group, _| is_here(*group));
        }
    }

    /// Returns the report of the check with this request id, regardless of which node coordinated it. A
    /// leader that is found to differ stops serving, and the next leader replies to the operator.
    pub(crate) fn report_of(&self, group: GroupId, rid: &str) -> Option<Report> {
        [&self.last, &self.last_inconsistent].into_iter().find_map(|reports| {
            let reports = reports.lock().unpoisoned();
            let received = reports.get(&group).filter(|received| received.rid.as_deref() == Some(rid));
            received.map(|received| received.report.clone())
        })
    }

    /// Returns, for `/status`, the number of shards per result of their last check, and the last
    /// inconsistency of each shard.
    pub(crate) fn status(&self, now: Duration) -> Value {
        let mut results = BTreeMap::<&str, usize>::new();
        for received in self.last().values() {
            *results.entry(received.report.result.name()).or_default() += 1;
        }
        let describe = |received: &Received| {
            let mut report = json!(received.report);
            report["seconds_ago"] = json!(now.saturating_sub(received.at).as_secs());
            report
        };
        let found: Vec<Value> = self.last_inconsistent.lock().unpoisoned().values().map(describe).collect();
        json!({"last_results": results, "inconsistencies": found})
    }
}
