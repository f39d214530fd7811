//! Creating and dropping the indexes of a store, in steps of bounded size.
//!
//! Each step is a separate transaction, so other writers can run in between. Their writes are indexed from
//! the first step on. After a crash, [`resume`] completes the index.
//!
//! Used only by tests and `odgm bench storage`: shards define their indexes in their own state, and write the
//! rows with [`change`](super::change).

use std::ops::Bound;

use bytes::Bytes;

use super::{
    DEFINITION_PREFIX, Definition, IndexSelect, KeyspaceId, LAST_ID, MAX_NAME_BYTES, Progress, absent,
    definition_key, encode, extract, find, put_row, refused, row_key,
};
use crate::data::{ApplicationDataStorage, Cursor, Durability, Keyspace, Select, Transaction, WriteBatch};
use crate::{Error, Result};

/// Maximum rows per step.
const STEP_ROWS: usize = 1000;
/// Maximum bytes per step, unless its first row is larger.
const STEP_BYTES: usize = 4 << 20;

/// Creates or completes an index over the rows of a keyspace. The index is ready on return. Creating an
/// identical index again succeeds.
///
/// # Errors
/// [`Error::Refused`] if a different index has the name, or if the name or pointer is invalid.
/// [`Error::TooLarge`] if an indexed value is too long for a key: the index then stays unfinished, and can be
/// dropped or, once that row is removed, completed.
pub fn create(
    store: &dyn ApplicationDataStorage,
    name: &str,
    keyspace: Keyspace,
    pointer: &str,
) -> Result<()> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        return Err(refused(name, "must have a name of 1 to 255 bytes"));
    }
    if !pointer.is_empty() && !pointer.starts_with('/') {
        return Err(refused(name, "needs a JSON pointer, empty or beginning with /"));
    }
    if keyspace == Keyspace::Index {
        return Err(refused(name, "cannot cover the index keyspace"));
    }
    let mut step = Transaction::begin(store);
    match find(step.view(), name)? {
        Some(known) if known.keyspace.0 != keyspace || known.pointer != pointer => {
            return Err(refused(name, "already exists with a different keyspace or pointer"));
        }
        Some(known) if known.progress == Progress::Dropping => {
            return Err(refused(name, "is being dropped"));
        }
        Some(_) => step.rollback(),
        None => {
            let id = match step.view().get(Keyspace::Index, LAST_ID)? {
                None => 1,
                Some(last) => last[..]
                    .try_into()
                    .ok()
                    .and_then(|last| u32::from_be_bytes(last).checked_add(1))
                    .ok_or_else(|| refused(name, "cannot be assigned an id: the last id is corrupt"))?,
            };
            let definition = Definition {
                id,
                name: name.to_owned(),
                keyspace: KeyspaceId(keyspace),
                pointer: pointer.to_owned(),
                progress: Progress::Building(None),
            };
            let mut rows = WriteBatch::default();
            rows.put(Keyspace::Index, LAST_ID, Bytes::copy_from_slice(&id.to_be_bytes()));
            define(&mut rows, &definition);
            step.add_rows(rows);
            step.commit(Durability::Later)?;
        }
    }
    while fill_step(store, name)? {}
    store.sync()
}

/// Drops an index and all its rows before returning.
///
/// # Errors
/// [`Error::NotFound`] if the index does not exist.
pub fn drop_index(store: &dyn ApplicationDataStorage, name: &str) -> Result<()> {
    let mut step = Transaction::begin(store);
    let mut definition = find(step.view(), name)?.ok_or_else(|| absent(name))?;
    definition.progress = Progress::Dropping;
    let mut rows = WriteBatch::default();
    define(&mut rows, &definition);
    step.add_rows(rows);
    step.commit(Durability::Later)?;
    while clear_step(store, name)? {}
    store.sync()
}

/// Completes builds and drops that a crash interrupted, in this store or in the store that was imported.
///
/// # Errors
/// See [`create`].
pub fn resume(store: &dyn ApplicationDataStorage) -> Result<()> {
    for index in super::definitions(&*store.view())? {
        match index.progress {
            Progress::Ready => {}
            Progress::Building(_) => while fill_step(store, &index.name)? {},
            Progress::Dropping => while clear_step(store, &index.name)? {},
        }
    }
    store.sync()
}

fn define(rows: &mut WriteBatch, definition: &Definition) {
    assert_eq!(definition_key(&definition.name)[0], DEFINITION_PREFIX);
    rows.put(Keyspace::Index, definition_key(&definition.name), encode(definition));
}

/// Indexes the next batch of existing rows. Returns `false` once the index is ready.
fn fill_step(store: &dyn ApplicationDataStorage, name: &str) -> Result<bool> {
    let mut step = Transaction::begin(store);
    let mut index = find(step.view(), name)?.ok_or_else(|| absent(name))?;
    let Progress::Building(after) = &index.progress else { return Ok(false) };
    let from = after.clone().map_or(Bound::Unbounded, Bound::Excluded);
    let select = Select::range(from, Bound::Unbounded).limit(STEP_ROWS).bytes(STEP_BYTES);
    let page = step.view().page(index.keyspace.0, &select)?;
    let mut rows = WriteBatch::default();
    for (key, value) in &page.rows {
        if let Some(value) = extract(&index.pointer, value) {
            put_row(&mut rows, index.id, key, &value)?;
        }
    }
    index.progress = match page.next {
        Some(Cursor(last)) => Progress::Building(Some(last)),
        None => Progress::Ready,
    };
    define(&mut rows, &index);
    step.add_rows(rows);
    step.commit(Durability::Later)?;
    Ok(index.progress != Progress::Ready)
}

/// Removes the next batch of index rows, and finally the definition. Returns `false` once nothing is left.
fn clear_step(store: &dyn ApplicationDataStorage, name: &str) -> Result<bool> {
    let mut step = Transaction::begin(store);
    let Some(index) = find(step.view(), name)? else { return Ok(false) };
    if index.progress != Progress::Dropping {
        return Err(Error::Refused { what: "an index", reason: format!("{name} was created again") });
    }
    let all = IndexSelect::range(Bound::Unbounded, Bound::Unbounded).limit(STEP_ROWS);
    let page = super::scan(step.view(), index.id, &all)?;
    let mut rows = WriteBatch::default();
    for hit in &page.hits {
        rows.delete(Keyspace::Index, row_key(index.id, &hit.value, &hit.key));
    }
    let more = page.next.is_some();
    if !more {
        rows.delete(Keyspace::Index, definition_key(name));
    }
    step.add_rows(rows);
    step.commit(Durability::Later)?;
    Ok(more)
}
