//! Reads what is left of a log that recovery refuses, in whole or for some groups. Changes no file.
//!
//! It follows the rules of `replay` for the torn tail. After damage it continues with the next intact record or frame.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::frame::{BLOCK, CLOSED, FrameHeader, LogOffset, SegmentHeader};
use super::record::{self, END, END_OF_EMPTY, RECORD_HEADER, Record, RecordKind, entry_kind};
use super::segments;
use crate::Result;
use crate::disk::RealDisk;
use crate::disk::lenient::{read_file, read_range};
use crate::log::piece::Piece;
use crate::log::{EntryKind, GroupId, LogEntry, LogPosition};
use crate::repair::one_bit;

/// The readable records of all groups.
#[derive(Debug, Default)]
pub(crate) struct SalvagedLog {
    paths: BTreeMap<u64, PathBuf>,
    groups: BTreeMap<GroupId, SalvagedGroup>,
    /// The segments that have damage.
    pub(crate) damaged_files: BTreeSet<PathBuf>,
    /// Whether frames of unknown groups are lost.
    lacks_frames: bool,
    /// Whether the last frame so far was written by a clean close, and none has followed it.
    is_closed: bool,
}

#[derive(Debug, Default)]
struct SalvagedGroup {
    purged: Option<LogPosition>,
    entries: BTreeMap<u64, Found>,
    /// The last index, as far as it is known.
    end: Option<u64>,
    /// Whether records were lost after the last one that tells where the log of the group ends.
    may_lack_end: bool,
}

/// An entry.
#[derive(Debug)]
struct Found {
    term: u64,
    kind: EntryKind,
    payload: Payload,
}

#[derive(Debug)]
enum Payload {
    At(LogOffset, usize),
    Corrected(Bytes),
    Damaged(Bytes),
}

/// What the first pass finds in a segment.
struct Survey {
    nonce: u64,
    /// The predecessor of its first frame, if that is readable.
    follows: Option<u64>,
    /// Whether the file has a header, and the size that it states.
    is_whole: bool,
}

impl SalvagedLog {
    /// Reads every frame of the log in a directory.
    pub(crate) fn read(dir: &Path) -> Result<Self> {
        let mut log = match segments::find(&RealDisk, dir) {
            Err(crate::Error::NotFound { .. }) => SalvagedLog::default(),
            found => SalvagedLog { paths: found?.segments, ..SalvagedLog::default() },
        };
        let (mut surveys, mut durable, mut oldest) = (BTreeMap::new(), LogOffset::default(), 0);
        for (&sequence, path) in &log.paths {
            let (bytes, nonce) = load(path, sequence)?;
            let frames =
                (1..bytes.len() / BLOCK).filter_map(|block| decode(&bytes, nonce, sequence, block * BLOCK));
            let mut follows = None;
            for frame in frames {
                follows = follows.or_else(|| (frame.place.offset == BLOCK as u64).then_some(frame.previous));
                (durable, oldest) = (durable.max(frame.durable), oldest.max(frame.oldest));
            }
            let is_whole =
                SegmentHeader::decode(&bytes).is_ok_and(|header| header.bytes == bytes.len() as u64);
            surveys.insert(sequence, Survey { nonce, follows, is_whole });
        }
        if log.paths.keys().next().is_none_or(|first| *first > oldest.max(1)) {
            log.lose_frames();
        }
        let mut previous = None;
        for (&sequence, survey) in &surveys {
            let next = surveys.get(&(sequence + 1)).and_then(|next| next.follows);
            if !log.scan(sequence, survey.nonce, (&mut previous, next), durable)? {
                // No crash shortens or removes a segment, so this end is not known to be the tail.
                let after = surveys.range(sequence + 1..).next();
                let may_continue = after.is_some_and(|(after, it)| *after != sequence + 1 || !it.is_whole);
                if !log.is_closed && (may_continue || !survey.is_whole) {
                    log.lose_frames();
                }
                break;
            }
        }
        Ok(log)
    }

    /// Reads the frames of a segment. `previous` identifies the last frame so far, and `next` the one after which the
    /// log continues in the next segment. Returns `false` at the torn tail.
    fn scan(
        &mut self,
        sequence: u64,
        nonce: u64,
        (previous, next): (&mut Option<u64>, Option<u64>),
        durable: LogOffset,
    ) -> Result<bool> {
        let path = self.paths[&sequence].clone();
        let (mut bytes, mut offset) = (load(&path, sequence)?.0, BLOCK);
        while next.is_none() || *previous != next {
            let is_acknowledged = LogOffset { sequence, offset: offset as u64 } < durable;
            let frame = decode(&bytes, nonce, sequence, offset);
            let is_next = frame.as_ref().is_some_and(|frame| previous.is_none_or(|it| it == frame.previous));
            let is_intact = is_next && frame.as_ref().is_some_and(|frame| frame.records(&bytes).is_some());
            if !is_intact && !is_acknowledged {
                let block = bytes.get(offset..offset + BLOCK);
                self.is_closed &=
                    block.is_some_and(|block| FrameHeader::claimed_nonce(block, sequence) != Some(nonce));
                return Ok(false);
            } else if !is_intact {
                self.damaged_files.insert(path.clone());
            }
            if !is_next {
                self.lose_frames();
            }
            let later =
                (offset..bytes.len()).step_by(BLOCK).find_map(|at| decode(&bytes, nonce, sequence, at));
            let Some(frame) = later else {
                *previous = None;
                break;
            };
            self.take_frame(&frame, &mut bytes);
            self.is_closed = frame.flags & CLOSED != 0;
            (*previous, offset) = (Some(frame.checksum), frame.end() as usize);
        }
        Ok(true)
    }

    /// Notes that frames of unknown groups are missing here.
    pub(crate) fn lose_frames(&mut self) {
        self.lacks_frames = true;
        self.groups.values_mut().for_each(|group| group.may_lack_end = true);
    }

    fn take_frame(&mut self, frame: &FrameHeader, segment: &mut [u8]) {
        let slot = |record: &[u8]| frame.slots.get(record::slot_of(record)?).copied();
        let length = |record: &[u8]| Some(record::verified(record, slot(record)?.tie())?.1);
        let (mut at, body_end, mut records) =
            (frame.body_offset(), frame.body_offset() + frame.body_bytes as usize, Vec::new());
        while at < body_end {
            let intact = length(&segment[at..body_end]);
            let next =
                || (at + RECORD_HEADER..body_end).find(|next| length(&segment[*next..body_end]).is_some());
            let end = intact.map_or_else(|| next().unwrap_or(body_end), |length| at + length);
            records.push((std::mem::replace(&mut at, end)..end, intact.is_some()));
        }
        // A record has only half of its checksum, too little for so many candidates. The frame confirms a correction.
        let mut damaged = records.iter().filter(|(_, is_intact)| !is_intact).map(|(range, _)| range.clone());
        let is_corrected = damaged.next().filter(|_| damaged.next().is_none()).is_some_and(|range| {
            one_bit(&mut segment[range], |bytes| length(bytes) == Some(bytes.len()))
                && frame.records(segment).is_some()
        });
        for (range, is_intact) in records {
            let (at, bytes) = (range.start, &segment[range]);
            let has_length = bytes.len() >= RECORD_HEADER
                && bytes[..4] == ((bytes.len() - RECORD_HEADER) as u32).to_le_bytes();
            let parsed =
                slot(bytes).filter(|_| has_length).and_then(|slot| Some((slot, Record::decode(bytes).ok()?)));
            let is_taken = parsed.is_some_and(|(slot, record)| {
                let offset = (at + RECORD_HEADER) as u64;
                let payload = match is_intact {
                    true => Payload::At(LogOffset { offset, ..frame.place }, record.payload.len()),
                    false if is_corrected => Payload::Corrected(Bytes::copy_from_slice(record.payload)),
                    false => Payload::Damaged(Bytes::copy_from_slice(record.payload)),
                };
                self.group(slot.group).take(slot.term, &record, payload)
            });
            if !is_taken {
                frame.groups().into_iter().for_each(|group| self.group(group).may_lack_end = true);
            }
        }
    }

    fn group(&mut self, id: GroupId) -> &mut SalvagedGroup {
        self.groups
            .entry(id)
            .or_insert_with(|| SalvagedGroup { may_lack_end: self.lacks_frames, ..SalvagedGroup::default() })
    }

    /// Returns the last entry that was purged from a group.
    pub(crate) fn purged(&self, group: GroupId) -> Option<LogPosition> {
        self.groups.get(&group)?.purged
    }

    /// Passes the entries of a group from an index on to `visit`, with the gaps between and after them.
    pub(crate) fn visit<E: From<crate::Error>>(
        &self,
        id: GroupId,
        mut from: u64,
        visit: &mut dyn FnMut(Piece) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(group) = self.groups.get(&id) else {
            return if self.lacks_frames { visit(Piece::Missing) } else { Ok(()) };
        };
        for (&index, Found { term, kind, payload }) in group.entries.range(from..) {
            if std::mem::replace(&mut from, index + 1) != index {
                visit(Piece::Missing)?;
            }
            let entry =
                |payload| LogEntry { position: LogPosition { term: *term, index }, kind: *kind, payload };
            visit(match payload {
                Payload::At(at, length) => {
                    Piece::Intact(entry(read_range(&self.paths[&at.sequence], at.offset, *length)?.into()))
                }
                Payload::Corrected(payload) => Piece::Intact(entry(payload.clone())),
                Payload::Damaged(payload) => Piece::Damaged(entry(payload.clone())),
            })?;
        }
        if group.may_lack_end || group.end >= Some(from) { visit(Piece::Missing) } else { Ok(()) }
    }
}

impl SalvagedGroup {
    /// Returns `false` if a damaged record is of no use.
    fn take(&mut self, term: u64, record: &Record<'_>, payload: Payload) -> bool {
        let (index, is_damaged) = (record.index, matches!(payload, Payload::Damaged(_)));
        if is_damaged && (record.kind != RecordKind::Entry || self.end.is_some_and(|end| end + 1 != index))
            || index == u64::MAX
        {
            return false;
        }
        match record.kind {
            RecordKind::Entry | RecordKind::Moved => {
                let Some(kind) = entry_kind(record.detail) else { return false };
                self.entries.insert(index, Found { term, kind, payload });
                if record.kind == RecordKind::Entry {
                    (self.end, self.may_lack_end) = (Some(index), false);
                }
            }
            RecordKind::Truncate => {
                let last = (!matches!(record.detail, 1 | END_OF_EMPTY)).then_some(index);
                self.entries.split_off(&last.map_or(0, |last| last + 1));
                self.end = if record.detail == END { last } else { last.min(self.end) };
                self.may_lack_end &= !matches!(record.detail, END | END_OF_EMPTY);
            }
            RecordKind::Purge => {
                self.entries = self.entries.split_off(&(index + 1));
                (self.purged, self.end) = (Some(LogPosition { term, index }), self.end.max(Some(index)));
            }
            RecordKind::Remove => *self = SalvagedGroup::default(),
            RecordKind::Vote | RecordKind::Committed => {}
        }
        true
    }
}

fn decode(segment: &[u8], nonce: u64, sequence: u64, offset: usize) -> Option<FrameHeader> {
    FrameHeader::decode(segment, nonce, LogOffset { sequence, offset: offset as u64 })
}

/// Returns the bytes and the nonce of a segment. Without a header, the first frame has the nonce.
fn load(path: &Path, sequence: u64) -> Result<(Vec<u8>, u64)> {
    let mut bytes = read_file(path)?;
    let of_frames = || bytes.chunks(BLOCK).find_map(|block| FrameHeader::claimed_nonce(block, sequence));
    let nonce = SegmentHeader::decode(&bytes).ok().map(|header| header.nonce).or_else(of_frames).unwrap_or(0);
    FrameHeader::correct_all(&mut bytes, nonce, sequence);
    Ok((bytes, nonce))
}
