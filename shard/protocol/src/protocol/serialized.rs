//! The subset of zenoh-ext's serialization used here: integers are full-width little-endian, a sequence is
//! prefixed with its LEB128 length, a string is its bytes, and a tuple is the concatenation of its members.

use bytes::{BufMut, BytesMut};

/// Maximum encoded size of a length.
pub(super) const LENGTH_BYTES: usize = 10;

pub(super) fn put_length(bytes: &mut BytesMut, length: usize) {
    let mut length = length as u64;
    while length >= 0x80 {
        bytes.put_u8((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    bytes.put_u8(length as u8);
}

pub(super) fn put_sequence(bytes: &mut BytesMut, sequence: &[u8]) {
    put_length(bytes, sequence.len());
    bytes.put_slice(sequence);
}

/// The unread input. Invalid input yields `None` and never panics.
pub(super) struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        Rest(bytes)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    pub(super) fn take_u64(&mut self) -> Option<u64> {
        self.take(8)?.try_into().ok().map(u64::from_le_bytes)
    }

    pub(super) fn take_length(&mut self) -> Option<usize> {
        let mut length: u64 = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            length |= bits << shift;
            if byte & 0x80 == 0 {
                return usize::try_from(length).ok();
            }
        }
        None
    }

    pub(super) fn take_sequence(&mut self) -> Option<&'a [u8]> {
        let length = self.take_length()?;
        self.take(length)
    }

    pub(super) fn take_text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.take_sequence()?).ok()
    }
}
