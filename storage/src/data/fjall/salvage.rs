//! Reads the rows of a store that Fjall cannot open or scan, and finds the key ranges that it has lost.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::buffer::Changes;
use super::database::Database;
use super::pointer;
use super::values::ledger;
use super::values::salvage::DamagedValues;
use super::workarounds::table_files::{self, TableFile, TableIndex, Version};
use super::workarounds::tables::{self, Atomicity};
use super::workarounds::trees::Trees;
use crate::Result;
use crate::data::hole::Hole;
use crate::data::{Keyspace, Row};

/// The memory for corrected rows, after which they are written.
const CORRECTION_BYTES: usize = 4 << 20;

/// Unreadable blocks of a table.
struct Gap {
    hole: Hole,
    index: Option<std::rc::Rc<TableIndex>>,
}

/// Passes the newest version of each key to `visit`, in order. A key that may have had a later version in an unreadable
/// block is left out.
///
/// # Errors
/// That of `visit`, or any disk error except an unreadable sector.
pub(crate) fn read(
    store: &Path,
    visit: &mut dyn FnMut(Keyspace, Bytes, Bytes) -> Result<()>,
) -> Result<Vec<Hole>> {
    let Some((database, journaled, mut holes)) = open(store)? else {
        return Ok(Keyspace::ALL.map(Hole::everything).into());
    };
    let values = open_values(&database)?;
    for (keyspace, journaled) in Keyspace::ALL.into_iter().zip(journaled) {
        let of_tables = read_tree(&database, keyspace, journaled, &mut |key, stored| {
            match stored.map(|stored| values.resolve(keyspace, stored)).transpose()? {
                _ if ledger::has(keyspace, &key) => {}
                None => {}
                Some(Some(row)) => visit(keyspace, key, row)?,
                Some(None) => holes.push(Hole::of_key(keyspace, key)),
            }
            Ok(())
        })?;
        holes.extend(of_tables);
    }
    Ok(holes)
}

/// Like [`read`], but links the intact files into an empty database, and writes only the rows that differ from theirs.
/// Returns the rows of [`Keyspace::Meta`] instead.
pub(super) fn link(store: &Path, into: &Database) -> Result<(Vec<Row>, Vec<Hole>)> {
    let Some((database, journaled, mut holes)) = open(store)? else {
        return Ok((Vec::new(), Keyspace::ALL.map(Hole::everything).into()));
    };
    let (mut values, mut meta) = (open_values(&database)?, Vec::new());
    let mut corrections = Corrections { trees: into.trees(), changes: Default::default(), bytes: 0 };
    for (keyspace, journaled) in Keyspace::ALL.into_iter().zip(journaled) {
        let runs = table_files::runs(&database, keyspace as u64);
        let is_linked = keyspace != Keyspace::Meta && table_files::link(&runs, into.trees(), keyspace)?;
        let in_journal: HashSet<Bytes> = journaled.iter().map(|row| row.key.clone()).collect();
        let of_tables = read_tree(&database, keyspace, journaled, &mut |key, stored| {
            let row = match stored {
                _ if keyspace == Keyspace::Meta => {
                    meta.extend(stored.filter(|_| !ledger::has(keyspace, &key)).map(|row| (key, row)));
                    return Ok(());
                }
                None => None,
                // The history does not survive a loss.
                Some(_) if keyspace == Keyspace::History && !holes.is_empty() => None,
                Some(stored) if !values.keep(keyspace, &stored) => {
                    let row = values.resolve(keyspace, stored)?;
                    holes.extend(row.is_none().then(|| Hole::of_key(keyspace, key.clone())));
                    row
                }
                Some(_) if is_linked && !in_journal.contains(&key) => return Ok(()),
                kept => kept,
            };
            corrections.add(keyspace, key, row)
        })?;
        holes.extend(of_tables);
    }
    values
        .link_into(into.path())?
        .try_for_each(|(key, row)| corrections.add(Keyspace::Meta, key, Some(row)))?;
    corrections.flush().map(|()| (meta, holes))
}

/// Adds rows to the trees as they are, in bounded memory.
struct Corrections<'a> {
    trees: &'a Trees,
    changes: [Changes; 4],
    bytes: usize,
}

impl Corrections<'_> {
    fn add(&mut self, keyspace: Keyspace, key: Bytes, row: Option<Bytes>) -> Result<()> {
        // A small row takes more memory than its bytes.
        self.bytes += 128 + key.len() + row.as_ref().map_or(0, Bytes::len);
        self.changes[keyspace.slot()].insert(key, row);
        if self.bytes >= CORRECTION_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        tables::add(
            self.trees,
            &std::mem::take(&mut self.changes),
            self.trees.next_sequence(),
            Atomicity::Undo,
        )
    }
}

/// The active database of a store, the rows in its legacy journal, and the holes that are known without reading a table.
type Opened = (PathBuf, [Vec<Version>; 4], Vec<Hole>);

fn open(store: &Path) -> Result<Option<Opened>> {
    // A later generation is unfinished, or has replaced the earlier one a moment ago.
    let pointed =
        pointer::read(store).ok().flatten().filter(|number| pointer::generation_dir(store, *number).exists());
    let Some(number) = pointed.or(pointer::generations(store)?.into_iter().min()) else { return Ok(None) };
    let database = pointer::generation_dir(store, number);
    let closed = pointer::read_closed(store).ok().flatten().filter(|(closed, _)| *closed == number);
    let (journaled, lacks_batches) = table_files::journaled(&database, closed.map(|(_, end)| end))?;
    let is_missing =
        |keyspace: &Keyspace| !database.join(format!("keyspaces/{}/tables", *keyspace as u8)).is_dir();
    let lost = lacks_batches
        .then_some(Keyspace::Data)
        .into_iter()
        .chain(Keyspace::ALL.into_iter().filter(is_missing));
    let holes = lost.map(Hole::everything).collect();
    Ok(Some((database, journaled, holes)))
}

fn open_values(database: &Path) -> Result<DamagedValues<'_>> {
    let mut values = DamagedValues::open(database)?;
    read_tree(database, Keyspace::Meta, Vec::new(), &mut |key, row| {
        values.ledger.extend(row.filter(|_| ledger::has(Keyspace::Meta, &key)).map(|row| (key, row)));
        Ok(())
    })?;
    Ok(values)
}

/// Visits each key, with `None` if it is deleted or may be outdated.
fn read_tree(
    database: &Path,
    keyspace: Keyspace,
    journaled: Vec<Version>,
    visit: &mut dyn FnMut(Bytes, Option<Bytes>) -> Result<()>,
) -> Result<Vec<Hole>> {
    let runs = table_files::runs(database, keyspace as u64);
    runs.iter().flatten().try_for_each(TableFile::check_access)?;
    let gaps: Vec<Gap> = runs.iter().flatten().flat_map(|table| gaps(table, keyspace)).collect();
    let rows = |run: Vec<TableFile>| -> Box<dyn Iterator<Item = Version>> {
        Box::new(run.into_iter().flat_map(|table| table.blocks()).flatten().flatten())
    };
    let sources = runs.into_iter().map(rows).chain([Box::new(journaled.into_iter()) as _]);
    for row in newest(sources.collect()) {
        let hides = |gap: &Gap| {
            gap.hole.covers(keyspace, &row.key) && gap.index.as_ref().is_some_and(|it| it.may_hide(&row))
        };
        let is_hidden = gaps.iter().any(hides);
        visit(row.key, row.value.filter(|_| !is_hidden))?;
    }
    Ok(gaps.into_iter().map(|gap| gap.hole).collect())
}

fn gaps(table: &TableFile, keyspace: Keyspace) -> Vec<Gap> {
    let (mut holes, mut last_key, mut is_open, mut intact) = (Vec::<Hole>::new(), None, false, 0);
    for block in table.blocks() {
        match block {
            Some(rows) => {
                if let Some(hole) = holes.last_mut().filter(|_| is_open) {
                    hole.to = rows.first().map(|row| row.key.clone());
                }
                (last_key, is_open, intact) = (rows.last().map(|row| row.key.clone()), false, intact + 1);
            }
            None if is_open => {}
            None => {
                holes.push(Hole { from: last_key.clone(), ..Hole::everything(keyspace) });
                is_open = true;
            }
        }
    }
    let index = (!holes.is_empty()).then(|| table.index()).flatten().map(std::rc::Rc::new);
    if let Some(index) = &index {
        // The damage may begin after the last data block.
        holes.retain(|_| intact < index.blocks());
        let (first, last) = index.bounds();
        for hole in &mut holes {
            hole.from.get_or_insert_with(|| first.clone());
            hole.to.get_or_insert_with(|| last.clone());
            hole.may_be_outdated = false;
        }
    }
    holes.into_iter().map(|hole| Gap { hole, index: index.clone() }).collect()
}

/// Merges sorted sources, and keeps the newest version of each key.
fn newest(mut sources: Vec<Box<dyn Iterator<Item = Version>>>) -> impl Iterator<Item = Version> {
    let entry = |source: usize, row: Version| (Reverse(row.key), row.sequence, source, row.value);
    let firsts =
        sources.iter_mut().enumerate().filter_map(|(source, rows)| Some(entry(source, rows.next()?)));
    let (mut heap, mut last_key) = (firsts.collect::<BinaryHeap<_>>(), None);
    std::iter::from_fn(move || {
        loop {
            let (Reverse(key), sequence, source, value) = heap.pop()?;
            heap.extend(sources[source].next().map(|row| entry(source, row)));
            if last_key.replace(key.clone()).as_ref() != Some(&key) {
                return Some(Version { key, sequence, value });
            }
        }
    })
}
