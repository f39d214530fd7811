//! The clock of a replica's openraft, by which it sends heartbeats and stands for election.
//!
//! It is off while the replica does not need it: while it hibernates, leads a group without others, can't stand for election
//! yet, or waits for its turn to do so ([`ElectionTurns`]).

use std::sync::{Arc, Mutex, MutexGuard};

use odgm_storage::unpoisoned::Unpoisoned;

use super::election_turns::ElectionTurns;
use super::state_machine::Raft;
use crate::object::GroupId;
use crate::runtime::Runtime;

/// Switches the clock of one replica.
pub(crate) struct ElectionClock<R: Runtime> {
    raft: Raft<R>,
    turns: Arc<ElectionTurns<R>>,
    group: GroupId,
    /// How many replicas of this node may look for a leader at a time.
    most_seekers: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Neither a heartbeat nor an election is due.
    needless: bool,
    /// It looks for a leader.
    seeks: bool,
    /// It waits for its turn to stand for election.
    waits: bool,
    hibernates: bool,
}

impl State {
    fn runs(&self) -> bool {
        !self.needless && !self.waits && !self.hibernates
    }
}

impl<R: Runtime> ElectionClock<R> {
    pub(crate) fn new(
        raft: Raft<R>,
        turns: Arc<ElectionTurns<R>>,
        group: GroupId,
        most_seekers: usize,
    ) -> Arc<Self> {
        Arc::new(ElectionClock { raft, turns, group, most_seekers, state: Mutex::default() })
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

    /// Whether neither a heartbeat nor an election is due: then openraft need not look at the clock fifty times a second.
    pub(crate) fn set_needless(&self, needless: bool) {
        self.switch(|state| state.needless = needless);
    }

    pub(crate) fn set_hibernating(&self, hibernates: bool) {
        self.switch(|state| state.hibernates = hibernates);
    }

    /// Whether it has to wait for its turn to stand for election.
    pub(crate) fn set_waiting(&self, waits: bool) {
        self.switch(|state| state.waits = waits);
    }

    /// Whether this replica looks for a leader.
    pub(crate) fn set_seeking(self: &Arc<Self>, seeks: bool) {
        if std::mem::replace(&mut self.lock().seeks, seeks) == seeks {
            return;
        }
        if seeks {
            let clock = self.clone();
            let set_waiting = Box::new(move |waits| clock.set_waiting(waits));
            self.turns.enter(self.group, set_waiting, self.most_seekers);
        } else {
            self.turns.leave(self.group);
            self.set_waiting(false);
        }
    }
}
