//! A simulated network whose sessions behave like zenoh's, driven by a [`Timer`] and a seed.
//!
//! The network has no threads, clock or randomness of its own: the same calls in the same order with the same
//! seed produce the same deliveries in the same order. Key expressions match by zenoh's rules. All sessions
//! are peers in one mesh.
//!
//! A link between two sessions behaves like a connection and preserves order within a priority. While a link
//! is blocked, messages queue up in it. If it stays blocked for a lease period, it closes: queued messages
//! are lost, queries over it end, and presence ends on both sides. Once healed, it reopens after a delay.
//! [`Faults`] add loss, duplication and reordering to the messages in their [`Scope`].

mod declared;
mod faults;
mod network;
mod query;
mod session;
mod state;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

pub use self::faults::{Faults, Scope, SimStats};
pub use self::session::SimSession;
pub use self::state::SimNetwork;
use self::state::State;
use crate::timer::Timer;

impl SimNetwork {
    /// Creates a network with no sessions.
    pub fn new(seed: u64, timer: Arc<dyn Timer>) -> Arc<Self> {
        let state = Mutex::new(State::new(StdRng::seed_from_u64(seed)));
        Arc::new(SimNetwork { timer, state })
    }

    /// Opens a session. A name refers to the session most recently opened with it.
    pub fn session(self: &Arc<Self>, name: &str) -> Arc<SimSession> {
        let node = self.lock().open(name);
        Arc::new(SimSession::new(self.clone(), node))
    }

    /// Sets the faults to inject from now on.
    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// Adds `latency` to each direction of the link between two sessions, in place of an earlier addition.
    pub fn slow_down(&self, one: &str, other: &str, latency: Duration) {
        let mut state = self.lock();
        if let Some((one, other)) = state.node(one).zip(state.node(other)) {
            state.distances.insert(state::ends(one, other), latency);
        }
    }

    /// Partitions the two groups from each other in both directions.
    pub fn partition(self: &Arc<Self>, one: &[&str], other: &[&str]) {
        for from in one {
            for to in other {
                self.block(from, to);
                self.block(to, from);
            }
        }
    }

    /// Blocks all traffic from one session to another. The reverse direction stays open until the link
    /// closes.
    pub fn block(self: &Arc<Self>, from: &str, to: &str) {
        let pair = {
            let state = self.lock();
            state.node(from).zip(state.node(to))
        };
        if let Some((from, to)) = pair {
            self.block_nodes(from, to);
        }
    }

    /// Unblocks all links.
    pub fn heal(self: &Arc<Self>) {
        let blocked: BTreeSet<(usize, usize)> = self.lock().blocked.clone();
        for (from, to) in blocked {
            self.unblock_nodes(from, to);
        }
    }

    /// Unblocks traffic from one session to another.
    pub fn unblock(self: &Arc<Self>, from: &str, to: &str) {
        let pair = {
            let state = self.lock();
            state.node(from).zip(state.node(to))
        };
        if let Some((from, to)) = pair {
            self.unblock_nodes(from, to);
        }
    }

    /// Ends a session as if its process had crashed: its handlers stop, the other sessions notice
    /// immediately, and messages already sent still arrive.
    pub fn crash(self: &Arc<Self>, name: &str) {
        let node = self.lock().node(name);
        if let Some(node) = node {
            self.close_node(node);
        }
    }

    /// Returns the statistics so far.
    pub fn stats(&self) -> SimStats {
        self.lock().stats
    }

    /// Runs `then` after a delay.
    fn after(self: &Arc<Self>, delay: Duration, then: impl FnOnce(&Arc<SimNetwork>) + Send + 'static) {
        let network = self.clone();
        let sleep = self.timer.sleep(delay);
        self.timer.spawn(Box::pin(async move {
            sleep.await;
            then(&network);
        }));
    }
}
