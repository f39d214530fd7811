//! One function per file decoder. Each passes arbitrary bytes to the decoder as its file, through the public
//! API.
//!
//! No decoder may panic, hang, allocate according to an unchecked length, or return inconsistent data. The
//! first byte of an input selects the mode: if it is odd, the checksums in the rest are recomputed, which
//! exercises the code behind the checksum checks; if it is even, the bytes are used unchanged.
//!
//! The fuzz targets call these functions, as does a regular test over `corpus/`
//! (`storage/tests/it/corpus.rs`).

mod data;
mod layers;
mod log;
mod snapshot;

pub use data::{checkpoint_manifest, data_pointer, data_stream};
pub use layers::storage_layers;
pub use log::log_segment;
pub use snapshot::snapshot_file;

/// Extracts the file from an input, and recomputes its checksums with `seal` if the input requests that.
fn file_in(input: &[u8], seal: fn(&mut [u8])) -> Option<Vec<u8>> {
    let (mode, file) = input.split_first()?;
    let mut file = file.to_vec();
    if mode % 2 == 1 {
        seal(&mut file);
    }
    Some(file)
}

/// Reads a `u32` from a file, if the offset is in bounds.
fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    let word = bytes.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes(word.try_into().ok()?) as usize)
}

/// Writes `word` into a file. Does nothing if it would be out of bounds.
fn put(bytes: &mut [u8], at: usize, word: &[u8]) {
    if let Some(place) = at.checked_add(word.len()).and_then(|end| bytes.get_mut(at..end)) {
        place.copy_from_slice(word);
    }
}
