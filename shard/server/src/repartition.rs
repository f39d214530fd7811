//! Copies an old partition into the new partitions of its collection. Synchronous, and without a clock: the
//! node delivers the handoffs.
//!
//! A [`Source`] scans the keys in order, and in between sends the current state of every key that has changed.
//! It therefore holds no view between rounds, and needs no history. Remembered outcomes follow the scan. They
//! do not name their object, so each goes to all new partitions that share objects with the old one.

mod tracker;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::tracker::ChangeTracker;
use odgm_shard_protocol::object::{ObjectKey, Partition, Partitioner, Value};
use odgm_shard_protocol::protocol::ShardAddress;

use crate::cluster::program::CLAIM_TOKENS;
use crate::replication::{MaintainedBy, ShardState};
use crate::state::counters::{Counters, Mirrored, read_counters};
use crate::state::handoff::{MovedKey, Progress};
use crate::state::outcome::Remembered;
use crate::state::{Gate, Handoff, Mode, ObjectView, Record, Selection, requests};
use crate::{Error, Result};

/// Size at which a round takes no further changed keys, scanned keys or outcomes, each.
const ROUND_BYTES: usize = 1 << 20;
/// Number of keys that one call of [`keys_of`] reads.
const SCANNED_KEYS: usize = 4096;

/// The copy of one old partition. Changes are tracked until it is dropped.
#[derive(Debug)]
pub struct Source {
    state: Arc<dyn ShardState>,
    tracker: Arc<ChangeTracker>,
    partition: Partition,
    partitions: u32,
    partitioner: Partitioner,
    session: u64,
    /// The number of the next handoff to each new partition.
    numbers: BTreeMap<Partition, u64>,
    scan: Scan,
    scanned: u64,
    /// The position of the next remembered outcome to send.
    next_outcome: u64,
    /// The gate when all new partitions were last sent a handoff.
    announced: Option<Gate>,
    /// Whether all nodes understand [`MovedKey::JOB`] and [`MovedKey::MIRROR_TARGET`].
    knows_items: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Scan {
    /// The first handoffs are empty, and only open the session.
    NotStarted,
    After(Option<ObjectKey>),
    Complete,
}

/// Handoffs that were read from one view. All must be stored before the next round is sent.
#[derive(Debug)]
pub struct Round {
    /// At most one handoff for each new partition.
    pub handoffs: Vec<(Partition, Handoff)>,
    /// Whether nothing is left to send but what changes next.
    pub is_complete: bool,
    /// The state that the new partitions have after this round, if it is known.
    pub mark: Option<Mark>,
}

/// Identifies the state of an old partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    revision: u64,
    outcomes: u64,
    gate: Gate,
}

impl Mark {
    /// Returns the mark of a view.
    ///
    /// # Errors
    /// Fails if the view cannot be read.
    pub fn of(view: &ObjectView) -> Result<Self> {
        let Counters { revision, requests_end, gate, .. } = read_counters(view.healthy()?)?;
        Ok(Mark { revision, outcomes: requests_end, gate })
    }
}

impl Source {
    /// Starts the copy of `old` into a collection of `partitions` partitions. `session` must be random.
    pub fn new(
        state: Arc<dyn ShardState>,
        tracker: Arc<ChangeTracker>,
        old: &ShardAddress,
        partitions: u32,
        session: u64,
    ) -> Self {
        tracker.start(session, || state.view().revision());
        let numbers = overlapping(old, partitions).map(|partition| (partition, 0)).collect();
        Source {
            state,
            tracker,
            partition: old.partition,
            partitions,
            partitioner: Partitioner::default(),
            session,
            numbers,
            scan: Scan::NotStarted,
            scanned: 0,
            next_outcome: 0,
            announced: None,
            knows_items: false,
        }
    }

    /// Sets the `partition_by` of the collection.
    #[must_use]
    pub fn partitioned_by(mut self, partitioner: Partitioner) -> Self {
        self.partitioner = partitioner;
        self
    }

    /// Sets the cluster format that all nodes have.
    #[must_use]
    pub fn with_formats(mut self, formats: u32) -> Self {
        self.knows_items = formats >= CLAIM_TOKENS;
        self
    }

    /// Returns the number of keys that the scan has passed.
    pub fn scanned(&self) -> u64 {
        self.scanned
    }

    /// Returns whether the scan has passed all keys.
    pub fn is_scanned(&self) -> bool {
        self.scan == Scan::Complete
    }

    /// Deletes from the new partitions those of these keys that no longer exist. An earlier session may have sent
    /// them. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the data layer fails.
    pub fn remove_stale(&self, keys: Vec<ObjectKey>) -> Result<()> {
        let view = self.state.view();
        for key in keys {
            if view.get(&key)?.is_none() {
                self.tracker.add(self.session, key);
            }
        }
        Ok(())
    }

    /// Reads the next handoffs. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the data layer fails or changes were missed. The copy must then start again.
    pub fn next_round(&mut self) -> Result<Round> {
        let (mut changed, tracked) = self.tracker.take(self.session)?;
        let view = self.state.view();
        let counters = read_counters(view.healthy()?)?;
        let (mut keys, mut outcomes, mut bytes) = (Vec::new(), Vec::new(), 0);
        let is_first = self.scan == Scan::NotStarted;
        // A handoff after the seal proves that the new partition still has all earlier ones.
        let is_final = counters.gate.mode == Mode::Sealed && self.announced != Some(counters.gate);
        if is_final {
            self.announced = Some(counters.gate);
            // Marking a value is no change, so the tracker has not seen it.
            changed.extend(view.outdated_keys()?.collect::<Result<Vec<_>>>()?);
        }
        while !is_first
            && bytes < ROUND_BYTES
            && let Some(key) = changed.pop_first()
        {
            keys.push(current(&view, key)?);
            bytes += keys.last().map_or(0, MovedKey::size);
        }
        let has_sent_changes = changed.is_empty();
        self.tracker.put_back(self.session, changed);
        match &self.scan {
            Scan::NotStarted => self.scan = Scan::After(None),
            Scan::After(after) => self.scan = self.scan_after(&view, after.clone(), &mut keys)?,
            Scan::Complete => outcomes = self.next_outcomes(&view, &counters)?,
        }
        let is_complete = has_sent_changes && self.is_scanned() && self.next_outcome >= counters.requests_end;
        let is_exact = is_complete && tracked == counters.revision && !view.has_deletions();
        if view.has_outdated()? {
            keys.iter_mut().try_for_each(|moved| mark_outdated(&view, moved))?;
        }
        if let Some(mirrored) = counters.mirrored() {
            keys.iter_mut().try_for_each(|moved| mark_mirrored(&view, mirrored, moved))?;
        }
        keys.extend(jobs_among(&view, &keys)?);
        if is_final {
            keys.extend(view.moved_topic_marks()?);
        }
        let mut handoffs = self.split(&counters, keys, &outcomes, is_first || is_final);
        if self.knows_items && view.is_queue()? {
            handoffs.iter_mut().for_each(|(_, handoff)| mark_queue(handoff));
        }
        if self.knows_items && is_final && counters.mirrored().is_some() {
            handoffs.iter_mut().for_each(|(_, handoff)| handoff.keys.push(mirror_target()));
        }
        Ok(Round { handoffs, is_complete, mark: is_exact.then(|| Mark::of(&view)).transpose()? })
    }

    fn scan_after(
        &mut self,
        view: &ObjectView,
        after: Option<ObjectKey>,
        keys: &mut Vec<MovedKey>,
    ) -> Result<Scan> {
        let (all, mut bytes) = (Selection::all(), 0);
        for row in view.list(&all, after.as_ref()) {
            let (key, record) = row?;
            let moved = present(view, key.clone(), record)?;
            bytes += moved.size();
            keys.push(moved);
            self.scanned += 1;
            if bytes >= ROUND_BYTES {
                return Ok(Scan::After(Some(key)));
            }
        }
        Ok(Scan::Complete)
    }

    fn next_outcomes(&mut self, view: &ObjectView, counters: &Counters) -> Result<Vec<Remembered>> {
        let (mut outcomes, mut bytes) = (Vec::new(), 0);
        for found in requests::outcomes(view.healthy()?, counters, self.next_outcome) {
            let (place, outcome) = found?;
            bytes += outcome.size() * self.numbers.len();
            outcomes.push(outcome);
            if bytes >= ROUND_BYTES {
                self.next_outcome = place + 1;
                return Ok(outcomes);
            }
        }
        self.next_outcome = counters.requests_end;
        Ok(outcomes)
    }

    fn split(
        &mut self,
        counters: &Counters,
        keys: Vec<MovedKey>,
        outcomes: &[Remembered],
        to_all: bool,
    ) -> Vec<(Partition, Handoff)> {
        let mut parts: BTreeMap<Partition, Vec<MovedKey>> = BTreeMap::new();
        for moved in keys {
            parts
                .entry(self.partitioner.partition(&moved.key.object, self.partitions))
                .or_default()
                .push(moved);
        }
        let is_ordered = self.state.capabilities().maintained_by == MaintainedBy::ServingReplica;
        let clock = is_ordered.then_some((counters.log_time, counters.commit_time));
        let mut handoffs = Vec::new();
        for (target, next) in &mut self.numbers {
            let keys = parts.remove(target).unwrap_or_default();
            if to_all || !keys.is_empty() || !outcomes.is_empty() {
                let progress = Progress { session: self.session, number: *next, revision: counters.revision };
                let (source, outcomes) = (self.partition, outcomes.to_vec());
                handoffs.push((*target, Handoff { source, progress, clock, keys, outcomes }));
                *next += 1;
            }
        }
        assert!(parts.is_empty(), "partition {} holds objects of another partition", self.partition);
        handoffs
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.tracker.stop(self.session);
    }
}

/// Returns the partitions among `partitions` that can own an object of `old`.
fn overlapping(old: &ShardAddress, partitions: u32) -> impl Iterator<Item = Partition> + use<> {
    let (mut divisor, mut rest) = (old.partitions, partitions);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    (old.partition.0 % divisor..partitions).step_by(divisor as usize).map(Partition)
}

fn present(view: &ObjectView, key: ObjectKey, record: Record) -> Result<MovedKey> {
    let Record { value, revision, created_revision, version, expires_unix_ms, time } = record;
    let may_be_lock = key.entry.is_none() && (expires_unix_ms > 0 || value.attachment.is_some());
    let is_lock = may_be_lock && view.head(&key.object)?.is_some_and(|head| head.is_lock);
    let version = if is_lock { version | MovedKey::LOCK } else { version };
    Ok(MovedKey {
        key,
        value: Some((value, expires_unix_ms, time)),
        numbers: Some((revision, created_revision, version)),
    })
}

fn mark_mirrored(view: &ObjectView, mirrored: Mirrored, moved: &mut MovedKey) -> Result<()> {
    if let Some((.., version)) = &mut moved.numbers {
        let is_foreign = view.head(&moved.key.object)?.is_some_and(|head| mirrored.protects(&head));
        *version |= MovedKey::MIRRORED | if is_foreign { MovedKey::FOREIGN } else { 0 };
    }
    Ok(())
}

/// Lets a new partition protect the objects of other clients even if it receives none.
fn mirror_target() -> MovedKey {
    let key = "mirror".parse().expect("the key is valid");
    MovedKey { key, value: None, numbers: Some((0, 0, MovedKey::MIRROR_TARGET)) }
}

fn mark_outdated(view: &ObjectView, moved: &mut MovedKey) -> Result<()> {
    if let (Some((.., time)), Some((.., version))) = (&moved.value, &mut moved.numbers)
        && view.is_outdated(&moved.key, *time)?
    {
        *version |= MovedKey::OUTDATED;
    }
    Ok(())
}

fn jobs_among(view: &ObjectView, keys: &[MovedKey]) -> Result<Vec<MovedKey>> {
    let mut jobs = Vec::new();
    for key in keys.chunk_by(|one, next| one.key.object == next.key.object).map(|keys| &keys[0].key) {
        jobs.extend(view.job_row(&key.object)?.map(|payload| MovedKey {
            key: key.clone(),
            value: Some((Value { payload, ..Value::default() }, 0, 0)),
            numbers: Some((0, 0, MovedKey::JOB)),
        }));
    }
    Ok(jobs)
}

/// Keeps the new partition a queue even if none of its jobs has been delivered. The first object's row is replaced anyway.
fn mark_queue(handoff: &mut Handoff) {
    if let Some(MovedKey { key, .. }) = handoff.keys.first().filter(|it| !it.is(MovedKey::TOPIC_MARK)) {
        handoff
            .keys
            .insert(0, MovedKey { key: key.clone(), value: None, numbers: Some((0, 0, MovedKey::JOB)) });
    }
}

fn current(view: &ObjectView, key: ObjectKey) -> Result<MovedKey> {
    if let Some(record) = view.get(&key)? {
        return present(view, key, record);
    }
    let numbers = view.head(&key.object)?.map(|head| (head.revision, head.created_revision, head.version));
    Ok(MovedKey { key, value: None, numbers })
}

/// Keys of a new partition that came from one old partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedKeys {
    /// The keys.
    pub keys: Vec<ObjectKey>,
    /// The key after which to continue; `None` at the end.
    pub next: Option<ObjectKey>,
}

/// Returns the next keys of a new partition that belong to partition `old.0` of `old.1`. Blocks on disk I/O.
///
/// # Errors
/// Fails if the data layer fails, or the partition is no longer being filled.
pub fn keys_of(view: &ObjectView, old: (Partition, u32), after: Option<&ObjectKey>) -> Result<AdoptedKeys> {
    partitioned_keys_of(view, Partitioner::default(), old, after)
}

/// Like [`keys_of`], with the `partition_by` of the collection.
///
/// # Errors
/// See [`keys_of`].
pub fn partitioned_keys_of(
    view: &ObjectView,
    partitioner: Partitioner,
    old: (Partition, u32),
    after: Option<&ObjectKey>,
) -> Result<AdoptedKeys> {
    if view.gate().mode != Mode::Filling {
        return Err(Error::Busy("the partition is not being filled"));
    }
    let all = Selection::all();
    let keys = view.list(&all, after).take(SCANNED_KEYS).map(|row| row.map(|(key, _)| key));
    let mut keys = keys.collect::<Result<Vec<_>>>()?;
    let next = keys.last().filter(|_| keys.len() == SCANNED_KEYS).cloned();
    keys.retain(|key| partitioner.partition(&key.object, old.1) == old.0);
    Ok(AdoptedKeys { keys, next })
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::CollectionName;

    use super::*;

    #[test]
    fn an_old_partition_overlaps_exactly_the_new_partitions_of_its_hashes() {
        for (partitions, new) in (1..=12).flat_map(|old| (1..=12).map(move |new| (old, new))) {
            for partition in (0..partitions).map(Partition) {
                let hashes = (0..partitions * new).filter(|hash| hash % partitions == partition.0);
                let expected: std::collections::BTreeSet<_> =
                    hashes.map(|hash| Partition(hash % new)).collect();
                let old = ShardAddress { collection: CollectionName::system(), partition, partitions };
                assert!(overlapping(&old, new).eq(expected), "{partition} of {partitions} to {new}");
            }
        }
    }
}
