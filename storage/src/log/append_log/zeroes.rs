//! Decides when the writer fills the space after a frame with zeroes.
//!
//! The first write to an allocated block changes the metadata of its file, so the sync also commits the journal of
//! the file system. Zeroes spare the following frames that cost. Large frames would be written twice to save little.

/// How far the zeroes reach beyond the frame.
const AHEAD_BYTES: u64 = 256 << 10;
/// Average size of frames from which no zeroes are written: that of the smallest journal commit of ext4.
const LARGE_FRAME_BYTES: u64 = 12 << 10;
/// The number of frames in the moving average.
const FRAMES: u64 = 32;

/// The zeroes in the active segment.
#[derive(Debug, Default)]
pub(super) struct Zeroes {
    /// The offset up to which the segment has been written.
    pub(super) written: u64,
    /// The average size of the recent frames, times [`FRAMES`].
    recent_bytes: u64,
}

impl Zeroes {
    /// Returns how many zeroes to write after a synced frame that ends at `end`.
    pub(super) fn after(&mut self, frame_bytes: u64, end: u64, segment_bytes: u64) -> u64 {
        self.recent_bytes = self.recent_bytes - self.recent_bytes / FRAMES + frame_bytes;
        if end <= self.written || self.recent_bytes / FRAMES >= LARGE_FRAME_BYTES {
            return 0;
        }
        self.written = (end + AHEAD_BYTES).next_multiple_of(4096).min(segment_bytes);
        self.written - end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 8 << 20;

    /// Returns the number of writes with zeroes, and their total.
    fn fill(zeroes: &mut Zeroes, frame_bytes: u64) -> (usize, u64) {
        let after =
            (1..=SEGMENT / frame_bytes).map(|count| zeroes.after(frame_bytes, count * frame_bytes, SEGMENT));
        let written: Vec<u64> = after.filter(|bytes| *bytes > 0).collect();
        (written.len(), written.iter().sum())
    }

    #[test]
    fn only_small_frames_in_a_new_file_get_zeroes() {
        let (writes, bytes) = fill(&mut Zeroes::default(), 512);
        assert_eq!((writes, bytes), (32, SEGMENT - 32 * 512));
        assert!(fill(&mut Zeroes::default(), 64 << 10).1 <= 2 * AHEAD_BYTES);
        assert_eq!(fill(&mut Zeroes { written: SEGMENT, ..Zeroes::default() }, 512), (0, 0));
    }
}
