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
use super::numbers::Numbers;
use super::overlay::Overlay;
use crate::state::{IndexSpec, Retain, Settings};
use crate::{Result, codec};

/// Maximum number of objects per step.
const STEP_OBJECTS: usize = 1000;
/// Bytes of values after which a step ends.
const STEP_BYTES: usize = 4 << 20;
/// Number of hits read at a time.
const PAGE: usize = 256;
/// The first byte of settings that are followed by their [`Numbers`].
const WITH_NUMBERS: u8 = 3;

/// The settings as stored in the state, with the progress of each index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSettings {
    pub history: Option<Retain>,
    /// The indexes in the order of the settings, followed by those being dropped.
    pub indexes: Vec<Index>,
    /// The last id assigned. Ids are never reused.
    last_index: u32,
    #[serde(skip)]
    pub(crate) numbers: Numbers,
}

impl Default for StoredSettings {
    fn default() -> Self {
        StoredSettings {
            history: Settings::default().history,
            indexes: Vec::new(),
            last_index: 0,
            numbers: Numbers::default(),
        }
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

    pub(crate) fn encode(&self) -> Bytes {
        match &self.numbers {
            Numbers::Approximate => layout::encode_record(self),
            numbers => codec::encode_versioned(WITH_NUMBERS, &(self, numbers)).into(),
        }
    }

    /// Converts the rows of the next objects. Otherwise adds them to the first index that is being built, or removes them
    /// from one that is being dropped.
    pub(crate) fn step(&mut self, overlay: &mut Overlay<'_>) -> Result<()> {
        if let Numbers::Converting(after) = &self.numbers {
            let last = self.visit(overlay, &self.indexes, after.as_ref())?;
            self.numbers = if last.is_some() { Numbers::Converting(last) } else { Numbers::Exact };
            return Ok(());
        }
        let unsettled = self.indexes.iter().position(|index| index.progress != Progress::Ready);
        let Some(at) = unsettled else { return Ok(()) };
        let index = &self.indexes[at];
        let (Progress::Building(after) | Progress::Dropping(after)) = &index.progress else { return Ok(()) };
        match (index.is_dropping(), self.visit(overlay, std::slice::from_ref(index), after.as_ref())?) {
            (true, None) => drop(self.indexes.remove(at)),
            (true, last) => self.indexes[at].progress = Progress::Dropping(last),
            (false, None) => self.indexes[at].progress = Progress::Ready,
            (false, last) => self.indexes[at].progress = Progress::Building(last),
        }
        Ok(())
    }

    /// Updates the rows of the next objects. Returns the last of them, unless none follows.
    fn visit(
        &self,
        overlay: &mut Overlay<'_>,
        indexes: &[Index],
        after: Option<&ObjectId>,
    ) -> Result<Option<ObjectId>> {
        let (mut objects, mut bytes) = (overlay.objects_after(after, STEP_OBJECTS)?, 0);
        for (number, object) in objects.iter().enumerate() {
            for index in indexes {
                let key = index.spec.source.key(object);
                let stored = overlay.value(&key)?.cloned();
                bytes += stored.as_ref().map_or(0, |stored| stored.value.payload.len());
                let has_row = index.is_dropping() || matches!(self.numbers, Numbers::Converting(_));
                index.update(
                    overlay.derived(),
                    &self.numbers,
                    &key,
                    stored.as_ref().filter(|_| has_row),
                    stored.as_ref(),
                )?;
            }
            if bytes >= STEP_BYTES && number + 1 < objects.len() {
                return Ok(Some(object.clone()));
            }
        }
        Ok(if objects.len() < STEP_OBJECTS { None } else { objects.pop() })
    }

    /// Returns whether no index is being built, converted or dropped.
    pub(crate) fn is_settled(&self) -> bool {
        !matches!(self.numbers, Numbers::Converting(_))
            && self.indexes.iter().all(|index| index.progress == Progress::Ready)
    }
}

pub fn read_settings(view: &dyn DataView) -> Result<StoredSettings> {
    let row = view.get(Keyspace::Meta, layout::SETTINGS)?;
    if let Some((settings, numbers)) = row.as_ref().and_then(|row| codec::decode_versioned(WITH_NUMBERS, row))
    {
        return Ok(StoredSettings { numbers, ..settings });
    }
    row.map_or_else(|| Ok(StoredSettings::default()), |row| layout::decode_record("settings", &row))
}

/// An index as stored in the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The id under which the rows of the index are stored.
    pub(crate) id: u32,
    pub spec: IndexSpec,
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
        numbers: &Numbers,
        key: &ObjectKey,
        before: Option<&Stored>,
        after: Option<&Stored>,
    ) -> Result<()> {
        let value = |numbers: &Numbers, stored: Option<&Stored>| {
            numbers.indexed(&self.spec.source, &stored?.value.payload)
        };
        // Nothing is added to an index that is being dropped, and the row to remove may already be gone.
        let after = if self.is_dropping() { None } else { value(numbers, after) };
        let mut former = value(numbers, before);
        if let Numbers::Converting(_) = numbers
            && let approximate = value(&Numbers::Approximate, before)
            && approximate != former
        {
            // The object has one of the two rows.
            for row in [approximate, former.take()].into_iter().filter(|row| *row != after) {
                change(batch, self.id, &key.object, row.as_ref(), None)?;
            }
        }
        change(batch, self.id, &key.object, former.as_ref(), after.as_ref())
    }
}

/// The progress of an index: processed up to an object, or complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Progress {
    Building(Option<ObjectId>),
    Ready,
    Dropping(Option<ObjectId>),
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
