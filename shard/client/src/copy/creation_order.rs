//! Sorts the writes of a copy by the creation of their objects, because that is the order of a work queue.

use super::Write;

/// The memory for one partition.
const MAX_BYTES: usize = 32 << 20;
/// What a held write takes beyond its encoded size.
const OVERHEAD_BYTES: usize = 192;

/// Holds back the writes of one partition.
#[derive(Debug, Default)]
pub struct CreationOrder {
    held: Vec<(u64, Write)>,
    bytes: usize,
}

impl CreationOrder {
    /// Returns whether this many writes with this total [size](Write::size) can be sorted as a whole.
    pub fn fits(writes: usize, bytes: usize) -> bool {
        writes.saturating_mul(OVERHEAD_BYTES).saturating_add(bytes) <= MAX_BYTES
    }

    /// Adds a write, with the first revision of its object. The writes of one object keep their order.
    pub fn add(&mut self, created: u64, write: Write) {
        self.bytes += write.size();
        self.held.push((created, write));
    }

    /// Returns whether the writes must be taken before further ones are added.
    pub fn is_full(&self) -> bool {
        !Self::fits(self.held.len(), self.bytes)
    }

    /// Removes the writes, those of the oldest object first.
    pub fn take(&mut self) -> Vec<Write> {
        let mut held = std::mem::take(self).held;
        held.sort_by_key(|(created, _)| *created);
        held.into_iter().map(|(_, write)| write).collect()
    }
}
