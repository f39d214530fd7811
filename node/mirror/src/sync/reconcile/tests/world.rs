//! A site and its robots, their clients, and the faults between any two calls of a sync.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{ObjectKey, Value};
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use super::cluster::{Cluster, Members};
use crate::problem::{Problem, Retry, Side};
use crate::sync::merge::Loss;
use crate::sync::plan::Step;
use crate::sync::reconcile::Written;
use crate::sync::side::Rules;
use crate::sync::version::Version;

/// The keys of one object.
pub(super) const KEYS: [&str; 3] = ["robot", "robot/arm", "robot/leg"];
const MEMBERS: [&str; 4] = ["a", "b", "c", "d"];
/// The index of the site. The robots follow.
pub(super) const SITE: usize = 0;
const HOUR_MS: u64 = 3_600_000;

/// What the clients of a cluster do.
#[derive(Clone, Copy, PartialEq, Default)]
pub(super) enum Clients {
    #[default]
    Readers,
    /// They switch a member of their own between two numbers, so nothing conflicts.
    Owners,
    /// They write unique numbers anywhere, and delete.
    Rivals,
    /// They merge unique numbers into the values that exist, which keeps the deadlines.
    Mergers,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// Histories and whole clusters are lost.
    Losses,
    /// Keys get TTLs, and these clocks step, jump at a restart, or miss a downtime.
    RobotClocks,
    SiteClock,
    /// The site is replaced by a standby that has everything.
    Promotion,
    /// The site is replaced by an earlier state, from a backup, a standby or a disk.
    Restore,
    /// A defect: the sync takes the expiry of a key for a delete.
    BlindToExpiry,
    /// A defect: the sync discards the agreed values when an identity changes.
    Forgetful,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Setup {
    pub(super) robots: usize,
    pub(super) on_robots: Clients,
    pub(super) at_site: Clients,
    pub(super) faults: &'static [Fault],
    pub(super) rules: Rules,
    pub(super) is_traced: bool,
}

/// What has happened.
#[derive(Default)]
pub(super) struct Log {
    pub(super) listed: Vec<(ObjectKey, Loss)>,
    /// The writes of the syncs: the cluster, and what the key was before.
    pub(super) writes: Vec<(usize, Version, Step)>,
    /// The state of the clusters after each change, for the report of a violation.
    pub(super) trace: Vec<(String, String)>,
    /// The last unique number.
    pub(super) last: u64,
    /// The numbers that a client replaced or deleted, and those that were only on a side that lost them.
    pub(super) superseded: BTreeSet<u64>,
    pub(super) wiped: BTreeSet<u64>,
    /// What the owners wrote last.
    pub(super) owned: BTreeMap<ObjectKey, Members>,
}

pub(super) struct World {
    pub(super) random: StdRng,
    pub(super) setup: Setup,
    pub(super) is_calm: bool,
    pub(super) elapsed_ms: u64,
    pub(super) clusters: Vec<Cluster>,
    backup: Option<Cluster>,
    pub(super) delayed: Vec<(usize, ObjectKey, Step, Uuid)>,
    pub(super) log: Log,
}

pub(super) fn killed() -> Problem {
    Side::Local.problem(Retry::Always, "killed")
}

impl World {
    pub(super) fn new(mut random: StdRng, setup: Setup) -> Self {
        // Each clock shows any time from 1970 on.
        let clusters = (0..=setup.robots)
            .map(|_| Cluster::new(random.random(), random.random_range(1..1 << 40)))
            .collect();
        World {
            random,
            setup,
            is_calm: false,
            elapsed_ms: 0,
            clusters,
            backup: None,
            delayed: Vec::new(),
            log: Log::default(),
        }
    }

    pub(super) fn has(&self, fault: Fault) -> bool {
        self.setup.faults.contains(&fault)
    }

    pub(super) fn disturb(&mut self) -> Result<(), Problem> {
        let at = self.random.random_range(0..self.clusters.len());
        let has_wrong_clock = self.has(if at == SITE { Fault::SiteClock } else { Fault::RobotClocks });
        let ms = self.random.random_range(1..=12) * HOUR_MS / 4;
        let id = self.random.random();
        let now_ms = self.clusters[SITE].now_ms + 1;
        let event = self.random.random_range(0..400);
        match event {
            _ if self.is_calm => {}
            0..24 => self.client(at),
            24..32 => self.deliver(),
            32..44 => return Err(killed()),
            44..52 if self.has(Fault::Losses) => {
                self.clusters[at].compacted = self.clusters[at].mark().revision
            }
            52 if self.has(Fault::Losses) => self.replace(at, Cluster::new(id, now_ms)),
            53..57 if has_wrong_clock => self.clusters[at].step(ms),
            57..61 if has_wrong_clock => self.clusters[at].pass(ms),
            61..63 => self.pass(ms / 4, has_wrong_clock.then_some(at)),
            63 if self.has(Fault::Promotion) => self.replace(SITE, self.clusters[SITE].copied(id, ms)),
            64..66 if self.has(Fault::Restore) => match self.backup.take() {
                None => self.backup = Some(self.clusters[SITE].clone()),
                Some(backup) if id.is_multiple_of(2) => self.replace(SITE, backup.copied(id, ms)),
                Some(backup) => self.replace(SITE, backup.recovered(id, now_ms)),
            },
            _ => {}
        }
        self.trace(format_args!("event {event} at {at}"));
        Ok(())
    }

    fn trace(&mut self, cause: std::fmt::Arguments<'_>) {
        if !self.setup.is_traced {
            return;
        }
        let describe = |cluster: &Cluster| {
            let keys = cluster.values.keys().map(|key| {
                format!("{key}={:?}+{}m", cluster.members(key), cluster.version(key).ttl_ms() / 60_000)
            });
            format!("{:02x}: {}", cluster.id as u8, Vec::from_iter(keys).join(" "))
        };
        let state = Vec::from_iter(self.clusters.iter().map(describe)).join(" | ");
        if self.log.trace.last().is_none_or(|(_, last)| *last != state) {
            self.log.trace.push((cause.to_string(), state));
        }
    }

    /// Lets time elapse, except for a cluster that is off and will not know for how long.
    pub(super) fn pass(&mut self, ms: u64, off: Option<usize>) {
        self.elapsed_ms += ms;
        self.clusters
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| Some(*at) != off)
            .for_each(|(_, cluster)| cluster.pass(ms));
    }

    fn replace(&mut self, at: usize, next: Cluster) {
        let lost = std::mem::replace(&mut self.clusters[at], next).numbers();
        self.log.wiped.extend(&lost - &self.clusters.iter().flat_map(Cluster::numbers).collect());
        self.delayed.retain(|(to, ..)| *to != at);
    }

    pub(super) fn deliver(&mut self) {
        if let Some((at, key, step, rid)) = self.delayed.pop()
            && !self.clusters[at].requests.contains(&rid)
        {
            self.write(at, &key, &step, rid);
        }
    }

    pub(super) fn write(&mut self, at: usize, key: &ObjectKey, step: &Step, rid: Uuid) -> Written {
        let before = self.clusters[at].version(key);
        self.clusters[at].requests.insert(rid);
        let written = self.clusters[at].write(key, step);
        self.log.writes.extend(matches!(written, Written::Done(..)).then(|| (at, before, step.clone())));
        self.trace(format_args!("sync of {key} to {at}"));
        written
    }

    fn client(&mut self, at: usize) {
        let has_ttls = self.has(Fault::RobotClocks) || self.has(Fault::SiteClock);
        let mut ttl_ms = u64::from(has_ttls) * self.random.random_range(0..4) * HOUR_MS;
        let key = KEYS[self.random.random_range(0..3)].parse().unwrap();
        let member = MEMBERS[self.random.random_range(0..2)];
        let choice = self.random.random_range(0..6);
        let cluster = &mut self.clusters[at];
        let before = cluster.numbers();
        let mut members = cluster.members(&key);
        match (if at == SITE { self.setup.at_site } else { self.setup.on_robots }, choice) {
            (Clients::Readers, _) => return,
            (Clients::Mergers, _) if members.is_empty() => return,
            (Clients::Owners, _) => {
                members.insert(MEMBERS[at].into(), choice % 2);
                self.log.owned.entry(key.clone()).or_default().insert(MEMBERS[at].into(), choice % 2);
            }
            (Clients::Rivals, 0) => members.clear(),
            (Clients::Rivals, 1) => drop(members.remove(member)),
            (clients, _) => {
                self.log.last += 1;
                members.insert(member.into(), self.log.last);
                ttl_ms = if clients == Clients::Mergers { cluster.version(&key).ttl_ms() } else { ttl_ms };
            }
        }
        let payload = serde_json::to_vec(&members).unwrap().into();
        cluster.set(&key, (!members.is_empty()).then(|| Value { payload, ..Value::default() }), ttl_ms);
        self.log.superseded.extend(&before - &cluster.numbers());
    }
}
