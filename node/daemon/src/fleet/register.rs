//! The robots that the leader of the system shard knows, and which of their records are due to be stored.
//!
//! It reads no clock: `now` is the uptime of the node. Only the age of a loaded record comes from wall clocks.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::fleet::INTERVAL;
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::clones::Clones;
use super::record::{Record, start_of};
use crate::reports::fleet::{CONNECTED, Robot, SILENT, SyncStatus, UNKNOWN};

/// A sync is silent after it has missed three reports.
const SILENCE: Duration = INTERVAL.saturating_mul(3);
/// Maximum number and size of all records.
const MAX_RECORDS: usize = 10_000;
const MAX_BYTES: usize = 16 << 20;

/// Which records to store. Each scope includes the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that were never stored.
    New,
    /// Those in which more than time and progress has changed.
    Changed,
    /// All that differ from the stored ones.
    All,
}

#[derive(Debug, Default)]
pub(super) struct Register {
    entries: BTreeMap<ObjectKey, Entry>,
    /// The size of all records.
    bytes: usize,
    clones: Clones,
}

#[derive(Debug)]
struct Entry {
    record: Arc<Record>,
    stored: Option<Arc<Record>>,
    bytes: usize,
    /// When this node received or loaded the record, and its age at that time.
    known_since: Duration,
    initial_age: Duration,
}

impl Register {
    pub(super) fn load(mut records: Vec<Record>, now: Duration, unix_ms: u64) -> Self {
        let mut clones = Clones::default();
        records.sort_by_key(|record| record.received_unix_ms);
        records.iter().for_each(|record| clones.note(record));
        let entry = |record: Record| {
            let record = Arc::new(record);
            let entry = Entry {
                stored: Some(record.clone()),
                bytes: record.bytes(),
                known_since: now,
                initial_age: Duration::from_millis(unix_ms.saturating_sub(record.received_unix_ms)),
                record,
            };
            (entry.record.key(), entry)
        };
        let entries: BTreeMap<_, _> = records.into_iter().map(entry).collect();
        Register { bytes: entries.values().map(|entry| entry.bytes).sum(), entries, clones }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds or replaces the record of a sync, and returns whether the sync is new.
    pub(super) fn insert(&mut self, mut record: Record, now: Duration) -> Result<bool, Refusal> {
        self.clones.identify(&mut record)?;
        self.put(record, now, Duration::ZERO)
    }

    /// Adds the record of another site, unless the same start of its robot has reported here. After another start, this
    /// site may have given the id to a clone; that is identified again at its next report.
    pub(super) fn adopt(&mut self, record: Record, now: Duration, unix_ms: u64) -> Result<(), Refusal> {
        let has_reported = self.entries.get(&record.key()).is_some_and(|Entry { record: own, .. }| {
            !own.is_adopted && start_of(&own.report.lineage) == start_of(&record.report.lineage)
        });
        let age = Duration::from_millis(unix_ms.saturating_sub(record.received_unix_ms));
        if has_reported { Ok(()) } else { self.put(record, now, age).map(drop) }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.entries.values().map(|entry| &*entry.record)
    }

    fn put(&mut self, record: Record, now: Duration, initial_age: Duration) -> Result<bool, Refusal> {
        let (key, bytes) = (record.key(), record.bytes());
        let earlier = self.entries.get(&key);
        let total = self.bytes - earlier.map_or(0, |entry| entry.bytes) + bytes;
        if total > MAX_BYTES.max(self.bytes) || (earlier.is_none() && self.entries.len() >= MAX_RECORDS) {
            let message = "the site's list of robots is full: remove retired ones with `odgm fleet remove`";
            return Err(Refusal::new(Code::Quota, message));
        }
        let stored = earlier.and_then(|entry| entry.stored.clone());
        self.clones.note(&record);
        let entry = Entry { record: Arc::new(record), stored, bytes, known_since: now, initial_age };
        self.bytes = total;
        Ok(self.entries.insert(key, entry).is_none())
    }

    /// Returns the keys of the syncs that `robot` lists.
    pub(super) fn keys_of(&self, robot: &Robot) -> Vec<ObjectKey> {
        let is_listed = |record: &Record| {
            let is_same = |sync: &SyncStatus| {
                sync.collection == record.collection && sync.objects.as_ref() == Some(&record.objects)
            };
            record.robot == robot.id && robot.syncs.iter().any(is_same)
        };
        self.entries
            .iter()
            .filter(|(_, entry)| is_listed(&entry.record))
            .map(|(key, _)| key.clone())
            .collect()
    }

    pub(super) fn remove(&mut self, keys: &[ObjectKey]) {
        for key in keys {
            self.bytes -= self.entries.remove(key).map_or(0, |entry| entry.bytes);
        }
        let listed = BTreeSet::from_iter(self.entries.values().map(|entry| entry.record.robot.as_str()));
        self.clones.retain(|robot| listed.contains(robot));
    }

    /// Returns the records to store. Silence is a change, so the last report of an offline robot gets stored.
    pub(super) fn unstored(&mut self, scope: Scope, now: Duration) -> Vec<Arc<Record>> {
        for entry in self.entries.values_mut() {
            if !entry.record.is_silent && entry.state(now) == SILENT {
                Arc::make_mut(&mut entry.record).is_silent = true;
            }
        }
        let due = self.entries.values().filter(|entry| match (&entry.stored, scope) {
            (None, _) => true,
            (Some(_), Scope::New) => false,
            (Some(stored), Scope::Changed) => entry.record.differs_from(stored),
            (Some(stored), Scope::All) => entry.record != *stored,
        });
        due.map(|entry| entry.record.clone()).collect()
    }

    pub(super) fn mark_stored(&mut self, records: &[Arc<Record>]) {
        for record in records {
            if let Some(entry) = self.entries.get_mut(&record.key()) {
                entry.stored = Some(record.clone());
            }
        }
    }

    /// Forgets the lag of the syncs that have not noticed a restore. `origin_of` returns that of a collection.
    pub(super) fn forget_outdated_lags(&mut self, origin_of: impl Fn(&str) -> Option<String>) {
        for Entry { record, .. } in self.entries.values_mut() {
            let report = &record.report;
            if report.lag_ms.is_some()
                && !report.origin.is_empty()
                && origin_of(&record.collection).is_some_and(|origin| origin != report.origin)
            {
                Arc::make_mut(record).report.lag_ms = None;
            }
        }
    }

    /// Returns the robots, ordered by name and id. Each has the name in its newest report.
    /// Adopted syncs count only in the collections that `is_open` to robots.
    pub(super) fn robots(&self, now: Duration, is_open: impl Fn(&str) -> bool) -> Vec<Robot> {
        let mut grouped = BTreeMap::<&str, Vec<&Entry>>::new();
        for entry in
            self.entries.values().filter(|it| !it.record.is_adopted || is_open(&it.record.collection))
        {
            grouped.entry(entry.record.robot.as_str()).or_default().push(entry);
        }
        let mut robots = Vec::new();
        for (id, entries) in grouped {
            let newest = entries.iter().min_by_key(|entry| entry.age(now));
            let name = newest.map(|entry| entry.record.report.name.clone()).unwrap_or_default();
            let mut syncs: Vec<_> = entries.iter().map(|entry| entry.status(now)).collect();
            syncs.sort_by_cached_key(SyncStatus::subset);
            robots.push(Robot { id: id.to_owned(), name, syncs });
        }
        robots.sort_by(|a, b| a.name.cmp(&b.name));
        robots
    }
}

impl Entry {
    fn age(&self, now: Duration) -> Duration {
        self.initial_age.saturating_add(now.saturating_sub(self.known_since))
    }

    /// Mere contact is rarely stored, so the age of a loaded record proves no silence.
    fn state(&self, now: Duration) -> &'static str {
        if self.record.is_silent || now.saturating_sub(self.known_since) > SILENCE {
            SILENT
        } else if self.age(now) > SILENCE {
            UNKNOWN
        } else {
            CONNECTED
        }
    }

    fn status(&self, now: Duration) -> SyncStatus {
        let Record { collection, objects, received_unix_ms, report, .. } = Record::clone(&self.record);
        let signed = |unix_ms: u64| i64::try_from(unix_ms).unwrap_or(i64::MAX);
        let last_contact_ms = millis(self.age(now));
        SyncStatus {
            kind: report.kind,
            collection,
            objects: Some(objects),
            direction: if report.direction.is_empty() { "both".to_owned() } else { report.direction },
            version: report.version,
            state: self.state(now).to_owned(),
            last_contact_ms,
            lag_ms: report.lag_ms.map(|lag_ms| lag_ms.saturating_add(last_contact_ms)),
            clock_error_ms: signed(report.unix_ms) - signed(received_unix_ms),
            changes_behind: report.changes_behind,
            conflicts: report.conflicts,
            refused: report.refused,
            refused_keys: report.refused_keys,
            problem: report.problem,
            history: report.history,
            revisions: report.revisions,
            pending: report.pending,
            extra: report.extra,
        }
    }
}
