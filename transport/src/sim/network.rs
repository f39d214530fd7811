//! The links: order, latency, faults, partitions.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::faults::Scope;
use super::state::{Arrival, Queue, SimNetwork, Way, ends};
use crate::unpoisoned::Unpoisoned;

impl SimNetwork {
    /// Sends a message with a payload of `bytes` bytes over a link. `scope` is the narrowest fault scope that
    /// includes the message; with `None` it is exempt from random faults.
    pub(super) fn send(self: &Arc<Self>, way: Way, bytes: usize, scope: Option<Scope>, arrival: Arrival) {
        let mut state = self.lock();
        if !state.linked(way.from, way.to) {
            state.stats.lost += 1;
            return;
        }
        let faulty = way.from != way.to && scope.is_some_and(|scope| scope <= state.faults.scope);
        let faults = state.faults.clone();
        if faulty && state.chance(faults.loss) {
            state.stats.lost += 1;
            return;
        }
        let now = self.timer.now();
        let latency = state.latency(way.from, way.to) + state.passage(way, bytes, now);
        let aside = faulty && state.chance(faults.reorder);
        let twice = faulty && state.chance(faults.duplicate);
        let late = latency * state.rng.random_range(1..=4);
        let queue = state.queue(way);
        let id = queue.id;
        if !aside {
            queue.messages.push_back(arrival.clone());
            queue.last = queue.last.max(now + latency);
        }
        let due = queue.last.saturating_sub(now);
        state.stats.reordered += u64::from(aside);
        state.stats.duplicated += u64::from(twice);
        drop(state);
        if !aside {
            self.after(due, move |network| network.arrive(way, id));
        }
        for _ in 0..u32::from(aside) + u32::from(twice) {
            let arrival = arrival.clone();
            self.after(late, move |network| network.arrive_aside(way, &arrival));
        }
    }

    /// Delivers the first queued message of a way, or stalls it until the way is unblocked.
    fn arrive(self: &Arc<Self>, way: Way, id: u64) {
        let same = |queue: &&mut Queue| queue.id == id;
        let Some(order) = self.lock().queues.get_mut(&way).filter(same).map(|queue| queue.order.clone())
        else {
            return;
        };
        let _order = order.lock().unpoisoned();
        let arrival = {
            let mut state = self.lock();
            let blocked = state.blocked.contains(&(way.from, way.to));
            let Some(queue) = state.queues.get_mut(&way).filter(same) else { return };
            if blocked {
                queue.stalled += 1;
                return;
            }
            let arrival = queue.messages.pop_front();
            state.stats.delivered += u64::from(arrival.is_some());
            arrival
        };
        if let Some(arrival) = arrival {
            arrival(self);
        }
    }

    fn arrive_aside(self: &Arc<Self>, way: Way, arrival: &Arrival) {
        {
            let mut state = self.lock();
            if state.blocked.contains(&(way.from, way.to)) || !state.linked(way.from, way.to) {
                state.stats.lost += 1;
                return;
            }
            state.stats.delivered += 1;
        }
        arrival(self);
    }

    pub(super) fn block_nodes(self: &Arc<Self>, from: usize, to: usize) {
        let pair = ends(from, to);
        let now = self.timer.now();
        let lease = {
            let mut state = self.lock();
            if from == to || !state.blocked.insert((from, to)) || state.blocked_since.contains_key(&pair) {
                return;
            }
            state.blocked_since.insert(pair, now);
            state.faults.lease
        };
        self.after(lease, move |network| {
            if network.lock().blocked_since.get(&pair) == Some(&now) {
                network.close_link(pair);
            }
        });
    }

    pub(super) fn unblock_nodes(self: &Arc<Self>, from: usize, to: usize) {
        let pair = ends(from, to);
        let (stalled, reopen) = {
            let mut state = self.lock();
            if !state.blocked.remove(&(from, to)) {
                return;
            }
            let open = !state.blocked.contains(&(to, from));
            if open {
                state.blocked_since.remove(&pair);
            }
            let mut stalled = Vec::new();
            for (way, queue) in &mut state.queues {
                if (way.from, way.to) == (from, to) {
                    stalled.push((*way, queue.id, std::mem::take(&mut queue.stalled)));
                }
            }
            let range = state.faults.reconnect.clone();
            let reopen = (open && state.closed.contains(&pair)).then(|| state.draw(&range));
            (stalled, reopen)
        };
        for (way, id, count) in stalled {
            for _ in 0..count {
                self.after(Duration::ZERO, move |network| network.arrive(way, id));
            }
        }
        if let Some(delay) = reopen {
            self.after(delay, move |network| network.reopen_link(pair));
        }
    }

    fn close_link(self: &Arc<Self>, pair: (usize, usize)) {
        let lost = {
            let mut state = self.lock();
            state.closed.insert(pair);
            let ways: Vec<Way> =
                state.queues.keys().filter(|way| ends(way.from, way.to) == pair).copied().collect();
            let lost: Vec<Queue> = ways.iter().filter_map(|way| state.queues.remove(way)).collect();
            state.stats.lost += lost.iter().map(|queue| queue.messages.len() as u64).sum::<u64>();
            lost
        };
        // Drop outside the lock: a message's destructor may call back into the network.
        drop(lost);
        self.end_queries(|caller, server| ends(caller, server) == pair && caller != server);
        self.refresh(pair.0);
        self.refresh(pair.1);
    }

    fn reopen_link(self: &Arc<Self>, pair: (usize, usize)) {
        {
            let mut state = self.lock();
            if state.blocked_since.contains_key(&pair) || !state.closed.remove(&pair) {
                return;
            }
        }
        self.refresh(pair.0);
        self.refresh(pair.1);
    }

    pub(super) fn close_node(self: &Arc<Self>, node: usize) {
        let removed = {
            let mut state = self.lock();
            if !state.nodes[node].open {
                return;
            }
            state.nodes[node].open = false;
            std::mem::take(&mut state.nodes[node].declared)
        };
        drop(removed);
        self.end_queries(|caller, server| caller == node || server == node);
        self.presence_changed(node);
    }
}
