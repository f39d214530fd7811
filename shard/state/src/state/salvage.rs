//! Makes a partition consistent again after a salvage has lost some of its rows.
//!
//! The values are the truth. Heads, deadlines, indexes and the usage are corrected to match them, and the next claim
//! completes the work queue. The history and the waiters for locks are dropped.

mod derived;

use std::ops::Bound::Unbounded;

use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{ApplicationDataStorage, DataView, Direction, Keyspace};
use odgm_storage::salvage::{BulkWriter, Hole};

use self::derived::Derived;
use super::coordination::{Coordination, Queue};
use super::counters::{Bounds, Counters, read_counters, write_counters};
use super::deletion::{self, Deletion};
use super::index::{Progress, read_settings};
use super::layout::{self, Head, Row, Stored};
use super::numbers::Numbers;
use super::requests::Requests;
use super::{Usage, expiry, job, usage};
use crate::Result;

/// The first bytes of the rows of `Index` that are not derived from the values: handoffs, marks of outdated values and
/// of topics, and the items and tombstones of a divergent replica.
const KEPT: &[u8] = b"rwxmt";
/// The same for the remembered outcomes.
const OUTCOMES: &[u8] = b"pq";

/// Returns whether the counters, and with them the applied position, are lost.
pub fn lacks_counters(view: &dyn DataView, holes: &[Hole]) -> Result<bool> {
    let is_absent = !view.exists(Keyspace::Meta, layout::COUNTERS)?;
    Ok(holes
        .iter()
        .any(|hole| hole.covers(Keyspace::Meta, layout::COUNTERS) && (is_absent || hole.may_be_outdated)))
}

/// Derives all other rows from the values. Durable on return.
pub fn rebuild(data: &dyn ApplicationDataStorage, holes: &[Hole]) -> Result<()> {
    let view = data.view();
    let (view, mut writer) = (&*view, BulkWriter::new(data));
    let mut counters = read_counters(view)?;
    let lacks_counters = lacks_counters(view, holes)?;
    let keeps_outcomes = !lacks_counters && Requests::load(view, &counters).is_ok();
    let mut settings = read_settings(view)?;
    settings.indexes.retain(|index| !matches!(index.progress, Progress::Dropping(_)));
    for index in settings.indexes.iter_mut().filter(|index| index.progress != Progress::Ready) {
        index.progress = Progress::Building(None);
    }
    settings.numbers = if counters.upgraded.is_some() { Numbers::Exact } else { Numbers::Approximate };
    let has_queue = Coordination::read(view)?.queue != Queue::Unused;
    let derived = Derived { view, settings: &settings, has_queue };
    rebuild_objects(derived, &mut writer, &mut counters)?;
    writer.finish()?;
    let (rebuilt, mut writer) = (data.view(), BulkWriter::new(data));
    let derived = Derived { view: &*rebuilt, ..derived };
    for keyspace in [Keyspace::Index, Keyspace::History, Keyspace::Meta] {
        for row in view.scan_starts(keyspace, Unbounded, Unbounded, Direction::Forward) {
            let (key, _) = row?;
            let is_kept = match keyspace {
                Keyspace::Index if OUTCOMES.contains(&key[0]) => keeps_outcomes,
                Keyspace::Index if key == expiry::STEPS_ROW || key.starts_with(&job::TRACKED) => true,
                Keyspace::Index => KEPT.contains(&key[0]) || derived.has(&key)?,
                Keyspace::Meta if key == layout::PAST => counters.upgraded.is_some(),
                Keyspace::Meta => !key.starts_with(b"block/") && !key.starts_with(b"deletion/"),
                _ => false,
            };
            if !is_kept {
                writer.add(|batch| batch.delete(keyspace, key))?;
            }
        }
    }
    if !keeps_outcomes {
        counters.requests_start = counters.requests_end;
    }
    counters.applied = counters.applied.filter(|_| !lacks_counters);
    counters.log_time = counters.log_time.max(counters.commit_time);
    counters.history = Bounds::empty_after(&counters);
    counters.history.past.take_if(|_| counters.upgraded.is_none());
    counters.limits.iter_mut().for_each(|limits| limits.deletions = 0);
    writer.add(|batch| {
        if has_queue {
            Coordination { queue: Queue::Building, ..Coordination::default() }.write(batch);
        }
        write_counters(batch, &Counters::default(), &counters);
        batch.put(Keyspace::Meta, layout::SETTINGS, settings.encode());
        usage::write(batch, counters.revision, counters.usage);
    })?;
    Ok(writer.finish()?)
}

fn rebuild_objects(derived: Derived<'_>, writer: &mut BulkWriter<'_>, counters: &mut Counters) -> Result<()> {
    let view = derived.view;
    counters.usage = Usage::default();
    let mut current: Option<Object<'_>> = None;
    for row in view.scan(Keyspace::Data, Unbounded, Unbounded, Direction::Forward) {
        let (key, row) = row?;
        let parsed = layout::parse_row(&key)?;
        let (Row::Head(id) | Row::Key(ObjectKey { object: id, .. })) = &parsed;
        if let Some(finished) = current.take_if(|object| object.id != *id) {
            finished.write(writer, counters)?;
        }
        let object = match &mut current {
            Some(object) => object,
            none => {
                none.insert(Object::new(derived, id.clone(), deletion::read(view, id)?, counters.revision))
            }
        };
        match parsed {
            Row::Head(_) => object.take_head(layout::decode_head_row(&row)?, writer, counters)?,
            Row::Key(value) if object.is_stale(&value, &layout::decode_stored(&row)?) => {
                writer.add(|batch| batch.delete(Keyspace::Data, key))?;
            }
            Row::Key(value) => object.take_value(&value, &layout::decode_stored(&row)?, writer, counters)?,
        }
    }
    current.map_or(Ok(()), |object| object.write(writer, counters))
}

/// An object whose rows are being read.
struct Object<'a> {
    derived: Derived<'a>,
    id: ObjectId,
    /// Describes the values so far.
    head: Head,
    /// The head in the store, and the value in its row.
    stored: Option<(Head, Option<Stored>)>,
    deletion: Option<Deletion>,
}

impl<'a> Object<'a> {
    fn new(derived: Derived<'a>, id: ObjectId, deletion: Option<Deletion>, revision: u64) -> Self {
        let revision = revision.max(1);
        let head = Head {
            revision,
            created_revision: revision,
            version: 1,
            entries: 0,
            has_value: false,
            expires_unix_ms: 0,
            expiring_entries: 0,
            is_lock: false,
            is_foreign: false,
        };
        Object { derived, id, head, stored: None, deletion }
    }

    fn take_head(
        &mut self,
        row: layout::HeadRow,
        writer: &mut BulkWriter<'_>,
        counters: &mut Counters,
    ) -> Result<()> {
        self.head =
            Head { entries: 0, has_value: false, expires_unix_ms: 0, expiring_entries: 0, ..row.head };
        let value = row.value.as_ref().map(layout::decode_stored).transpose()?;
        if let Some(value) = &value {
            self.take_value(&ObjectKey { object: self.id.clone(), entry: None }, value, writer, counters)?;
        }
        self.stored = Some((row.head, value));
        Ok(())
    }

    /// Returns whether a row belongs to a deleted object, or is an own value that the head has replaced.
    fn is_stale(&self, key: &ObjectKey, value: &Stored) -> bool {
        match key.entry {
            Some(_) => self.deletion.as_ref().is_some_and(|deletion| deletion.covers(value.time)),
            None => self.stored.as_ref().is_some_and(|(head, shared)| !head.has_value || shared.is_some()),
        }
    }

    fn take_value(
        &mut self,
        key: &ObjectKey,
        value: &Stored,
        writer: &mut BulkWriter<'_>,
        counters: &mut Counters,
    ) -> Result<()> {
        if key.entry.is_some() {
            self.head.entries += 1;
            self.head.expiring_entries += u64::from(value.expires_unix_ms > 0);
        } else {
            (self.head.has_value, self.head.expires_unix_ms) = (true, value.expires_unix_ms);
        }
        counters.commit_time = counters.commit_time.max(value.time);
        counters.usage.keys += 1;
        counters.usage.bytes += usage::key_bytes(key, value.summary().bytes);
        self.derived.complete(key, value, writer)
    }

    fn write(mut self, writer: &mut BulkWriter<'_>, counters: &mut Counters) -> Result<()> {
        let exists = self.head.has_value || self.head.entries > 0;
        self.head.is_lock &= self.head.has_value;
        counters.usage.objects += u64::from(exists);
        counters.revision = counters.revision.max(self.head.revision);
        let (stored, shared) = self.stored.unzip();
        if exists && stored == Some(self.head) {
            return Ok(());
        }
        // An object with entries keeps its own value in a separate row.
        let (shared, separate) =
            if self.head.entries == 0 { (shared.flatten(), None) } else { (None, shared.flatten()) };
        let head = exists.then(|| layout::encode_head_row(&self.head, shared.as_ref()));
        Ok(writer.add(|batch| {
            batch.operations.push((Keyspace::Data, layout::head_key(&self.id), head));
            if let Some(value) = separate {
                let key = layout::value_key(&ObjectKey { object: self.id, entry: None });
                batch.put(Keyspace::Data, key, layout::encode_stored(&value));
            }
        })?)
    }
}
