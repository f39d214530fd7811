//! Encoding of segment headers and frames. See docs/internals/formats/log.md for the byte layout.
//!
//! This module does no I/O. All integers are little-endian and all checksums are xxh3.

use xxhash_rust::xxh3::xxh3_64;

use super::record;
use crate::log::GroupId;
use crate::repair::one_byte;

/// Alignment of frames, and size of a segment header.
pub(super) const BLOCK: usize = 512;
/// Size of a frame header, excluding its slots.
pub(super) const FRAME_HEADER: usize = 96;
/// Size of a slot, which holds a group and a term.
const SLOT: usize = 16;
/// The format version that is written and read.
pub(super) const VERSION: u32 = 2;

const SEGMENT_MAGIC: [u8; 8] = *b"odgm-log";
const FRAME_MAGIC: [u8; 8] = *b"odgmfrm2";

/// Flag of a frame written by `close`; nothing was written after it.
pub(super) const CLOSED: u32 = 1;

/// A location in the log. Smaller offsets are older.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct LogOffset {
    pub sequence: u64,
    pub offset: u64,
}

/// The first block of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub sequence: u64,
    pub nonce: u64,
    pub bytes: u64,
}

/// Why a segment header is invalid.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadSegment {
    Checksum,
    Version(u32),
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        block[..8].copy_from_slice(&SEGMENT_MAGIC);
        block[8..12].copy_from_slice(&VERSION.to_le_bytes());
        block[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        block[24..32].copy_from_slice(&self.nonce.to_le_bytes());
        block[32..40].copy_from_slice(&self.bytes.to_le_bytes());
        let checksum = xxh3_64(&block[..BLOCK - 8]);
        block[BLOCK - 8..].copy_from_slice(&checksum.to_le_bytes());
        block
    }

    /// `block` is the first block of the file.
    pub(super) fn decode(block: &[u8]) -> Result<SegmentHeader, BadSegment> {
        if block.len() < BLOCK || block[..8] != SEGMENT_MAGIC {
            return Err(BadSegment::Checksum);
        }
        if xxh3_64(&block[..BLOCK - 8]) != u64_at(block, BLOCK - 8) {
            return Err(BadSegment::Checksum);
        }
        match u32_at(block, 8) {
            VERSION => {}
            other => return Err(BadSegment::Version(other)),
        }
        Ok(SegmentHeader { sequence: u64_at(block, 16), nonce: u64_at(block, 24), bytes: u64_at(block, 32) })
    }
}

/// A group and the term of its entries in a frame. Records other than entries use term 0 or the term of their
/// position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub group: GroupId,
    pub term: u64,
}

impl Slot {
    fn encode(self) -> [u8; SLOT] {
        let mut bytes = [0; SLOT];
        bytes[..8].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.term.to_le_bytes());
        bytes
    }

    /// `bytes` must be [`SLOT`] bytes long.
    fn decode(bytes: &[u8; SLOT]) -> Slot {
        Slot { group: GroupId(u64_at(bytes, 0)), term: u64_at(bytes, 8) }
    }

    /// Returns a value that is mixed into each record's checksum, so that a record cannot be mistaken for one
    /// of another group or term.
    pub(super) fn tie(self) -> u64 {
        xxh3_64(&self.encode())
    }
}

/// The checksum of a frame's records, computed over their full checksums so that no byte is read twice.
#[derive(Debug, Default)]
pub(super) struct BodySum(Vec<u8>);

impl BodySum {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn add(&mut self, record: u64) {
        self.0.extend_from_slice(&record.to_le_bytes());
    }

    pub(super) fn checksum(&self) -> u64 {
        xxh3_64(&self.0)
    }
}

/// A verified record, with its slot and its offset in the segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Placed<'a> {
    pub slot: Slot,
    pub offset: usize,
    pub bytes: &'a [u8],
}

/// The header of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub nonce: u64,
    pub place: LogOffset,
    /// Checksum of the previous frame's header; 0 for the first frame of a log.
    pub previous: u64,
    /// All frames below this offset were durable when this frame was written.
    pub durable: LogOffset,
    /// The oldest segment that was still needed.
    pub oldest: u64,
    /// Checksum over the checksums of all records.
    pub body_checksum: u64,
    pub body_bytes: u32,
    pub flags: u32,
    /// The slots in ascending order; records refer to them by number.
    pub slots: Vec<Slot>,
    /// Checksum of this header, which identifies the frame.
    pub checksum: u64,
}

impl FrameHeader {
    pub(super) fn header_bytes(slots: usize) -> usize {
        FRAME_HEADER + SLOT * slots
    }

    /// Returns the size of a frame on disk.
    pub(super) fn frame_bytes(slots: usize, body: usize) -> usize {
        (Self::header_bytes(slots) + body).next_multiple_of(BLOCK)
    }

    /// Returns the groups of the frame's records in ascending order.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.slots.iter().map(|slot| slot.group).collect();
        groups.dedup();
        groups
    }

    /// Returns the offset of the next frame.
    pub(super) fn end(&self) -> u64 {
        self.place.offset + Self::frame_bytes(self.slots.len(), self.body_bytes as usize) as u64
    }

    /// Writes the header at the start of `frame`, whose body is already in place, and returns the checksum.
    pub(super) fn seal(&mut self, frame: &mut [u8]) -> u64 {
        let header = Self::header_bytes(self.slots.len());
        frame[..8].copy_from_slice(&FRAME_MAGIC);
        let words = [
            self.nonce,
            self.place.sequence,
            self.place.offset,
            self.previous,
            self.durable.sequence,
            self.durable.offset,
            self.oldest,
            self.body_checksum,
        ];
        for (n, word) in words.into_iter().enumerate() {
            frame[16 + 8 * n..24 + 8 * n].copy_from_slice(&word.to_le_bytes());
        }
        frame[80..84].copy_from_slice(&self.body_bytes.to_le_bytes());
        frame[84..88].copy_from_slice(&self.flags.to_le_bytes());
        let slots = u32::try_from(self.slots.len()).expect("a frame has fewer slots than bytes");
        frame[88..92].copy_from_slice(&slots.to_le_bytes());
        frame[92..96].fill(0);
        for (n, slot) in self.slots.iter().enumerate() {
            let at = FRAME_HEADER + SLOT * n;
            frame[at..at + SLOT].copy_from_slice(&slot.encode());
        }
        self.checksum = xxh3_64(&frame[16..header]);
        frame[8..16].copy_from_slice(&self.checksum.to_le_bytes());
        self.checksum
    }

    /// Reads the header at `place`; `segment` is the entire segment. Returns `None` if the header is missing,
    /// invalid, or left from an earlier use of the file.
    pub(super) fn decode(segment: &[u8], nonce: u64, place: LogOffset) -> Option<FrameHeader> {
        let at = usize::try_from(place.offset).ok()?;
        let bytes = segment.get(at..)?;
        if bytes.len() < FRAME_HEADER || bytes[..8] != FRAME_MAGIC {
            return None;
        }
        let slots = u32_at(bytes, 88) as usize;
        let header = bytes.get(..FRAME_HEADER.checked_add(slots.checked_mul(SLOT)?)?)?;
        let checksum = u64_at(header, 8);
        if xxh3_64(&header[16..]) != checksum || u64_at(header, 16) != nonce {
            return None;
        }
        let found = LogOffset { sequence: u64_at(header, 24), offset: u64_at(header, 32) };
        let body_bytes = u32_at(header, 80);
        if found != place || Self::frame_bytes(slots, body_bytes as usize) > bytes.len() {
            return None;
        }
        Some(FrameHeader {
            nonce,
            place,
            previous: u64_at(header, 40),
            durable: LogOffset { sequence: u64_at(header, 48), offset: u64_at(header, 56) },
            oldest: u64_at(header, 64),
            body_checksum: u64_at(header, 72),
            body_bytes,
            flags: u32_at(header, 84),
            slots: header[FRAME_HEADER..].as_chunks().0.iter().map(Slot::decode).collect(),
            checksum,
        })
    }

    /// Corrects a single corrupt byte in each header of the consecutive frames of a segment. Returns the offset of the
    /// last such frame.
    pub(super) fn correct_all(segment: &mut [u8], nonce: u64, sequence: u64) -> Option<u64> {
        let (mut place, mut corrected) = (LogOffset { sequence, offset: BLOCK as u64 }, None);
        loop {
            if FrameHeader::decode(segment, nonce, place).is_none() && correct(segment, nonce, place) {
                corrected = Some(place.offset);
            }
            let Some(frame) = FrameHeader::decode(segment, nonce, place) else { return corrected };
            place.offset = frame.end();
        }
    }

    /// Returns the nonce in what may be a frame header of this segment.
    pub(super) fn claimed_nonce(block: &[u8], sequence: u64) -> Option<u64> {
        (block.len() >= FRAME_HEADER && block[..8] == FRAME_MAGIC && u64_at(block, 24) == sequence)
            .then(|| u64_at(block, 16))
    }

    /// Returns the records if all their checksums are valid and match the body checksum.
    pub(super) fn records<'a>(&self, segment: &'a [u8]) -> Option<Vec<Placed<'a>>> {
        let mut offset = self.body_offset();
        let mut rest = segment.get(offset..offset + self.body_bytes as usize)?;
        let (mut sums, mut records) = (BodySum::default(), Vec::new());
        while !rest.is_empty() {
            let slot = *self.slots.get(record::slot_of(rest)?)?;
            let (sum, len) = record::verified(rest, slot.tie())?;
            sums.add(sum);
            records.push(Placed { slot, offset, bytes: &rest[..len] });
            offset += len;
            rest = &rest[len..];
        }
        (sums.checksum() == self.body_checksum).then_some(records)
    }

    /// Returns the offset of the first non-zero byte in the padding after the records, if any.
    pub(super) fn corrupt_padding(&self, segment: &[u8]) -> Option<u64> {
        let from = self.body_offset() + self.body_bytes as usize;
        let padding = segment.get(from..self.end() as usize)?;
        padding.iter().position(|byte| *byte != 0).map(|at| (from + at) as u64)
    }

    /// Returns the offset of the first record in the segment.
    pub(super) fn body_offset(&self) -> usize {
        self.place.offset as usize + Self::header_bytes(self.slots.len())
    }
}

/// Corrects the single corrupt byte of a frame header that fits into one block.
fn correct(segment: &mut [u8], nonce: u64, place: LogOffset) -> bool {
    let Some(block) = segment.get_mut(place.offset as usize..).and_then(|rest| rest.get_mut(..BLOCK)) else {
        return false;
    };
    let is_sound = |block: &[u8]| {
        let header = (u32_at(block, 88) as usize)
            .checked_mul(SLOT)
            .and_then(|slots| block[16..].get(..slots.checked_add(FRAME_HEADER - 16)?));
        block[..8] == FRAME_MAGIC
            && u64_at(block, 16) == nonce
            && header.is_some_and(|header| xxh3_64(header) == u64_at(block, 8))
    };
    let is_similar =
        u64_at(block, 16) == nonce || FrameHeader::claimed_nonce(block, place.sequence).is_some();
    is_similar && !is_sound(block) && one_byte(block, is_sound)
}

#[cfg(test)]
mod tests {
    use super::super::record::{Record, RecordKind};
    use super::*;

    fn frame() -> Vec<u8> {
        let slots =
            vec![Slot { group: GroupId(1), term: 3 }, Slot { group: GroupId(u64::MAX), term: u64::MAX }];
        let mut bytes = vec![0; FrameHeader::header_bytes(slots.len())];
        let start = bytes.len();
        let mut sums = BodySum::default();
        for (number, slot) in slots.iter().enumerate() {
            let record = Record { kind: RecordKind::Entry, detail: 2, index: 7, payload: b"payload" };
            let at = bytes.len();
            record.encode(number, &mut bytes);
            sums.add(record::seal(&mut bytes[at..], slot.tie()).0);
        }
        let body_bytes = (bytes.len() - start) as u32;
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        let mut header = FrameHeader {
            nonce: 0x0102_0304_0506_0708,
            place: LogOffset { sequence: 9, offset: 0 },
            previous: 11,
            durable: LogOffset { sequence: 8, offset: 1024 },
            oldest: 5,
            body_checksum: sums.checksum(),
            body_bytes,
            flags: CLOSED,
            slots,
            checksum: 0,
        };
        header.seal(&mut bytes);
        let found = FrameHeader::decode(&bytes, header.nonce, header.place);
        assert_eq!(found.as_ref(), Some(&header));
        assert!(header.records(&bytes).is_some());
        bytes
    }

    #[test]
    fn the_bytes_of_format_2_never_change() {
        let segment = SegmentHeader { sequence: 3, nonce: 4, bytes: 16384 }.encode();
        let found = (xxh3_64(&segment), xxh3_64(&frame()));
        assert_eq!(found, (0x8281_464e_0621_7fac, 0x8317_8764_7818_b6e9), "{found:#x?}");
    }

    #[test]
    fn frame_from_an_earlier_use_of_the_file_is_rejected() {
        let bytes = frame();
        assert_eq!(FrameHeader::decode(&bytes, 1, LogOffset { sequence: 9, offset: 0 }), None);
    }

    #[test]
    fn every_flipped_bit_of_a_frame_is_detected() {
        let bytes = frame();
        let place = LogOffset { sequence: 9, offset: 0 };
        let header = FrameHeader::decode(&bytes, 0x0102_0304_0506_0708, place).unwrap();
        for bit in 0..8 * (header.body_offset() + header.body_bytes as usize) {
            let mut spoiled = bytes.clone();
            spoiled[bit / 8] ^= 1 << (bit % 8);
            let found = FrameHeader::decode(&spoiled, header.nonce, place);
            assert!(found.is_none_or(|found| found.records(&spoiled).is_none()), "bit {bit}");
        }
    }

    #[test]
    fn unknown_segment_format_is_reported() {
        let mut segment = SegmentHeader { sequence: 3, nonce: 4, bytes: 16384 }.encode();
        segment[8] = 1;
        let checksum = xxh3_64(&segment[..BLOCK - 8]);
        segment[BLOCK - 8..].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&segment), Err(BadSegment::Version(1)));
    }
}
