//! Election turns limit how many of a node's replicas seek a leader concurrently.
//!
//! After startup or the loss of a node, thousands of replicas may need a leader. Campaigning all at once,
//! they would slow each other down until no election completes. Most therefore wait with their timers off;
//! they still vote, and follow any leader that is elected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, RwLock};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::runtime::Runtime;

/// Duration of a turn. It is limited because most of the group may be down while other groups wait.
const TURN: Duration = Duration::from_secs(3);

/// The chance that an election succeeds. Each has its own turns, so that a poor one delays no good one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prospect {
    /// A majority of the voters is connected and healthy.
    Good,
    /// The majority needs a stalled voter, or the leader that has fallen silent.
    Poor,
}

/// What the replicas of a node share for their elections.
pub(crate) struct Elections<R: Runtime> {
    good: ElectionTurns<R>,
    poor: ElectionTurns<R>,
    /// The nodes whose disks are stalled, possibly including this one.
    pub(crate) stalled: RwLock<BTreeSet<NodeId>>,
}

impl<R: Runtime> Default for Elections<R> {
    fn default() -> Self {
        Elections {
            good: ElectionTurns::default(),
            poor: ElectionTurns::default(),
            stalled: RwLock::default(),
        }
    }
}

impl<R: Runtime> Elections<R> {
    pub(crate) fn turns(&self, prospect: Prospect) -> &ElectionTurns<R> {
        match prospect {
            Prospect::Good => &self.good,
            Prospect::Poor => &self.poor,
        }
    }

    pub(crate) fn is_stalled(&self, node: u64) -> bool {
        self.stalled.read().unpoisoned().contains(&NodeId(node))
    }
}

/// The replicas of a node that are seeking a leader.
pub(crate) struct ElectionTurns<R: Runtime>(Mutex<Seekers<R>>);

struct Seekers<R: Runtime> {
    /// The replicas that have a turn, with its start time.
    active: BTreeMap<GroupId, R::Instant>,
    waiting: BTreeSet<GroupId>,
    /// The order of `waiting`. It may also have replicas that no longer wait.
    order: VecDeque<GroupId>,
}

impl<R: Runtime> Default for ElectionTurns<R> {
    fn default() -> Self {
        let seekers = Seekers { active: BTreeMap::new(), waiting: BTreeSet::new(), order: VecDeque::new() };
        ElectionTurns(Mutex::new(seekers))
    }
}

impl<R: Runtime> ElectionTurns<R> {
    /// Returns whether it is the turn of a group's replica, and queues the replica if not. At most `most` replicas
    /// have a turn.
    pub(crate) fn request(&self, group: GroupId, most: usize) -> bool {
        let (seekers, now) = (&mut *self.0.lock().unpoisoned(), R::Instant::now());
        if seekers.active.get(&group).is_some_and(|since| now - *since < TURN) {
            return true;
        }
        seekers.active.remove(&group);
        if seekers.waiting.insert(group) {
            seekers.order.push_back(group);
        }
        while seekers.active.len() < most
            && let Some(next) = seekers.order.pop_front()
        {
            if seekers.waiting.remove(&next) {
                seekers.active.insert(next, now);
            }
        }
        seekers.active.contains_key(&group)
    }

    /// Unregisters a group's replica that has found a leader or is stopping.
    pub(crate) fn leave(&self, group: GroupId) {
        let mut seekers = self.0.lock().unpoisoned();
        seekers.active.remove(&group);
        seekers.waiting.remove(&group);
    }
}
