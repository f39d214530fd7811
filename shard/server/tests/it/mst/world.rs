//! Simulated replicas with skewed clocks, a network that delays, duplicates and drops messages, and a
//! reference model to compare with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::replication::mst::{Entry, Exchange, MstTable, Stamp, answer, push};
use odgm_shard_server::state::{Command, Operation, Selection};
use odgm_storage::data::{ApplicationDataStorage, Durability};

use super::{NOW, RID_WINDOW_MS, SECOND, delete, key, put, storage};

pub(super) const REPLICAS: usize = 3;

/// An event in a schedule.
#[derive(Debug, Clone)]
pub(super) enum Event {
    Put {
        at: usize,
        key: usize,
    },
    Lasting {
        at: usize,
        key: usize,
        ms: u64,
    },
    Delete {
        at: usize,
        key: usize,
    },
    /// Expires the keys that are due.
    Expire {
        at: usize,
    },
    /// An exchange that is interrupted after `until` messages. Some of them are delivered again later.
    Exchange {
        leader: usize,
        other: usize,
        until: usize,
        kept: u8,
    },
    /// Delivers a previously sent message, possibly as a duplicate.
    Deliver {
        message: usize,
        again: bool,
    },
    /// The process crashes and restarts.
    Crash {
        at: usize,
    },
    /// The replica becomes unreachable; `Return` makes it reachable again.
    Leave {
        at: usize,
    },
    Return {
        at: usize,
    },
    Wait {
        ms: u64,
    },
    /// Sets the wall clock of a replica.
    SetClock {
        at: usize,
        skew_ms: i64,
    },
}

struct Replica {
    storage: Arc<dyn ApplicationDataStorage>,
    table: MstTable,
    /// Offset of the replica's clock from the true time.
    skew: i64,
    away: bool,
}

/// A write to a slot. The greatest one wins.
type Written = (Stamp, bool, Option<Bytes>);

pub(super) struct World {
    replicas: Vec<Replica>,
    now: u64,
    under_way: Vec<(usize, usize, Bytes)>,
    /// The writes of all replicas.
    written: BTreeMap<Vec<u8>, Written>,
    writes: u64,
    /// Injected bug: tombstones are removed without waiting for unreachable replicas.
    forgetful: bool,
}

pub(super) const KEYS: [&str; 6] = ["a", "a/x", "a/y", "b", "b/x", "c"];

impl World {
    pub(super) fn new(skews_ms: [i64; REPLICAS], forgetful: bool) -> Self {
        let replica = |(at, skew): (usize, i64)| {
            let storage = storage();
            let table = MstTable::open(storage.clone(), ReplicaId(at as u64 + 1)).unwrap();
            Replica { storage, table, skew, away: false }
        };
        World {
            replicas: skews_ms.into_iter().enumerate().map(replica).collect(),
            now: NOW,
            under_way: Vec::new(),
            written: BTreeMap::new(),
            writes: 0,
            forgetful,
        }
    }

    fn now(&self, at: usize) -> u64 {
        let skew = self.replicas[at].skew * (SECOND / 1000) as i64;
        self.now.saturating_add_signed(skew)
    }

    fn id(at: usize) -> ReplicaId {
        ReplicaId(at as u64 + 1)
    }

    fn pass(&mut self, ms: u64) {
        self.now += ms * (SECOND / 1000);
    }

    pub(super) fn happen(&mut self, event: Event) {
        self.pass(1);
        match event {
            Event::Put { at, key } => {
                self.writes += 1;
                let command = put(KEYS[key], &format!("{at}-{}", self.writes));
                self.write(at, command);
            }
            Event::Lasting { at, key, ms } => {
                self.writes += 1;
                let mut command = put(KEYS[key], &format!("{at}-{}", self.writes));
                if let Operation::Put { ttl_ms, .. } = &mut command.operation {
                    *ttl_ms = Some(ms);
                }
                self.write(at, command);
            }
            Event::Delete { at, key } => self.write(at, delete(KEYS[key])),
            Event::Expire { at } => self.expire(at),
            Event::Exchange { leader, other, until, kept } => {
                self.exchange(leader, other, until, kept);
            }
            Event::Deliver { message, again } => self.deliver(message, again),
            Event::Crash { at } => {
                let Replica { storage, table, .. } = &mut self.replicas[at];
                *table = MstTable::open(storage.clone(), Self::id(at)).unwrap();
            }
            Event::Leave { at } => self.replicas[at].away = true,
            Event::Return { at } => self.replicas[at].away = false,
            Event::Wait { ms } => self.pass(ms),
            Event::SetClock { at, skew_ms } => self.set_clock(at, skew_ms),
        }
        (0..REPLICAS).for_each(|at| self.collect(at));
    }

    fn write(&mut self, at: usize, command: Command) {
        let now = self.now(at);
        let table = &mut self.replicas[at].table;
        let written = table.write(vec![command.clone()], now, RID_WINDOW_MS, Durability::Now).unwrap();
        // A writer sees its own write, regardless of which clock stamped the previous value.
        match command.operation {
            Operation::Put { key, value, .. } => {
                assert_eq!(table.view().get(&key).unwrap().map(|record| record.value), Some(value));
            }
            Operation::Delete { key, .. } => assert_eq!(table.view().get(&key).unwrap(), None),
            _ => {}
        }
        self.spread(at, written.entries);
    }

    fn set_clock(&mut self, at: usize, skew_ms: i64) {
        let by_ms = skew_ms - self.replicas[at].skew;
        self.replicas[at].skew = skew_ms;
        let now = self.now(at);
        self.replicas[at].table.clock_stepped(by_ms, now).unwrap();
        while let Some(moved) = self.replicas[at].table.move_deadlines(now, Durability::Now).unwrap() {
            self.spread(at, moved.entries);
        }
    }

    fn expire(&mut self, at: usize) {
        let now = self.now(at);
        let keys = KEYS.map(key);
        let written = self.replicas[at].table.expire(&keys, now, Durability::Now).unwrap();
        self.spread(at, written.entries);
    }

    /// Records the written entries and sends them to the other replicas.
    fn spread(&mut self, at: usize, entries: Vec<Entry>) {
        for entry in &entries {
            let fresh = (entry.stamp(), entry.value().is_none(), entry.value().map(|v| v.payload.clone()));
            let known = self.written.entry(entry.slot().to_vec()).or_insert_with(|| fresh.clone());
            if (fresh.0, fresh.1) > (known.0, known.1) {
                *known = fresh;
            }
        }
        let now = self.now(at);
        for message in push(&mut self.replicas[at].table, entries, now) {
            for other in (0..REPLICAS).filter(|other| *other != at) {
                self.under_way.push((at, other, message.clone()));
            }
        }
    }

    fn deliver(&mut self, message: usize, again: bool) {
        if self.under_way.is_empty() {
            return;
        }
        let at = message % self.under_way.len();
        let (from, to, bytes) =
            if again { self.under_way[at].clone() } else { self.under_way.swap_remove(at) };
        if !self.replicas[to].away {
            let now = self.now(to);
            answer(&mut self.replicas[to].table, Self::id(from), &bytes, now).unwrap();
        }
    }

    /// Returns whether the exchange completed and the replicas were equal from the start.
    fn exchange(&mut self, leader: usize, other: usize, until: usize, kept: u8) -> bool {
        if leader == other || self.replicas[leader].away || self.replicas[other].away {
            return false;
        }
        let mut exchange = Exchange::new(Self::id(other));
        for step in 0..until {
            let now = self.now(leader);
            let Some(request) = exchange.next(&mut self.replicas[leader].table, true, now).unwrap() else {
                return exchange.was_equal();
            };
            if step % 3 == usize::from(kept) {
                self.under_way.push((leader, other, request.clone()));
            }
            self.pass(1);
            let now = self.now(other);
            let (response, _) =
                answer(&mut self.replicas[other].table, Self::id(leader), &request, now).unwrap();
            if step + 1 == until {
                break; // the response is lost
            }
            let now = self.now(leader);
            exchange.answered(&mut self.replicas[leader].table, &response, now).unwrap();
        }
        false
    }

    fn collect(&mut self, at: usize) {
        let others: BTreeSet<ReplicaId> = (0..REPLICAS)
            .filter(|other| *other != at && !(self.forgetful && self.replicas[*other].away))
            .map(Self::id)
            .collect();
        let now = self.now(at);
        self.replicas[at].table.collect_tombstones(&others, now).unwrap();
    }

    /// Returns the expected final value of each key.
    fn truth(&self) -> BTreeMap<String, Bytes> {
        let mut truth = BTreeMap::new();
        for (slot, (stamp, _, value)) in &self.written {
            let zero = slot.iter().position(|byte| *byte == 0).unwrap();
            let (object, tag, entry) = (&slot[..zero], slot[zero + 1], &slot[zero + 2..]);
            let tombstone = self.written.get(&[object, &[0, 0][..]].concat());
            let is_deleted = tombstone.is_some_and(|(tombstone, ..)| tombstone >= stamp);
            if let Some(value) = value.clone().filter(|_| tag != 0 && !is_deleted) {
                let object = String::from_utf8(object.to_vec()).unwrap();
                let entry = String::from_utf8(entry.to_vec()).unwrap();
                let path = if tag == 1 { object } else { format!("{object}/{entry}") };
                truth.insert(path, value);
            }
        }
        truth
    }

    fn held(&self, at: usize) -> BTreeMap<String, Bytes> {
        let (view, all) = (self.replicas[at].table.view(), Selection::all());
        let listed = view.list(&all, None).map(|row| {
            let (key, record) = row.unwrap();
            let path = match &key.entry {
                None => key.object.to_string(),
                Some(entry) => format!("{}/{entry}", key.object),
            };
            (path, record.value.payload)
        });
        listed.collect()
    }

    fn rounds(&mut self, rounds: usize) -> bool {
        let mut equal = false;
        for _ in 0..rounds {
            self.pass(1000);
            equal = true;
            for at in 0..REPLICAS {
                for other in at + 1..REPLICAS {
                    equal &= self.exchange(at, other, usize::MAX, 9);
                }
            }
            (0..REPLICAS).for_each(|at| self.collect(at));
        }
        equal
    }

    /// Reconnects all replicas, lets them converge without message loss, and reports any discrepancy.
    pub(super) fn settle(mut self) -> Result<(), String> {
        self.replicas.iter_mut().for_each(|replica| replica.away = false);
        self.pass(5000);
        (0..REPLICAS).for_each(|at| self.expire(at));
        let truth = |world: &Self, when: &str| {
            for at in 0..REPLICAS {
                let (held, truth) = (world.held(at), world.truth());
                if held != truth {
                    return Err(format!("replica {at} {when} holds {held:?}, written was {truth:?}"));
                }
                let reopened = MstTable::open(world.replicas[at].storage.clone(), Self::id(at)).unwrap();
                if reopened.root() != world.replicas[at].table.root() {
                    return Err(format!("replica {at} {when} has another tree than its rows"));
                }
            }
            Ok(())
        };
        if !(0..8).any(|_| self.rounds(1)) {
            return Err("the replicas still differ".to_owned());
        }
        truth(&self, "after the exchanges")?;
        // A tombstone stamped by a clock that was an hour ahead is removed once all clocks have passed its
        // timestamp.
        self.pass(3 * 3_600_000);
        let tombstones = |world: &Self| -> Vec<u64> {
            world.replicas.iter().map(|replica| replica.table.tombstones()).collect()
        };
        let forgotten = (0..8).any(|_| {
            self.rounds(1);
            tombstones(&self).iter().all(|kept| *kept == 0)
        });
        if !forgotten {
            let kept = tombstones(&self);
            return Err(format!("tombstones that all have seen are kept: {kept:?}"));
        }
        while !self.under_way.is_empty() {
            self.deliver(0, false);
        }
        truth(&self, "after the last late message")
    }
}
