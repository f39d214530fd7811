//! Log recovery: distinguishes a torn tail from damage and rebuilds the state of every group.
//!
//! An invalid frame below the durable position of any later valid frame is damage. If its header is readable,
//! only the groups listed there are damaged; otherwise the open fails. Any other invalid frame is the torn
//! tail: neither it nor any later frame was acknowledged.
//!
//! A group is not damaged if a later summary shows that it needs nothing from that frame or before it.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::frame::{BLOCK, CLOSED, FrameHeader, LogOffset, Placed, VERSION};
use super::group::{EntryPlace, EntryRef, GroupState};
use super::record::{END, END_OF_EMPTY, Record, RecordKind, UnknownKind, entry_kind};
use super::segments::{Found, Segment, open_segment};
use crate::disk::Disk;
use crate::log::window::{EntryLocation, Window};
use crate::log::{GroupId, LogPosition};
use crate::{Error, Result};

/// The result of recovery.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub groups: BTreeMap<GroupId, GroupState>,
    pub damaged: BTreeMap<GroupId, Error>,
    /// Damage that affects no live data.
    pub blemishes: Vec<Error>,
    /// Segments with valid frames, by sequence.
    pub used: BTreeMap<u64, Arc<Segment>>,
    /// Segments after the tail, whose contents are ignored.
    pub unused: Vec<PathBuf>,
    /// The end of the last valid frame.
    pub end: LogOffset,
    /// Frames below this offset are known to be durable, as recorded by later frames.
    pub durable: LogOffset,
    /// The header checksum of the last valid frame.
    pub previous: u64,
    pub oldest: u64,
    /// The last frame was written by `close`.
    pub closed: bool,
    /// The last segment has frames after `end`, which a continuation in it could bring back.
    pub has_torn_frames: bool,
}

/// Reads all segments in order.
pub(super) fn recover(disk: &dyn Disk, found: &Found) -> Result<Recovered> {
    let mut scan = Scan { disk, found, out: Recovered::default(), replay: BTreeMap::new(), first: true };
    scan.run()?;
    let Scan { mut out, replay, .. } = scan;
    for (id, group) in replay {
        if let Some(error) = out.damaged.get(&id) {
            tracing::error!(%error, group = id.0, "acknowledged log entries are damaged");
            continue;
        }
        match group.finish() {
            Ok(state) => {
                out.groups.insert(id, state);
            }
            Err(index) => {
                let path = out.used.values().next().map_or_else(PathBuf::new, |s| s.path.clone());
                let what = format!("log (missing entry {index} of group {})", id.0);
                out.damaged.insert(id, Error::Corrupt { path, offset: 0, what });
            }
        }
    }
    Ok(out)
}

struct Scan<'a> {
    disk: &'a dyn Disk,
    found: &'a Found,
    out: Recovered,
    replay: BTreeMap<GroupId, Replay>,
    /// No frame has been read yet; the oldest frame may have any predecessor.
    first: bool,
}

impl Scan<'_> {
    fn run(&mut self) -> Result<()> {
        let sequences: Vec<u64> = self.found.segments.keys().copied().collect();
        let mut bytes = Vec::new();
        let mut cut = None;
        for (n, &sequence) in sequences.iter().enumerate() {
            let path = &self.found.segments[&sequence];
            let segment = open_segment(self.disk, path, sequence, &mut bytes)?;
            if segment.spoiled {
                self.note_blemish(path, 0, "byte in a segment header, groups: none");
            }
            if let Some(offset) = segment.spoiled_frame {
                self.note_blemish(path, offset, "byte in a frame header, groups: none");
            }
            let head =
                FrameHeader::decode(&bytes, segment.nonce, LogOffset { sequence, offset: BLOCK as u64 });
            if !head.is_some_and(|head| self.follows(&head)) {
                // Either this segment was never written, or frames are missing at the end of the previous
                // one.
                self.refuse_if_covered(&sequences[n..])?;
                cut = Some(n);
                break;
            }
            let segment = Arc::new(segment);
            self.out.used.insert(sequence, Arc::clone(&segment));
            let stop = self.scan_segment(&segment, &bytes, &sequences[n + 1..])?;
            let rest = bytes.get(self.out.end.offset as usize..).unwrap_or_default().chunks(BLOCK);
            self.out.has_torn_frames = self.out.end.sequence != sequence
                || rest
                    .into_iter()
                    .any(|block| FrameHeader::claimed_nonce(block, sequence) == Some(segment.nonce));
            if let Some(bad) = stop {
                self.out.end = bad;
                cut = Some(n + 1);
                break;
            }
        }
        let unused = &sequences[cut.unwrap_or(sequences.len())..];
        self.out.unused = unused.iter().map(|s| self.found.segments[s].clone()).collect();
        match self.out.used.keys().next() {
            Some(&first) if !self.first && first > self.out.oldest => {
                let path =
                    self.found.segments[&first].with_file_name(format!("{:016x}.log", self.out.oldest));
                Err(Error::Corrupt { path, offset: 0, what: "missing segment, groups: all".to_owned() })
            }
            _ => Ok(()),
        }
    }

    fn follows(&self, frame: &FrameHeader) -> bool {
        self.first || frame.previous == self.out.previous
    }

    /// Replays the frames of a segment. Returns `Some` if the torn tail is a frame with a readable header.
    fn scan_segment(&mut self, segment: &Segment, bytes: &[u8], later: &[u64]) -> Result<Option<LogOffset>> {
        let mut place = LogOffset { sequence: segment.sequence, offset: BLOCK as u64 };
        while let Some(frame) = FrameHeader::decode(bytes, segment.nonce, place) {
            if !self.follows(&frame) {
                break;
            }
            match frame.records(bytes) {
                Some(records) => {
                    self.take(segment, records)?;
                    self.check_padding(segment, &frame, bytes);
                }
                None => {
                    if self.next_follows(later, frame.previous)? {
                        // An earlier open discarded this frame and continued in the next segment.
                        return Ok(None);
                    }
                    let covered = covering(bytes, segment, frame.end(), place)
                        .map_or_else(|| self.covered_by(later, place), |at| Ok(Some(at)))?;
                    if covered.is_none() {
                        return Ok(Some(place));
                    }
                    self.damage(segment, &frame);
                }
            }
            self.first = false;
            self.out.previous = frame.checksum;
            self.out.oldest = self.out.oldest.max(frame.oldest);
            self.out.durable = self.out.durable.max(frame.durable);
            self.out.closed = frame.flags & CLOSED != 0;
            place.offset = frame.end();
            self.out.end = place;
        }
        // No frame of this log begins at `place`.
        match covering(bytes, segment, place.offset, place) {
            Some(_) if !self.next_follows(later, self.out.previous)? => {
                Err(unreadable(segment.path.clone(), place))
            }
            _ => Ok(None),
        }
    }

    /// Returns whether the next segment starts with the successor of the frame with this checksum.
    fn next_follows(&self, later: &[u64], previous: u64) -> Result<bool> {
        let Some(&sequence) = later.first() else { return Ok(false) };
        let mut bytes = Vec::new();
        let segment = open_segment(self.disk, &self.found.segments[&sequence], sequence, &mut bytes)?;
        let head = FrameHeader::decode(&bytes, segment.nonce, LogOffset { sequence, offset: BLOCK as u64 });
        Ok(head.is_some_and(|head| head.previous == previous))
    }

    /// Fails if a frame in one of these segments shows that durable frames existed past the recovered end.
    fn refuse_if_covered(&self, sequences: &[u64]) -> Result<()> {
        match self.covered_by(sequences, self.out.end)? {
            Some(at) if at.offset == BLOCK as u64 => {
                // The first frame of that segment is intact but does not follow our last frame.
                let path = self.out.used.values().next_back().map(|s| s.path.clone());
                let path = path.unwrap_or_else(|| self.found.segments[&at.sequence].clone());
                Err(unreadable(path, self.out.end))
            }
            Some(at) => {
                let place = LogOffset { sequence: at.sequence, offset: BLOCK as u64 };
                Err(unreadable(self.found.segments[&at.sequence].clone(), place))
            }
            None => Ok(()),
        }
    }

    fn covered_by(&self, sequences: &[u64], place: LogOffset) -> Result<Option<LogOffset>> {
        let mut bytes = Vec::new();
        for &sequence in sequences {
            let segment = open_segment(self.disk, &self.found.segments[&sequence], sequence, &mut bytes)?;
            if let Some(at) = covering(&bytes, &segment, BLOCK as u64, place) {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    fn check_padding(&mut self, segment: &Segment, frame: &FrameHeader, bytes: &[u8]) {
        let Some(offset) = frame.corrupt_padding(bytes) else { return };
        self.note_blemish(&segment.path, offset, "frame padding, groups: none");
    }

    fn note_blemish(&mut self, path: &Path, offset: u64, what: &str) {
        let error = Error::Corrupt { path: path.to_owned(), offset, what: what.to_owned() };
        tracing::warn!(%error, "detected disk corruption; no live data is affected");
        self.out.blemishes.push(error);
    }

    fn damage(&mut self, segment: &Segment, frame: &FrameHeader) {
        let names: Vec<String> = frame.groups().iter().map(|group| group.0.to_string()).collect();
        let what = format!("frame, groups: {}", names.join(", "));
        let error = Error::Corrupt { path: segment.path.clone(), offset: frame.place.offset, what };
        for group in frame.groups() {
            let replay = self.replay.entry(group).or_default();
            (replay.damaged_at, replay.state.committed) = (Some(frame.place), None);
            self.out.damaged.entry(group).or_insert_with(|| error.clone());
        }
    }

    fn take(&mut self, segment: &Segment, records: Vec<Placed<'_>>) -> Result<()> {
        for Placed { slot, offset, bytes } in records {
            let record = Record::decode(bytes).map_err(|UnknownKind(kind)| Error::Format {
                path: segment.path.clone(),
                found: format!("{VERSION}, record kind {kind}"),
                supported: format!("{VERSION}, record kinds 1 to 7"),
            })?;
            let place = EntryPlace { sequence: segment.sequence, offset: offset as u32 };
            if record.kind == RecordKind::Remove {
                self.out.damaged.remove(&slot.group);
                self.replay.remove(&slot.group);
            } else {
                let replay = self.replay.entry(slot.group).or_default();
                replay.take(slot.term, &record, place);
                if replay.outlives_damage(&record)
                    && let Some(Error::Corrupt { path, offset, .. }) = self.out.damaged.remove(&slot.group)
                {
                    self.note_blemish(&path, offset, "frame that is no longer needed, groups: none");
                }
            }
        }
        Ok(())
    }
}

fn unreadable(path: PathBuf, place: LogOffset) -> Error {
    Error::Corrupt { path, offset: place.offset, what: "frame header, groups: all".to_owned() }
}

/// Returns the location of the first frame at or after `from` that was written after `place` became durable.
fn covering(bytes: &[u8], segment: &Segment, from: u64, place: LogOffset) -> Option<LogOffset> {
    let mut offset = from.next_multiple_of(BLOCK as u64);
    while (offset as usize) < bytes.len() {
        let at = LogOffset { sequence: segment.sequence, offset };
        match FrameHeader::decode(bytes, segment.nonce, at) {
            Some(frame) if frame.durable > place => return Some(at),
            _ => offset += BLOCK as u64,
        }
    }
    None
}

/// The state of a group during replay.
#[derive(Debug, Default)]
struct Replay {
    state: GroupState,
    purged: Option<LogPosition>,
    entries: BTreeMap<u64, EntryRef>,
    /// The last damaged frame that had records of the group.
    damaged_at: Option<LogOffset>,
}

impl Replay {
    fn take(&mut self, term: u64, record: &Record<'_>, place: EntryPlace) {
        let index = record.index;
        let position = LogPosition { term, index };
        match record.kind {
            RecordKind::Entry | RecordKind::Moved => {
                let purged = self.purged.is_some_and(|purged| index <= purged.index);
                if let Some(kind) = entry_kind(record.detail)
                    && !purged
                {
                    let payload_bytes = record.payload.len() as u32;
                    let at = EntryLocation::At(place);
                    self.entries.insert(index, EntryRef { term, kind, payload_bytes, at });
                }
            }
            RecordKind::Vote => {
                self.state.vote = Some(Bytes::copy_from_slice(record.payload));
                self.state.own.vote = place.sequence;
            }
            RecordKind::Truncate => {
                if record.detail == 1 {
                    self.entries.clear();
                } else {
                    self.entries.split_off(&index.saturating_add(1));
                }
            }
            RecordKind::Purge => {
                self.entries = self.entries.split_off(&index.saturating_add(1));
                self.purged = Some(position);
                self.state.own.purged = place.sequence;
            }
            RecordKind::Committed => {
                self.state.committed = (record.detail == 0).then_some(position);
                self.state.own.committed = place.sequence;
            }
            RecordKind::Remove => {}
        }
    }

    /// Returns whether this record ends a summary after which the state is exact despite the damage: the summary has
    /// repeated the vote and the bounds, and every entry within them was written after the damaged frame.
    fn outlives_damage(&mut self, record: &Record<'_>) -> bool {
        let Some(damaged_at) = self.damaged_at.filter(|_| record.kind == RecordKind::Truncate) else {
            return false;
        };
        let is_later = |entry: &EntryRef| matches!(entry.at, EntryLocation::At(at) if LogOffset { sequence: at.sequence, offset: at.offset.into() } > damaged_at);
        let count = match (record.detail, self.purged) {
            (END, Some(purged)) => record.index.checked_sub(purged.index),
            (END_OF_EMPTY, None) => Some(0),
            _ => None,
        };
        let is_exact = count == Some(self.entries.len() as u64) && self.entries.values().all(is_later);
        self.damaged_at.take_if(|_| is_exact).is_some()
    }

    /// Returns the state, or the first missing index.
    fn finish(self) -> Result<GroupState, u64> {
        let Replay { mut state, purged, entries, .. } = self;
        let first = match purged {
            Some(purged) => purged.index.saturating_add(1),
            None => entries.keys().next().copied().unwrap_or(0),
        };
        let mut refs = VecDeque::with_capacity(entries.len());
        for ((index, entry), expected) in entries.into_iter().zip(first..=u64::MAX) {
            // `u64::MAX` is never a valid index: appends reject it.
            if index != expected || index == u64::MAX {
                return Err(expected);
            }
            refs.push_back(entry);
        }
        state.window = Window::recovered(purged, first, refs);
        // Discard a committed hint that points past the surviving entries.
        let last: Option<LogPosition> = state.window.bounds().last;
        if state.committed.is_some_and(|committed| last.is_none_or(|last| committed.index > last.index)) {
            state.committed = None;
        }
        Ok(state)
    }
}
