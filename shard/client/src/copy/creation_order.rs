//! Sorts the writes of a copy by the creation of their objects, because that is the order of a work queue.

use bytes::Bytes;

use super::Write;

/// The memory for the values of one partition. Of further writes, only the keys are held.
const VALUE_BYTES: usize = 32 << 20;
/// The most keys of a partition from which no worker has claimed yet, and of any other.
const MAX_KEYS: (u64, u64) = (150_000, 2_000_000);

/// Holds back the writes of one partition.
#[derive(Debug, Default)]
pub struct CreationOrder {
    held: Vec<Held>,
    bytes: usize,
}

/// A write that was held back.
#[derive(Debug)]
#[non_exhaustive]
pub struct Held {
    /// The write.
    pub write: Write,
    /// The size of its value, if that did not fit and is empty here. The caller has to read it again.
    pub omitted: Option<usize>,
    created: u64,
}

impl CreationOrder {
    /// Returns whether a partition with this many keys is sorted. That takes memory and time for each key.
    pub fn applies(keys: u64, is_queue: bool) -> bool {
        keys <= if is_queue { MAX_KEYS.1 } else { MAX_KEYS.0 }
    }

    /// Adds a write, with the first revision of its object. The writes of one object keep their order. Returns whether
    /// it is held with its value, as all earlier ones are.
    pub fn add(&mut self, created: u64, mut write: Write) -> bool {
        let size = write.value.as_ref().map_or(0, |value| value.size());
        self.bytes = self.bytes.saturating_add(size);
        let fits = self.bytes <= VALUE_BYTES;
        // A value shares the memory of its whole page.
        let detached = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        match &mut write.value {
            Some(value) if fits => {
                (value.payload, value.attachment) =
                    (detached(&value.payload), value.attachment.as_ref().map(detached));
            }
            Some(value) => *value = Default::default(),
            None => {}
        }
        self.held.push(Held { omitted: (!fits && write.value.is_some()).then_some(size), write, created });
        fits
    }

    /// Removes the writes, those of the oldest object first.
    pub fn take(&mut self) -> Vec<Held> {
        let mut held = std::mem::take(self).held;
        held.sort_by_key(|held| held.created);
        held
    }
}
