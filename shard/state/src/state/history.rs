//! The history: every change of a key, by revision, for as long as the collection retains it.
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | `History` | revision (8, big-endian) | see `change_row` |
//! | `Meta` | `block/` first revision (8, big-endian) | version byte, bincode of `Block`, then of its reach if it has one |
//!
//! The changes form a `sequence`, so the rows to remove are known without a read. Size and
//! age are tracked per block of consecutive changes; the newest block is part of the counters. When a change
//! is no longer retained, `Bounds::start` moves past it at once. Rows are removed later, a few with each
//! command, so that no command is slow after a long pause or after the limit is lowered. The result does not
//! depend on how commands are split across calls.

use std::collections::VecDeque;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::model::file::chunk_hash;
use odgm_storage::data::{DataView, Direction, Keyspace, RowStart, WriteBatch};

use super::change_row::{self, BLOCK_CHANGES, Before, CHANGES, Prior};
use super::counters::{Block, Bounds, Counters};
use super::expiry::{ClockStep, STEPS_ROW, decode_steps, read_steps};
use super::layout::{self, RowFormat, Summary};
use super::overlay::Overlay;
use super::references::{References, Tip};
use super::sequence::SequenceWriter;
use super::trail::Note;
use crate::ntp::{ntp64_ms, unix_ms};
use crate::state::{Change, ChangeKind, Retain};
use crate::{Result, codec};

/// Rows that a command removes, in addition to two for each row that it adds.
const REMOVE_PER_COMMAND: u64 = 2;
/// Rows that a sweep command removes.
pub const REMOVE_PER_SWEEP: u64 = 5_000;
/// Upper limits at which a block is closed.
const BLOCK_BYTES: u64 = 64 << 10;
const BLOCK_AGE_MS: u64 = 1_000;
/// A block is limited to `1 / BLOCKS` of the retention limits.
const BLOCKS: u64 = 16;

/// How far the history may exceed its size and count for an undo, whose writes are at most 1.25 times as large as the
/// changes that they revert. Changing it requires a new format.
const HELD_FACTOR: u64 = 3;

/// The row of `Index` that [`Upkeep::ShareChunks`](crate::state::Upkeep::ShareChunks) sets.
pub(super) const SHARES_CHUNKS: Bytes = Bytes::from_static(b"f");
/// The size from which the data layer stores a payload once for all its rows. Changing it requires a new format.
const SHARED_BYTES: u64 = 16 << 10;

const BLOCK_PREFIX: &[u8] = b"block/";

/// Writes the history.
#[derive(Debug)]
pub struct History {
    rows: SequenceWriter,
    /// The closed blocks, mirroring their rows.
    blocks: VecDeque<Block>,
    bytes: u64,
    references: References,
    /// The recorded steps of the clock.
    steps: Vec<ClockStep>,
    shares_chunks: bool,
}

impl History {
    /// Loads the blocks from a view.
    pub(crate) fn load(view: &dyn DataView) -> Result<Self> {
        let mut loaded = History {
            rows: SequenceWriter::new(CHANGES),
            blocks: VecDeque::new(),
            bytes: 0,
            references: References::default(),
            steps: read_steps(view)?,
            shares_chunks: view.exists(Keyspace::Index, &SHARES_CHUNKS)?,
        };
        for row in blocks(view) {
            loaded.push(row?);
        }
        Ok(loaded)
    }

    /// Adds the changes of a command, drops changes that are no longer retained, and removes up to `sweep`
    /// rows in addition to those that every command removes.
    pub fn update(
        &mut self,
        overlay: &mut Overlay<'_>,
        counters: &mut Counters,
        changes: &[Change],
        retain: Option<&Retain>,
        sweep: u64,
    ) -> Result<()> {
        if let Some(row) = overlay.changed_index_row(&STEPS_ROW) {
            self.steps = decode_steps(row)?;
        }
        self.shares_chunks |= overlay.changed_index_row(&SHARES_CHUNKS).is_some();
        let mut notes = std::mem::take(&mut overlay.trail.notes);
        match counters.retention(retain) {
            Some(retain) => {
                for change in changes.iter().filter(|change| change.revision > 0) {
                    self.append(overlay, counters, change, &notes, retain)?;
                }
                self.trim(overlay.derived(), counters, retain);
            }
            None => self.clear(overlay.derived(), counters),
        }
        notes.clear();
        overlay.trail.notes = notes;
        let bounds = &mut counters.history;
        let most = sweep + REMOVE_PER_COMMAND * (1 + changes.len() as u64);
        let upto = bounds.gone().min(bounds.removed.saturating_add(most));
        for revision in bounds.removed..upto {
            self.rows.remove(overlay.derived(), revision);
        }
        bounds.removed = upto.max(bounds.removed);
        Ok(())
    }

    /// Flushes all pending changes to the batch.
    pub fn end_row(&mut self, batch: &mut WriteBatch) {
        self.rows.end_row(batch);
    }

    fn append(
        &mut self,
        overlay: &mut Overlay<'_>,
        counters: &mut Counters,
        change: &Change,
        notes: &[Note],
        retain: &Retain,
    ) -> Result<()> {
        let (revision, time) = (change.revision, change.time);
        let bounds = &mut counters.history;
        if bounds.removed >= bounds.end {
            // No earlier rows exist, for example after a period with history disabled.
            bounds.removed = revision;
        }
        bounds.end = revision + 1;
        let age = ntp64_ms(BLOCK_AGE_MS.min(retain.age_ms / BLOCKS));
        if let Some(open) = bounds.open.take_if(|open| time - open.first_time >= age) {
            self.close(overlay.derived(), open);
        }
        let fresh = Block { first: revision, end: revision, first_time: time, ..Block::default() };
        let mut block = bounds.open.take().unwrap_or(fresh);
        let mut tip = Tip { closed: &self.blocks, open: &mut block, bounds, retain };
        let noted = notes.binary_search_by_key(&revision, |note| note.revision).ok();
        let before =
            noted.map(|at| tip.before(overlay, change, &notes[at], notes[0].revision)).transpose()?;
        let replaced =
            noted.and_then(|at| notes[at].value.summary()).zip(before.as_ref().map(|(it, _)| it.value));
        let mut bytes = self.write(overlay, counters.format, change, before)? as u64;
        if self.shares_chunks && chunk_hash(&change.key).is_some() {
            bytes = weigh_chunk(bytes, change, replaced, bounds.dropped_until);
        }
        let batch = overlay.derived();
        block.end = revision + 1;
        block.bytes += bytes + 8;
        block.last_time = time;
        let most = BLOCK_BYTES.min(retain.bytes / BLOCKS);
        let changes = bounds.past.map_or(BLOCK_CHANGES, |_| BLOCK_CHANGES.min(retain.count / BLOCKS));
        if block.end - block.first >= changes || block.bytes >= most {
            self.close(batch, block);
        } else {
            bounds.open = Some(block);
        }
        Ok(())
    }

    /// Writes the record of a change, and returns its size.
    fn write(
        &mut self,
        overlay: &mut Overlay<'_>,
        format: RowFormat,
        change: &Change,
        mut before: Option<(Before, RowStart)>,
    ) -> Result<usize> {
        if let Some((before, copy)) = before.as_mut().filter(|(_, copy)| copy.unread() > 0) {
            let (view, key) = (overlay.view(), layout::value_key(&change.key));
            let (spliced, bytes) = change_row::with_encoded(change, Some((*before, Bytes::new())), |parts| {
                let (header, payload) = (parts[0], parts[2]);
                (view.splice(header, &key, payload), header.len() + copy.len + payload.len())
            });
            if let Some(row) = spliced? {
                self.rows.push_spliced(overlay.derived(), change.revision, row);
                return Ok(bytes);
            }
            overlay.copying.add(copy.len);
            let stored = layout::complete(view, &change.key, copy, layout::decode_stored(&copy.bytes)?)?;
            *copy = layout::encode_stored(&stored).into();
        } else if let Some((_, copy)) = &before {
            overlay.copying.add(copy.len);
        }
        let before = before.map(|(before, copy)| (before, copy.bytes));
        Ok(change_row::with_encoded(change, before, |parts| {
            self.rows.push(overlay.derived(), format, change.revision, parts)
        }))
    }

    fn close(&mut self, batch: &mut WriteBatch, block: Block) {
        let reach = block.reach.as_ref().map(codec::encode).unwrap_or_default();
        batch.put(Keyspace::Meta, block_key(block.first), layout::encode_with_payload(&block, &reach));
        self.push(block);
    }

    fn push(&mut self, block: Block) {
        let offset = self.blocks.back().map_or(0, |last| last.offset + last.bytes);
        self.bytes += block.bytes;
        self.blocks.push_back(Block { offset, ..block });
        self.references.add(block);
    }

    fn trim(&mut self, batch: &mut WriteBatch, counters: &mut Counters, retain: &Retain) {
        let end = counters.revision + 1;
        let cutoff = match counters.history.past {
            // A corrected clock must not make a recent mistake too old to be undone.
            Some(_) => {
                Moment::Age(Duration::from_millis(retain.age_ms)).resolve(counters.log_time, &self.steps)
            }
            None => counters.log_time.saturating_sub(ntp64_ms(retain.age_ms)),
        };
        let bounds = &mut counters.history;
        let factor = if bounds.is_held() { HELD_FACTOR } else { 1 };
        let [most_bytes, most_changes] =
            [retain.bytes, retain.count].map(|limit| limit.saturating_mul(factor));
        let mut start = bounds.start.max(end.saturating_sub(most_changes));
        while let Some(oldest) = self.blocks.front().copied() {
            let bytes = self.bytes + bounds.open.map_or(0, |open| open.bytes);
            // The newest change is kept regardless of its size.
            let is_heavy = bytes > most_bytes && (self.blocks.len() > 1 || bounds.open.is_some());
            if oldest.end > start && oldest.last_time >= cutoff && !is_heavy {
                break;
            }
            start = start.max(oldest.end);
            bounds.dropped_until = oldest.last_time;
            self.pop(batch);
        }
        if self.blocks.is_empty()
            && let Some(open) = bounds.open
            && open.last_time < cutoff
        {
            start = end;
            (bounds.open, bounds.dropped_until) = (None, open.last_time);
        }
        if let Some(cut) = self.blocks.front().or(bounds.open.as_ref()).filter(|block| block.first < start) {
            bounds.dropped_until = cut.last_time;
        }
        bounds.start = start;
        self.references.release(bounds, retain);
    }

    fn pop(&mut self, batch: &mut WriteBatch) {
        if let Some(oldest) = self.blocks.pop_front() {
            self.bytes -= oldest.bytes;
            batch.delete(Keyspace::Meta, block_key(oldest.first));
        }
    }

    fn clear(&mut self, batch: &mut WriteBatch, counters: &mut Counters) {
        while !self.blocks.is_empty() {
            self.pop(batch);
        }
        let bounds = &mut counters.history;
        bounds.open = None;
        bounds.start = counters.revision + 1;
        bounds.dropped_until = counters.commit_time;
        self.references.release(bounds, &Retain::default());
    }
}

/// Returns what the record of a change to a chunk counts for. The history pays for the payload only from the change that
/// removes it, because until then it shares that with the file.
fn weigh_chunk(
    record_bytes: u64,
    change: &Change,
    replaced: Option<(Summary, Prior)>,
    dropped_until: u64,
) -> u64 {
    let if_shared = |bytes: u64| if bytes >= SHARED_BYTES { bytes } else { 0 };
    let stored = if let ChangeKind::Put(value) = &change.kind { value.payload.len() as u64 } else { 0 };
    let inherited = match replaced {
        Some((value, Prior::Reference(_))) => value.bytes,
        Some((value, Prior::Lost)) if value.time > dropped_until => value.bytes,
        _ => 0,
    };
    record_bytes - if_shared(stored) + if_shared(inherited)
}

pub(super) fn bytes(view: &dyn DataView, counters: &Counters) -> Result<u64> {
    blocks(view).chain(counters.history.open.map(Ok)).map(|block| Ok(block?.bytes)).sum()
}

/// The bounds of the history in a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryBounds {
    /// Whether changes are retained at all.
    pub enabled: bool,
    /// The oldest retained revision; `last + 1` if none is retained.
    pub oldest: u64,
    /// The last revision.
    pub last: u64,
    /// The last revision that a server reported as published.
    pub published: u64,
    /// The time, in Unix milliseconds, from which a sweep has something to remove.
    pub sweep_unix_ms: Option<u64>,
}

pub(crate) fn bounds(
    view: &dyn DataView,
    counters: &Counters,
    retain: Option<&Retain>,
) -> Result<HistoryBounds> {
    let Bounds { start, removed, open, published, .. } = counters.history;
    let oldest = blocks(view).next().transpose()?.or(open);
    let steps = if counters.history.past.is_some() { read_steps(view)? } else { Vec::new() };
    let stale = oldest.zip(retain).map(|(block, retain)| {
        let skipped = steps.iter().filter(|step| step.to > block.last_time).map(|step| step.length_ms() + 1);
        unix_ms(block.last_time) + retain.age_ms + skipped.sum::<u64>() + 1
    });
    let sweep_unix_ms = if removed < counters.history.gone() { Some(0) } else { stale };
    Ok(HistoryBounds {
        enabled: retain.is_some(),
        oldest: start,
        last: counters.revision,
        published,
        sweep_unix_ms,
    })
}

fn block_key(first: u64) -> Bytes {
    [BLOCK_PREFIX, &first.to_be_bytes()].concat().into()
}

fn blocks(view: &dyn DataView) -> impl Iterator<Item = Result<Block>> + '_ {
    let (from, to) = (block_key(0), block_key(u64::MAX));
    let rows = view.scan(Keyspace::Meta, Bound::Included(from), Bound::Included(to), Direction::Forward);
    rows.map(|row| {
        let (block, reach) = layout::decode_with_payload::<Block>("history block", &row?.1)?;
        Ok(Block { reach: codec::decode(&reach), ..block })
    })
}
