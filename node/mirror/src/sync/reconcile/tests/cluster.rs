//! A model of a collection with one object, and its log time.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_client::Identity;
use odgm_shard_protocol::model::Ancestor;
use odgm_shard_protocol::model::clock::{ClockStep, deadline_after};
use odgm_shard_protocol::object::{ObjectKey, Value};
use serde_json::json;
use uuid::Uuid;

use crate::sync::plan::Step;
use crate::sync::reconcile::Written;
use crate::sync::version::{Mark, Stamp, Version};

pub(super) type Members = BTreeMap<String, u64>;

#[derive(Clone, Default)]
pub(super) struct Cluster {
    /// The origin and the incarnation.
    pub(super) id: u128,
    ancestors: Vec<Ancestor>,
    inherited_until: u64,
    pub(super) values: BTreeMap<ObjectKey, (Value, Stamp)>,
    /// With their commit times. The change with revision 1 comes first.
    pub(super) history: Vec<(ObjectKey, Option<Value>, u64)>,
    pub(super) compacted: u64,
    pub(super) requests: BTreeSet<Uuid>,
    pub(super) now_ms: u64,
    steps: Vec<ClockStep>,
}

fn ntp64(ms: u64) -> u64 {
    (u128::from(ms) << 32).div_ceil(1000) as u64
}

impl Cluster {
    pub(super) fn new(id: u128, now_ms: u64) -> Self {
        Cluster { id, now_ms, ..Cluster::default() }
    }

    /// Returns a promoted standby or a restored backup of this state, which has its own commit times.
    pub(super) fn copied(&self, id: u128, now_ms: u64) -> Self {
        let mut copy = Cluster::new(id, now_ms);
        self.values
            .iter()
            .for_each(|(key, (value, _))| copy.set(key, Some(value.clone()), self.version(key).ttl_ms()));
        Cluster {
            ancestors: self.lineage(vec![self.mark().revision]),
            inherited_until: copy.commit_time(),
            ..copy
        }
    }

    /// Returns this state as it is recovered from a disk.
    pub(super) fn recovered(&self, id: u128, now_ms: u64) -> Self {
        Cluster {
            id,
            now_ms,
            ancestors: self.lineage(Vec::new()),
            inherited_until: self.commit_time(),
            ..self.clone()
        }
    }

    fn lineage(&self, revisions: Vec<u64>) -> Vec<Ancestor> {
        let id = format!("{:032x}", self.id);
        let own = Ancestor { origin: id.clone(), incarnation: id, hash: "crc32".into(), revisions };
        [own].into_iter().chain(self.ancestors.clone()).collect()
    }

    pub(super) fn identity(&self) -> Identity {
        let id = format!("{:032x}", self.id);
        let meta = json!({
            "collection": "c", "partitions": 1, "hash": "crc32", "replication": "raft", "shards": [],
            "incarnation": id, "origin": id, "ancestors": self.ancestors,
        });
        serde_json::from_value(meta).unwrap()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { incarnation: self.id.to_be_bytes(), revision: self.history.len() as u64 }
    }

    fn commit_time(&self) -> u64 {
        self.history.last().map_or(0, |(.., time)| *time)
    }

    /// Advances log time as if that much time had elapsed.
    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        for (key, (_, Stamp { written, deadline })) in self.values.clone() {
            if deadline > 0 && deadline_after(&self.steps, written, deadline) <= self.now_ms {
                self.set(&key, None, 0);
            }
        }
    }

    pub(super) fn step(&mut self, ms: u64) {
        self.steps.push(ClockStep { from: ntp64(self.now_ms), to: ntp64(self.now_ms) + ntp64(ms) });
        self.now_ms += ms;
    }

    pub(super) fn version(&self, key: &ObjectKey) -> Version {
        let (value, stamp) = self.values.get(key).cloned().unzip();
        Version {
            revision: value.is_some().then_some(self.mark().revision),
            is_inherited: stamp.is_some_and(|stamp| stamp.written <= self.inherited_until),
            value,
            stamp: stamp.unwrap_or_default(),
            now_ms: self.now_ms,
            steps: self.steps.clone(),
            mark: self.mark(),
        }
    }

    pub(super) fn set(&mut self, key: &ObjectKey, value: Option<Value>, ttl_ms: u64) {
        let time = ntp64(self.now_ms).max(self.commit_time() + 1);
        let is_hit = |other: &ObjectKey, _: &mut _| value.is_none() && (other == key || key.entry.is_none());
        self.history.extend(self.values.extract_if(.., is_hit).map(|(key, _)| (key, None, time)));
        if let Some(value) = value {
            self.history.push((key.clone(), Some(value.clone()), time));
            self.values.insert(key.clone(), (value, Stamp::of_put(time, ttl_ms)));
        }
    }

    pub(super) fn write(&mut self, key: &ObjectKey, step: &Step) -> Written {
        if self.version(key).revision != step.if_revision {
            return Written::Outdated;
        }
        self.set(key, step.value.clone(), step.ttl_ms);
        Written::Done(self.mark(), self.commit_time())
    }

    pub(super) fn members(&self, key: &ObjectKey) -> Members {
        self.values
            .get(key)
            .map(|(value, _)| serde_json::from_slice(&value.payload).unwrap())
            .unwrap_or_default()
    }

    pub(super) fn contents(&self) -> BTreeMap<ObjectKey, Value> {
        self.values.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
    }

    pub(super) fn numbers(&self) -> BTreeSet<u64> {
        self.values.keys().flat_map(|key| self.members(key).into_values()).collect()
    }
}
