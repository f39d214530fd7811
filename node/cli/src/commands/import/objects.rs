//! Groups consecutive keys into objects, so that each object is written in one transaction. Drops expired keys.

use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::ObjectId;

use crate::backup::now_unix_ms;

/// The most that a [`Loader`](odgm_shard_client::copy::Loader) writes atomically.
pub(crate) const PIECE_KEYS: usize = 14_000;
const PIECE_BYTES: usize = 24 << 20;

/// The keys of an object, or as many of them as fit one transaction.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    /// Not empty.
    pub(crate) writes: Vec<Write>,
    pub(crate) bytes: usize,
    /// Whether earlier pieces belong to the same object.
    pub(crate) is_continuation: bool,
    /// Whether later pieces belong to the same object.
    pub(crate) is_continued: bool,
}

/// Collects the keys of one object at a time.
#[derive(Debug, Default)]
pub(crate) struct Grouper {
    object: Option<ObjectId>,
    piece: Piece,
    /// An own value with a deadline is written last. Entries that arrived after its expiry would outlive it.
    expiring: Option<Write>,
    /// Whether the own value has expired, and with it the entries.
    is_expired: bool,
    expired: u64,
}

impl Grouper {
    /// Adds a key, and returns the piece that it does not belong to.
    pub(crate) fn push(&mut self, write: Write) -> Option<Piece> {
        let mut complete = None;
        if self.object.as_ref() != Some(&write.key.object) {
            complete = self.finish();
            (self.object, self.is_expired) = (Some(write.key.object.clone()), false);
        }
        if self.is_expired || (write.expiry_ms > 0 && write.expiry_ms <= now_unix_ms()) {
            self.is_expired |= write.key.entry.is_none();
            self.expired += 1;
        } else if write.key.entry.is_none() && write.expiry_ms > 0 {
            self.expiring = Some(write);
        } else {
            let reserved = self.expiring.as_ref().map_or(0, Write::size);
            let Piece { writes, bytes, .. } = &self.piece;
            let is_full = writes.len() + 1 >= PIECE_KEYS || bytes + reserved + write.size() > PIECE_BYTES;
            if is_full && !writes.is_empty() {
                let next = Piece { is_continuation: true, ..Piece::default() };
                complete = Some(Piece { is_continued: true, ..std::mem::replace(&mut self.piece, next) });
            }
            self.add(write);
        }
        complete
    }

    /// Returns the last piece of the current object.
    pub(crate) fn finish(&mut self) -> Option<Piece> {
        if let Some(own) = self.expiring.take() {
            self.add(own);
        }
        Some(std::mem::take(&mut self.piece)).filter(|piece| !piece.writes.is_empty())
    }

    /// Returns the number of keys that were dropped.
    pub(crate) fn expired(&self) -> u64 {
        self.expired
    }

    fn add(&mut self, write: Write) {
        self.piece.bytes += write.size();
        self.piece.writes.push(write);
    }
}
