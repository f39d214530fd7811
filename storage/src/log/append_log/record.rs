//! Encoding of records. See docs/internals/formats/log.md for the byte layout.
//!
//! The group and term are stored in the frame header, in a slot that the record refers to by number, and are
//! included in the record's checksum. A reader that knows which record to expect can therefore verify it on
//! its own.

use xxhash_rust::xxh3::xxh3_64;

use crate::log::{EntryKind, LogEntry};

/// Size of the record header that precedes the payload.
pub(super) const RECORD_HEADER: usize = 20;
/// Maximum number of slots in a frame.
pub(super) const SLOTS: usize = 1 << 24;

/// The detail of a truncation that removes nothing: it ends a summary, and its index is the last of the group.
pub(super) const END: u8 = 2;
/// The same for a group that has never had an entry.
pub(super) const END_OF_EMPTY: u8 = 3;

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RecordKind {
    Entry = 1,
    /// An entry that was moved here so that an old segment could be freed.
    Moved = 2,
    Vote = 3,
    /// Removes all entries above the index, or all entries if the flag is 1.
    Truncate = 4,
    Purge = 5,
    /// Flag 1 means that nothing is committed.
    Committed = 6,
    Remove = 7,
}

/// A record without its slot; the payload is borrowed from the frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub kind: RecordKind,
    /// Entry kind, or the flag of the record; below 16.
    pub detail: u8,
    pub index: u64,
    pub payload: &'a [u8],
}

/// A record has an unknown kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnknownKind(pub u8);

/// Returns the size of a record with the given payload length.
pub(super) fn record_bytes(payload: usize) -> usize {
    RECORD_HEADER + payload
}

/// Returns the slot number of the record at the start of `bytes`.
pub(super) fn slot_of(bytes: &[u8]) -> Option<usize> {
    let bytes = bytes.get(8..11)?;
    Some(usize::from(bytes[0]) | usize::from(bytes[1]) << 8 | usize::from(bytes[2]) << 16)
}

/// Returns the full checksum and the length of the record at the start of `bytes`, if the checksum is valid
/// for the `tie` of its slot.
pub(super) fn verified(bytes: &[u8], tie: u64) -> Option<(u64, usize)> {
    let len = u32::from_le_bytes(bytes.first_chunk().copied()?) as usize;
    let record = bytes.get(..RECORD_HEADER.checked_add(len)?)?;
    let sum = xxh3_64(&record[8..]) ^ tie;
    (low_half(sum).to_le_bytes() == record[4..8]).then_some((sum, record.len()))
}

/// Writes the low half of the checksum into the record at the start of `bytes`. Returns the full checksum and
/// the record length.
pub(super) fn seal(bytes: &mut [u8], tie: u64) -> (u64, usize) {
    let len = RECORD_HEADER + u32::from_le_bytes(bytes[..4].try_into().expect("four bytes")) as usize;
    let sum = xxh3_64(&bytes[8..len]) ^ tie;
    bytes[4..8].copy_from_slice(&low_half(sum).to_le_bytes());
    (sum, len)
}

impl<'a> Record<'a> {
    /// Encodes the record without the checksum, which [`seal`] adds.
    pub(super) fn encode(&self, slot: usize, into: &mut Vec<u8>) {
        assert!(slot < SLOTS && self.detail < 16);
        let len = u32::try_from(self.payload.len()).expect("a record fits into a segment");
        let kind = u32::from(self.kind as u8 | self.detail << 4);
        // Write whole words: data assembled from small pieces is slow to copy.
        into.reserve(RECORD_HEADER + self.payload.len());
        into.extend_from_slice(&u64::from(len).to_le_bytes());
        into.extend_from_slice(&(slot as u32 | kind << 24).to_le_bytes());
        into.extend_from_slice(&self.index.to_le_bytes());
        into.extend_from_slice(self.payload);
    }

    /// Decodes a complete record that has been [`verified`].
    pub(super) fn decode(record: &'a [u8]) -> Result<Record<'a>, UnknownKind> {
        let (head, payload) = record.split_at(RECORD_HEADER);
        let kind = match head[11] & 15 {
            1 => RecordKind::Entry,
            2 => RecordKind::Moved,
            3 => RecordKind::Vote,
            4 => RecordKind::Truncate,
            5 => RecordKind::Purge,
            6 => RecordKind::Committed,
            7 => RecordKind::Remove,
            other => return Err(UnknownKind(other)),
        };
        let index = u64::from_le_bytes(head[12..].try_into().expect("eight bytes"));
        Ok(Record { kind, detail: head[11] >> 4, index, payload })
    }

    pub(super) fn of_entry(kind: RecordKind, entry: &'a LogEntry) -> Record<'a> {
        Record { kind, detail: entry.kind as u8, index: entry.position.index, payload: &entry.payload }
    }
}

/// Half suffices for a single record, because the frame checksum covers the full value.
fn low_half(sum: u64) -> u32 {
    (sum & u64::from(u32::MAX)) as u32
}

/// Returns the entry kind encoded in a record's detail.
pub(super) fn entry_kind(detail: u8) -> Option<EntryKind> {
    match detail {
        0 => Some(EntryKind::Normal),
        1 => Some(EntryKind::Membership),
        2 => Some(EntryKind::Blank),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote() -> Vec<u8> {
        let mut bytes = Vec::new();
        Record { kind: RecordKind::Vote, detail: 0, index: 0, payload: b"v" }.encode(3, &mut bytes);
        seal(&mut bytes, 77);
        bytes
    }

    #[test]
    fn record_is_valid_only_for_its_own_slot() {
        let bytes = vote();
        assert_eq!(slot_of(&bytes), Some(3));
        assert_eq!(verified(&bytes, 77).map(|(_, len)| len), Some(bytes.len()));
        assert_eq!(verified(&bytes, 78), None);
    }

    #[test]
    fn unknown_kind_is_reported() {
        let mut bytes = vote();
        bytes[11] = 15;
        assert_eq!(Record::decode(&bytes), Err(UnknownKind(15)));
    }
}
