//! Reads the rows of a store that Fjall cannot open or scan, and finds the key ranges that it has lost.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::path::Path;

use bytes::Bytes;

use super::pointer;
use super::values::ledger;
use super::values::salvage::DamagedValues;
use super::workarounds::table_files::{self, TableFile, TableIndex, Version};
use crate::Result;
use crate::data::Keyspace;
use crate::data::hole::Hole;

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
    // A later generation is unfinished, or has replaced the earlier one a moment ago.
    let pointed =
        pointer::read(store).ok().flatten().filter(|number| pointer::generation_dir(store, *number).exists());
    let Some(number) = pointed.or(pointer::generations(store)?.into_iter().min()) else {
        return Ok(Keyspace::ALL.map(Hole::everything).into());
    };
    let database = pointer::generation_dir(store, number);
    let closed = pointer::read_closed(store).ok().flatten().filter(|(closed, _)| *closed == number);
    let (journaled, lacks_batches) = table_files::journaled(&database, closed.map(|(_, end)| end))?;
    let mut holes = Vec::from_iter(lacks_batches.then(|| Hole::everything(Keyspace::Data)));
    let mut values = DamagedValues::open(&database)?;
    read_tree(&database, Keyspace::Meta, Vec::new(), &mut |key, row| {
        values.ledger.extend(ledger::has(Keyspace::Meta, &key).then_some((key, row)));
        Ok(())
    })?;
    for (keyspace, journaled) in Keyspace::ALL.into_iter().zip(journaled) {
        if !database.join(format!("keyspaces/{}/tables", keyspace as u8)).is_dir() {
            holes.push(Hole::everything(keyspace));
        }
        let of_tables = read_tree(&database, keyspace, journaled, &mut |key, stored| {
            match values.resolve(keyspace, stored)? {
                _ if ledger::has(keyspace, &key) => {}
                Some(row) => visit(keyspace, key, row)?,
                None => holes.push(Hole::of_key(keyspace, key)),
            }
            Ok(())
        })?;
        holes.extend(of_tables);
    }
    Ok(holes)
}

fn read_tree(
    database: &Path,
    keyspace: Keyspace,
    journaled: Vec<Version>,
    visit: &mut dyn FnMut(Bytes, Bytes) -> Result<()>,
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
        if !gaps.iter().any(hides)
            && let Some(value) = row.value
        {
            visit(row.key, value)?;
        }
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
