//! Builds frames from queued changes, writes and syncs them, and returns the callbacks to invoke.
//!
//! One frame is written at a time. The next frame contains everything that was queued during the sync.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::encoder::{self, Records};
use super::frame::{BodySum, CLOSED, FrameHeader, LogOffset, Slot};
use super::group::{EntryPlace, Group};
use super::queue::{Change, Queued};
use super::record::{SLOTS, record_bytes};
use super::segments::{SHRINK_FACTOR, Segment};
use super::shared::LogShared;
use super::zeroes::Zeroes;
use crate::Result;
use crate::disk::ALIGNED;
use crate::log::Durable;
use crate::log::eviction::Evictable;
use crate::log::options::SyncPolicy;

/// Space at the end of a segment that is reserved for frames without records, so that a full segment can
/// still receive a durability marker.
pub(super) const MARK_RESERVE_BYTES: u64 = 4096;
/// No more items are added to a frame beyond this size.
const FRAME_TARGET: usize = 8 << 20;

/// Returns the size of the smallest segment that can hold an item.
pub(super) fn segment_bytes_for(item: &Queued) -> u64 {
    let frame = super::frame::BLOCK + FrameHeader::frame_bytes(item.slots, item.bytes);
    (frame as u64 + MARK_RESERVE_BYTES).next_multiple_of(4096)
}

/// The single writer of a log.
#[derive(Debug)]
pub(super) struct Writer {
    pub segment: Arc<Segment>,
    /// Offset of the next frame.
    pub offset: u64,
    /// Checksum of the last frame's header.
    pub previous: u64,
    /// Everything below this offset is synced.
    pub durable: LogOffset,
    pub oldest: u64,
    /// A frame was written, and no later frame records that it is durable.
    pub unmarked: bool,
    pub closed: bool,
    backlog: VecDeque<Queued>,
    current: Vec<Queued>,
    frame: Vec<u8>,
    sums: BodySum,
    zeroes: Zeroes,
    evictable: Evictable<Group>,
}

/// The result of a step.
#[derive(Default)]
pub(super) struct Step {
    /// A frame was written.
    pub wrote: bool,
    /// No segment is ready.
    pub stalled: bool,
    /// Callbacks to invoke in this order, without holding any lock.
    pub fired: Vec<Durable>,
}

impl Writer {
    pub(super) fn new(
        segment: Arc<Segment>,
        offset: u64,
        previous: u64,
        durable: LogOffset,
        oldest: u64,
    ) -> Self {
        Writer {
            segment,
            offset,
            previous,
            durable,
            oldest,
            unmarked: false,
            closed: false,
            backlog: VecDeque::new(),
            current: Vec::new(),
            frame: Vec::new(),
            sums: BodySum::default(),
            zeroes: Zeroes::default(),
            evictable: Evictable::new(),
        }
    }

    pub(super) fn take(&mut self, items: Vec<Queued>) {
        self.backlog.extend(items);
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Writes one frame of pending changes, or a durability marker if there are none and the log is `idle`.
    pub(super) fn step(&mut self, shared: &LogShared, idle: bool) -> Result<Step> {
        if self.backlog.is_empty() {
            if idle && self.unmarked {
                self.mark()?;
                return Ok(Step { wrote: true, ..Step::default() });
            }
            return Ok(Step::default());
        }
        let policy = shared.options.sync;
        let mut count = self.fitting(policy);
        // Only a segment that has a frame can be followed by another.
        let is_outsized = self.segment.bytes >= SHRINK_FACTOR * shared.segments.size()
            && self.offset > super::frame::BLOCK as u64;
        if count == 0 || (is_outsized && shared.segments.has_ready(segment_bytes_for(&self.backlog[0]))) {
            let Some(next) = shared.segments.take(segment_bytes_for(&self.backlog[0])) else {
                return Ok(Step { stalled: true, ..Step::default() });
            };
            self.rotate(next)?;
            shared.janitor_wanted();
            count = self.fitting(policy);
            assert!(count > 0, "the new segment has space for the first item");
        }
        self.current.extend(self.backlog.drain(..count));
        let sync = idle || self.current.iter().any(|item| item.change.is_synced(item.id(), policy));
        let body_offset = self.write(sync)?;
        if sync {
            shared.durable_oldest.store(self.oldest, Ordering::Release);
        }
        let written: usize = self.current.iter().map(|item| item.bytes).sum();
        shared.waiting_bytes.fetch_sub(written as u64, Ordering::Relaxed);
        shared.recent_bytes.fetch_add(self.offset - body_offset, Ordering::Relaxed);
        let fired = self.complete(body_offset);
        self.evictable.evict(&shared.cached_bytes, shared.options.cache_bytes);
        Ok(Step { wrote: true, stalled: false, fired })
    }

    /// Removes and returns all pending items, so that the caller can fail them.
    pub(super) fn abandon(&mut self) -> Vec<Queued> {
        self.evictable.clear();
        self.current.drain(..).chain(self.backlog.drain(..)).collect()
    }

    /// Returns how many pending items fit in the next frame.
    fn fitting(&self, policy: SyncPolicy) -> usize {
        let (mut slots, mut body, mut waited_for) = (0, 0, false);
        for (n, item) in self.backlog.iter().enumerate() {
            slots += item.slots;
            body += item.bytes;
            let limit = if body == 0 { self.segment.bytes } else { self.segment.bytes - MARK_RESERVE_BYTES };
            let full = self.offset + FrameHeader::frame_bytes(slots, body) as u64 > limit || slots > SLOTS;
            let alone = policy == SyncPolicy::Always && waited_for && item.durable.is_some();
            if full || alone || (n > 0 && body > FRAME_TARGET) {
                return n;
            }
            waited_for |= item.durable.is_some();
        }
        self.backlog.len()
    }

    /// Syncs the current segment and switches to the next one.
    fn rotate(&mut self, next: Arc<Segment>) -> Result<()> {
        self.sync()?;
        self.zeroes.written = if next.is_reused { next.bytes } else { 0 };
        self.segment = next;
        self.offset = super::frame::BLOCK as u64;
        Ok(())
    }

    fn end(&self) -> LogOffset {
        LogOffset { sequence: self.segment.sequence, offset: self.offset }
    }

    fn sync(&mut self) -> Result<()> {
        if self.durable < self.end() {
            self.segment.file.sync_data()?;
            self.durable = self.end();
        }
        Ok(())
    }

    /// Records on disk that all frames so far are durable.
    pub(super) fn mark(&mut self) -> Result<()> {
        self.sync()?;
        self.unmarked = false;
        if self.offset + FrameHeader::frame_bytes(0, 0) as u64 <= self.segment.bytes {
            self.write(true)?;
            self.unmarked = false;
        }
        Ok(())
    }

    /// Writes `current` as a frame and returns the segment offset of its first record.
    fn write(&mut self, sync: bool) -> Result<u64> {
        let slots = self.slots();
        let body: usize = self.current.iter().map(|item| item.bytes).sum();
        let planned = FrameHeader::frame_bytes(slots.len(), body) as u64;
        let zeroes =
            if sync { self.zeroes.after(planned, self.offset + planned, self.segment.bytes) } else { 0 };
        let start = self.begin_frame((planned + zeroes) as usize);
        let records_at = start + FrameHeader::header_bytes(slots.len());
        self.frame.resize(records_at, 0);
        let mut flags = 0;
        let mut records = Records::new(&slots, &mut self.frame);
        for item in &self.current {
            match item.change {
                Change::Close => flags |= CLOSED,
                Change::Oldest(sequence) => self.oldest = self.oldest.max(sequence),
                _ => records.encode(item),
            }
        }
        self.sums.clear();
        encoder::seal(&mut self.frame[records_at..], &slots, &mut self.sums);
        let body_bytes = u32::try_from(self.frame.len() - records_at).expect("a frame fits into a segment");
        let bytes = FrameHeader::frame_bytes(slots.len(), body_bytes as usize);
        self.frame.resize(start + bytes + zeroes as usize, 0);
        let frame = &mut self.frame[start..];
        let mut sealed = FrameHeader {
            nonce: self.segment.nonce,
            place: LogOffset { sequence: self.segment.sequence, offset: self.offset },
            previous: self.previous,
            durable: self.durable,
            oldest: self.oldest,
            body_checksum: self.sums.checksum(),
            body_bytes,
            flags,
            slots,
            checksum: 0,
        };
        self.previous = sealed.seal(frame);
        self.segment.file.write_at(frame, self.offset)?;
        self.offset += bytes as u64;
        self.unmarked = true;
        self.closed = flags & CLOSED != 0;
        if sync {
            self.sync()?;
        }
        Ok(sealed.place.offset + (records_at - start) as u64)
    }

    /// Reserves buffer space for a frame of `bytes` bytes and returns its aligned start.
    fn begin_frame(&mut self, bytes: usize) -> usize {
        self.frame.clear();
        self.frame.reserve(ALIGNED + bytes);
        let start = self.frame.as_ptr().align_offset(ALIGNED);
        self.frame.resize(start, 0);
        start
    }

    /// Returns the slots of the records in `current`, and captures the committed positions to write.
    fn slots(&mut self) -> Vec<Slot> {
        let mut slots = Vec::new();
        for item in &mut self.current {
            let Some(group) = &item.group else { continue };
            if matches!(item.change, Change::Committed) {
                let mut state = group.lock();
                state.committed_queued = false;
                item.change = Change::CommittedAt(state.committed);
            }
            slots.extend(item.change.terms().into_iter().map(|term| Slot { group: group.id, term }));
        }
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Updates the index with the locations of the records in `current` and returns their callbacks.
    fn complete(&mut self, body_offset: u64) -> Vec<Durable> {
        let sequence = self.segment.sequence;
        let mut at = LogOffset { sequence, offset: body_offset };
        let mut fired = Vec::with_capacity(self.current.len());
        for item in self.current.drain(..) {
            fired.extend(item.durable);
            let Some(group) = item.group else { continue };
            let mut state = group.lock();
            match item.change {
                Change::Append { entries, stamp, .. } => {
                    for entry in entries.iter() {
                        state.window.written(entry.position.index, stamp, EntryPlace::new(at));
                        at.offset += record_bytes(entry.payload.len()) as u64;
                    }
                    drop(state);
                    if let Some(last) = entries.last() {
                        self.evictable.push(group, last.position.index);
                    }
                    continue;
                }
                Change::Move { entries } => {
                    for (entry, from) in &entries {
                        state.window.moved(entry.position.index, *from, EntryPlace::new(at));
                        at.offset += record_bytes(entry.payload.len()) as u64;
                    }
                    continue;
                }
                Change::Vote(_) => state.own.vote = sequence,
                Change::Summary { .. } => (state.own.vote, state.own.purged) = (sequence, sequence),
                Change::Committed | Change::CommittedAt(_) => state.own.committed = sequence,
                Change::Truncate(_) | Change::Remove | Change::Sync | Change::Oldest(_) | Change::Close => {}
            }
            at.offset += item.bytes as u64;
        }
        fired
    }
}
