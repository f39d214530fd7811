//! Turns to stand for election: how many replicas of a node look for a leader at a time.
//!
//! After a start, or the loss of a node, thousands may do so. All at once they would slow each other down until no
//! election ends. So most of them wait with their clocks off; they still vote, and follow a leader that another one finds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::object::GroupId;
use crate::runtime::Runtime;

/// How long a turn lasts: most of the group may be gone, and others wait.
const TURN: Duration = Duration::from_secs(3);
/// How often it is checked whose turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The replicas of a node that look for a leader.
pub(crate) struct ElectionTurns<R: Runtime>(Mutex<Seekers<R>>);

/// A replica that looks for a leader.
struct Seeker {
    group: GroupId,
    /// Tells it whether it has to wait for its turn.
    set_waiting: Box<dyn Fn(bool) + Send + Sync>,
}

struct Seekers<R: Runtime> {
    /// How many have a turn at a time.
    most: usize,
    /// Since when they have a turn.
    active: BTreeMap<GroupId, (Seeker, R::Instant)>,
    waiting: VecDeque<Seeker>,
    /// Whether a task gives out the turns.
    rotates: bool,
}

impl<R: Runtime> Default for ElectionTurns<R> {
    fn default() -> Self {
        ElectionTurns(Mutex::new(Seekers {
            most: 1,
            active: BTreeMap::new(),
            waiting: VecDeque::new(),
            rotates: false,
        }))
    }
}

impl<R: Runtime> ElectionTurns<R> {
    fn lock(&self) -> MutexGuard<'_, Seekers<R>> {
        self.0.lock().unpoisoned()
    }

    /// A replica looks for a leader from now on; it is told whether it has to wait for its turn.
    pub(crate) fn enter(
        self: &Arc<Self>,
        group: GroupId,
        set_waiting: Box<dyn Fn(bool) + Send + Sync>,
        most: usize,
    ) {
        let seeker = Seeker { group, set_waiting };
        let mut seekers = self.lock();
        seekers.most = most;
        if seekers.active.len() < most && seekers.waiting.is_empty() {
            seekers.active.insert(group, (seeker, R::Instant::now()));
            return;
        }
        (seeker.set_waiting)(true);
        seekers.waiting.push_back(seeker);
        if !std::mem::replace(&mut seekers.rotates, true) {
            drop(R::spawn(rotate(self.clone())));
        }
    }

    /// The replica of a group has a leader, or stops.
    pub(crate) fn leave(&self, group: GroupId) {
        let mut seekers = self.lock();
        if seekers.active.remove(&group).is_none() {
            seekers.waiting.retain(|waiting| waiting.group != group);
        }
    }

    /// Gives free turns, and those that are over, to the replicas that wait; `false` when none does.
    fn rotate(&self) -> bool {
        let mut seekers = self.lock();
        let now = R::Instant::now();
        let over: Vec<_> = seekers.active.extract_if(.., |_, (_, since)| now - *since >= TURN).collect();
        for (_, (seeker, _)) in over {
            (seeker.set_waiting)(true);
            seekers.waiting.push_back(seeker);
        }
        while seekers.active.len() < seekers.most
            && let Some(next) = seekers.waiting.pop_front()
        {
            (next.set_waiting)(false);
            seekers.active.insert(next.group, (next, now));
        }
        seekers.rotates = !seekers.waiting.is_empty();
        seekers.rotates
    }
}

async fn rotate<R: Runtime>(turns: Arc<ElectionTurns<R>>) {
    while turns.rotate() {
        R::sleep(CHECK_INTERVAL).await;
    }
}
