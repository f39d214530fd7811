//! Election turns limit how many of a node's replicas seek a leader concurrently.
//!
//! After startup or the loss of a node, thousands of replicas may need a leader. Campaigning all at once,
//! they would slow each other down until no election completes. Most therefore wait with their ticks off;
//! they still vote, and follow any leader that is elected.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::object::GroupId;
use crate::runtime::Runtime;

/// Duration of a turn. It is limited because most of the group may be down while other groups wait.
const TURN: Duration = Duration::from_secs(3);
/// Interval between checks for expired turns.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The replicas of a node that are seeking a leader.
pub(crate) struct ElectionTurns<R: Runtime>(Mutex<Seekers<R>>);

/// A replica that is seeking a leader.
struct Seeker {
    group: GroupId,
    /// Notifies the replica whether it must wait for its turn.
    set_waiting: Box<dyn Fn(bool) + Send + Sync>,
}

struct Seekers<R: Runtime> {
    /// Maximum number of concurrent turns.
    most: usize,
    /// The replicas that have a turn, with its start time.
    active: BTreeMap<GroupId, (Seeker, R::Instant)>,
    waiting: VecDeque<Seeker>,
    /// Whether the task that assigns turns is running.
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

    /// Registers a replica that is seeking a leader; it is notified if it must wait for its turn.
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

    /// Unregisters a group's replica that has found a leader or is stopping.
    pub(crate) fn leave(&self, group: GroupId) {
        let mut seekers = self.lock();
        if seekers.active.remove(&group).is_none() {
            seekers.waiting.retain(|waiting| waiting.group != group);
        }
    }

    /// Assigns free and expired turns to waiting replicas; returns `false` if none is left waiting.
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
