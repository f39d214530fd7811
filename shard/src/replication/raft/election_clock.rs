//! Controls a replica's openraft tick, which drives heartbeats and elections.
//!
//! The tick is off while the replica does not need it: while it hibernates, leads a single-member group,
//! cannot campaign yet, or waits for its turn to campaign ([`ElectionTurns`]).

use std::sync::{Arc, Mutex, MutexGuard};

use odgm_storage::unpoisoned::Unpoisoned;

use super::election_turns::ElectionTurns;
use super::state_machine::Raft;
use crate::object::GroupId;
use crate::runtime::Runtime;

/// Switches the tick of one replica on and off.
pub(crate) struct ElectionClock<R: Runtime> {
    raft: Raft<R>,
    turns: Arc<ElectionTurns<R>>,
    group: GroupId,
    /// Maximum number of this node's replicas that may seek a leader concurrently.
    max_seekers: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Neither a heartbeat nor an election is due.
    idle: bool,
    /// The replica is seeking a leader.
    seeks: bool,
    /// The replica is waiting for its turn to campaign.
    waits: bool,
    hibernates: bool,
}

impl State {
    fn runs(&self) -> bool {
        !self.idle && !self.waits && !self.hibernates
    }
}

impl<R: Runtime> ElectionClock<R> {
    pub(crate) fn new(
        raft: Raft<R>,
        turns: Arc<ElectionTurns<R>>,
        group: GroupId,
        max_seekers: usize,
    ) -> Arc<Self> {
        Arc::new(ElectionClock { raft, turns, group, max_seekers, state: Mutex::default() })
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn switch(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        let ran = state.runs();
        change(&mut state);
        if state.runs() != ran {
            self.raft.runtime_config().tick(!ran);
        }
    }

    /// Sets whether neither a heartbeat nor an election is due, in which case openraft need not tick 50 times
    /// per second.
    pub(crate) fn set_idle(&self, idle: bool) {
        self.switch(|state| state.idle = idle);
    }

    pub(crate) fn set_hibernating(&self, hibernates: bool) {
        self.switch(|state| state.hibernates = hibernates);
    }

    /// Sets whether the replica must wait for its turn to campaign.
    pub(crate) fn set_waiting(&self, waits: bool) {
        self.switch(|state| state.waits = waits);
    }

    /// Sets whether this replica is seeking a leader.
    pub(crate) fn set_seeking(self: &Arc<Self>, seeks: bool) {
        if std::mem::replace(&mut self.lock().seeks, seeks) == seeks {
            return;
        }
        if seeks {
            let clock = self.clone();
            let set_waiting = Box::new(move |waits| clock.set_waiting(waits));
            self.turns.enter(self.group, set_waiting, self.max_seekers);
        } else {
            self.turns.leave(self.group);
            self.set_waiting(false);
        }
    }
}
