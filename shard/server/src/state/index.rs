//! Secondary indexes, which map a scalar in an object's value or in one of its entries to the object.
//!
//! The data layer defines the rows and their order ([`odgm_storage::data::index`]): by value, then by object.
//! They are written in the same batch as the value. An index is built and dropped in steps of bounded size,
//! each of which is a command. From the first step on, a write to any object updates the new index. All
//! replicas run the same steps on the same state, so progress is identical everywhere.

use bytes::Bytes;
use odgm_storage::data::index::{self, Hit, IndexSelect, IndexValue};
use odgm_storage::data::{DataView, Keyspace, WriteBatch};
use serde::{Deserialize, Serialize};

pub use odgm_shard_protocol::model::{IndexQuery, MAX_INDEXED_BYTES, scalar};

use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::layout::{self, Stored};
use super::overlay::Overlay;
use crate::Result;
use crate::state::{IndexSource, IndexSpec, Retain, Settings};

/// Maximum number of objects per step.
const STEP_OBJECTS: usize = 1000;
/// Bytes of values after which a step ends.
const STEP_BYTES: usize = 4 << 20;
/// Number of hits read at a time.
const PAGE: usize = 256;

/// The settings as stored in the state, with the progress of each index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSettings {
    pub(crate) history: Option<Retain>,
    /// The indexes in the order of the settings, followed by those being dropped.
    pub(crate) indexes: Vec<Index>,
    /// The last id assigned. Ids are never reused.
    last_index: u32,
}

impl Default for StoredSettings {
    fn default() -> Self {
        StoredSettings { history: Settings::default().history, indexes: Vec::new(), last_index: 0 }
    }
}

impl StoredSettings {
    /// Returns the most recently applied settings.
    pub(crate) fn applied(&self) -> Settings {
        let kept = self.indexes.iter().filter(|index| !index.is_dropping());
        Settings { history: self.history, indexes: kept.map(|index| index.spec.clone()).collect() }
    }

    /// Applies new settings: starts building new indexes and dropping old ones.
    pub(crate) fn configure(&mut self, settings: Settings) {
        self.history = settings.history;
        let mut before = std::mem::take(&mut self.indexes);
        for spec in settings.indexes {
            let known = before.iter().position(|index| index.spec == spec && !index.is_dropping());
            let index = match known {
                Some(at) => before.remove(at),
                None => {
                    self.last_index += 1;
                    Index { id: self.last_index, spec, progress: Progress::Building(None) }
                }
            };
            self.indexes.push(index);
        }
        for mut index in before {
            if !index.is_dropping() {
                index.progress = Progress::Dropping(None);
            }
            self.indexes.push(index);
        }
    }

    /// Adds the next objects to the first index that is being built, or removes them from one that is being dropped.
    pub(crate) fn step(&mut self, overlay: &mut Overlay<'_>) -> Result<()> {
        let unsettled = self.indexes.iter().position(|index| index.progress != Progress::Ready);
        let Some(at) = unsettled else { return Ok(()) };
        let index = &mut self.indexes[at];
        let (Progress::Building(after) | Progress::Dropping(after)) = &index.progress else { return Ok(()) };
        let objects = overlay.objects_after(after.as_ref(), STEP_OBJECTS)?;
        let mut is_last = objects.len() < STEP_OBJECTS;
        let (mut bytes, mut last, count) = (0, after.clone(), objects.len());
        for (number, object) in objects.into_iter().enumerate() {
            let key = index.spec.source.key(&object);
            let stored = overlay.value(&key)?;
            bytes += stored.map_or(0, |stored| stored.value.payload.len());
            let value = stored.and_then(|stored| indexed_value(&index.spec.source, stored));
            let (before, after) = match index.progress {
                Progress::Dropping(_) => (value.as_ref(), None),
                _ => (None, value.as_ref()),
            };
            change(overlay.derived(), index.id, &object, before, after)?;
            last = Some(object);
            if bytes >= STEP_BYTES && number + 1 < count {
                is_last = false;
                break;
            }
        }
        match (&index.progress, is_last) {
            (Progress::Dropping(_), true) => drop(self.indexes.remove(at)),
            (Progress::Dropping(_), false) => index.progress = Progress::Dropping(last),
            (_, true) => index.progress = Progress::Ready,
            (_, false) => index.progress = Progress::Building(last),
        }
        Ok(())
    }

    /// Returns whether no index is being built or dropped.
    pub(crate) fn is_settled(&self) -> bool {
        self.indexes.iter().all(|index| index.progress == Progress::Ready)
    }
}

pub(crate) fn read_settings(view: &dyn DataView) -> Result<StoredSettings> {
    let row = view.get(Keyspace::Meta, layout::SETTINGS)?;
    row.map_or_else(|| Ok(StoredSettings::default()), |row| layout::decode_record("settings", &row))
}

/// An index as stored in the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The id under which the rows of the index are stored.
    pub(crate) id: u32,
    pub(crate) spec: IndexSpec,
    pub(crate) progress: Progress,
}

impl Index {
    /// Returns whether queries for `name` refer to this index.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.spec.name == name && !self.is_dropping()
    }

    fn is_dropping(&self) -> bool {
        matches!(self.progress, Progress::Dropping(_))
    }

    /// Updates the rows of the index for a write.
    pub(crate) fn update(
        &self,
        batch: &mut WriteBatch,
        key: &ObjectKey,
        before: Option<&Stored>,
        after: Option<&Stored>,
    ) -> Result<()> {
        let value =
            |stored: Option<&Stored>| stored.and_then(|stored| indexed_value(&self.spec.source, stored));
        // Nothing is added to an index that is being dropped, and the row to remove may already be gone.
        let after = if self.is_dropping() { None } else { value(after) };
        change(batch, self.id, &key.object, value(before).as_ref(), after.as_ref())
    }
}

/// The progress of an index: processed up to an object, or complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Progress {
    Building(Option<ObjectId>),
    Ready,
    Dropping(Option<ObjectId>),
}

fn indexed_value(source: &IndexSource, stored: &Stored) -> Option<IndexValue> {
    let payload = &stored.value.payload;
    let value = match source {
        IndexSource::Path(pointer) => index::extract(pointer, payload),
        IndexSource::Entry(_) => std::str::from_utf8(payload).ok().map(scalar),
    };
    value.filter(|value| value.as_bytes().len() <= MAX_INDEXED_BYTES)
}

fn change(
    batch: &mut WriteBatch,
    id: u32,
    object: &ObjectId,
    before: Option<&IndexValue>,
    after: Option<&IndexValue>,
) -> Result<()> {
    Ok(index::change(batch, id, object.as_str().as_bytes(), before, after)?)
}

/// An object found in an index, with its indexed value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: IndexValue,
    /// The object.
    pub object: ObjectId,
}

/// Iterates lazily over the objects within the bounds that follow `after`, ordered by value, then by object.
pub(crate) fn find<'a>(
    view: &'a dyn DataView,
    id: u32,
    query: IndexQuery,
    after: Option<Found>,
) -> impl Iterator<Item = Result<Found>> + Send + 'a {
    let select = move || IndexSelect::range(query.from.clone(), query.to.clone()).limit(PAGE);
    let cursor = after.map(|found| {
        let key = Bytes::copy_from_slice(found.object.as_str().as_bytes());
        index::behind(id, &Hit { value: found.value, key })
    });
    let mut next = Some(cursor.map_or_else(&select, |cursor| select().after(cursor)));
    let pages = std::iter::from_fn(move || {
        let page = match index::scan(view, id, &next.take()?) {
            Ok(page) => page,
            Err(error) => return Some(vec![Err(error.into())]),
        };
        next = page.next.map(|cursor| select().after(cursor));
        Some(page.hits.into_iter().map(found).collect::<Vec<_>>())
    });
    pages.flatten()
}

fn found(hit: Hit) -> Result<Found> {
    let object = std::str::from_utf8(&hit.key).ok().and_then(|id| ObjectId::parse(id).ok());
    let object = object
        .ok_or_else(|| crate::Error::Internal(format!("damaged index row: {}", hit.key.escape_ascii())))?;
    Ok(Found { value: hit.value, object })
}
