//! Finds the end of the data in a preallocated file.

/// Returns the length without the trailing zeroes. Compares whole blocks, because an unoptimized loop over the 64 MiB
/// of a journal takes a second.
pub(crate) fn used_length(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
