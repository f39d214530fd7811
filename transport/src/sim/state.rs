//! State of the simulated network: sessions, their declarations, and messages in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::mpsc;

use super::faults::{Faults, SimStats};
use crate::KeyExpr;
use crate::session::{LivenessHandler, Priority, QueryHandler, Reply, SampleHandler};
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;

/// The network.
pub struct SimNetwork {
    pub(super) timer: Arc<dyn Timer>,
    pub(super) state: Mutex<State>,
}

impl fmt::Debug for SimNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimNetwork").finish_non_exhaustive()
    }
}

impl SimNetwork {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

/// For determinism, all random values are drawn under one lock and every table is ordered.
pub(super) struct State {
    pub(super) rng: StdRng,
    pub(super) faults: Faults,
    pub(super) nodes: Vec<Node>,
    pub(super) next_id: u64,
    pub(super) blocked: BTreeSet<(usize, usize)>,
    /// Time at which each link was blocked, keyed by its sorted ends.
    pub(super) blocked_since: BTreeMap<(usize, usize), Duration>,
    /// Closed links, keyed by their sorted ends.
    pub(super) closed: BTreeSet<(usize, usize)>,
    /// Additional latency of links, keyed by their sorted ends.
    pub(super) distances: BTreeMap<(usize, usize), Duration>,
    pub(super) queues: BTreeMap<Way, Queue>,
    /// Time until which each direction of a link is busy with earlier messages.
    pub(super) busy: BTreeMap<(usize, usize), Duration>,
    pub(super) pending: BTreeMap<u64, PendingQuery>,
    pub(super) stats: SimStats,
}

/// The action that runs at the receiver; runs twice for a duplicate.
pub(super) type Arrival = Arc<dyn Fn(&Arc<SimNetwork>) + Send + Sync>;

/// A direction of a link and a priority: the unit of ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Way {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) priority: u8,
}

impl Way {
    pub(super) fn new(from: usize, to: usize, priority: Priority) -> Self {
        Way { from, to, priority: priority as u8 }
    }
}

/// Messages in flight, in order.
pub(super) struct Queue {
    /// Distinguishes this queue from an earlier one of the same way whose link has closed.
    pub(super) id: u64,
    pub(super) messages: VecDeque<Arrival>,
    pub(super) last: Duration,
    /// Number of deliveries stalled because the way was blocked.
    pub(super) stalled: usize,
    /// Held during a delivery, so that the next one cannot overtake it on another thread.
    pub(super) order: Arc<Mutex<()>>,
}

/// One session's side of the network.
#[derive(Default)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) open: bool,
    pub(super) declared: Declared,
}

/// Declarations by id.
#[derive(Default)]
pub(super) struct Declared {
    pub(super) servers: BTreeMap<u64, Server>,
    pub(super) subscribers: BTreeMap<u64, (KeyExpr<'static>, SampleHandler)>,
    pub(super) tokens: BTreeMap<u64, KeyExpr<'static>>,
    pub(super) watchers: BTreeMap<u64, Arc<Watcher>>,
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) key: KeyExpr<'static>,
    pub(super) complete: bool,
    pub(super) handler: QueryHandler,
}

/// Tokens in key order.
pub(super) type Tokens = BTreeMap<String, KeyExpr<'static>>;

/// A presence watcher, notified of differences between the tokens it knows and the visible ones.
pub(super) struct Watcher {
    pub(super) key: KeyExpr<'static>,
    pub(super) handler: LivenessHandler,
    pub(super) known: Mutex<Tokens>,
}

impl Watcher {
    pub(super) fn new(key: KeyExpr<'static>, handler: LivenessHandler) -> Arc<Self> {
        Arc::new(Watcher { key, handler, known: Mutex::default() })
    }
}

/// A query in flight.
pub(super) struct PendingQuery {
    pub(super) caller: usize,
    pub(super) replies: mpsc::UnboundedSender<Vec<Reply>>,
    /// The servers that have not finished the query, by session and declaration.
    pub(super) waiting: BTreeSet<(usize, u64)>,
}

pub(super) fn ends(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

impl State {
    pub(super) fn new(rng: StdRng) -> Self {
        State {
            rng,
            faults: Faults::default(),
            nodes: Vec::new(),
            next_id: 0,
            blocked: BTreeSet::new(),
            blocked_since: BTreeMap::new(),
            closed: BTreeSet::new(),
            distances: BTreeMap::new(),
            queues: BTreeMap::new(),
            busy: BTreeMap::new(),
            pending: BTreeMap::new(),
            stats: SimStats::default(),
        }
    }

    pub(super) fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub(super) fn open(&mut self, name: &str) -> usize {
        self.nodes.push(Node { name: name.to_owned(), open: true, ..Node::default() });
        self.nodes.len() - 1
    }

    pub(super) fn node(&self, name: &str) -> Option<usize> {
        self.nodes.iter().rposition(|node| node.name == name)
    }

    /// Returns whether both sessions are open and the link between them is not closed.
    pub(super) fn linked(&self, one: usize, other: usize) -> bool {
        self.nodes[one].open && self.nodes[other].open && !self.closed.contains(&ends(one, other))
    }

    /// Returns the tokens visible to a session.
    pub(super) fn visible(&self, node: usize, key: &KeyExpr<'static>) -> Tokens {
        (0..self.nodes.len())
            .filter(|other| self.linked(node, *other))
            .flat_map(|other| self.nodes[other].declared.tokens.values())
            .filter(|token| key.intersects(token))
            .map(|token| (token.to_string(), token.clone()))
            .collect()
    }

    pub(super) fn draw(&mut self, range: &RangeInclusive<Duration>) -> Duration {
        let nanos = |duration: &Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let (low, high) = (nanos(range.start()), nanos(range.end()));
        Duration::from_nanos(self.rng.random_range(low..=high.max(low)))
    }

    pub(super) fn latency(&mut self, from: usize, to: usize) -> Duration {
        if from == to {
            Duration::ZERO
        } else {
            self.delay() + self.distances.get(&ends(from, to)).copied().unwrap_or_default()
        }
    }

    /// Draws a random latency.
    pub(super) fn delay(&mut self) -> Duration {
        let range = self.faults.latency.clone();
        self.draw(&range)
    }

    /// Returns the queueing and transmission time of a message of `bytes` bytes.
    pub(super) fn passage(&mut self, way: Way, bytes: usize, now: Duration) -> Duration {
        let Some(rate) = self.faults.rate.filter(|_| way.from != way.to) else { return Duration::ZERO };
        let busy = self.busy.entry((way.from, way.to)).or_default();
        *busy = (*busy).max(now) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        *busy - now
    }

    pub(super) fn chance(&mut self, part: f64) -> bool {
        part > 0.0 && self.rng.random_bool(part.min(1.0))
    }

    pub(super) fn queue(&mut self, way: Way) -> &mut Queue {
        let fresh = self.next_id + 1;
        let queue = self.queues.entry(way).or_insert_with(|| Queue {
            id: fresh,
            messages: VecDeque::new(),
            last: Duration::ZERO,
            stalled: 0,
            order: Arc::default(),
        });
        self.next_id = self.next_id.max(queue.id);
        queue
    }
}
