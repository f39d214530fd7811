//! Decides which value files are rewritten without the payloads that have lost their references.

use std::ops::Range;

use super::ledger::FileRecord;
use crate::data::fjall::policy::Goal;

/// A file with fewer live bytes is small.
pub(super) const SMALL_BYTES: u64 = 2 << 20;
/// The number of adjacent small files that are joined.
const JOINED_FILES: usize = 8;

/// Which files a flush rewrites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Collect {
    /// Those that keep the unused space and the number of files in proportion to the data.
    For(Goal),
    /// All with any unused space whose numbers are below this one.
    Below(u64),
}

/// Returns the adjacent files to replace by one.
pub(super) fn next_rewrite(files: &[FileRecord], collect: Collect) -> Option<Range<usize>> {
    let total = |size: fn(&FileRecord) -> u64| files.iter().map(size).sum::<u64>();
    let share = |bytes: u64, live: u64| (bytes - live).saturating_mul(1000) / bytes.max(1);
    let emptiest = |below: u64| {
        let candidates =
            files.iter().enumerate().filter(|(_, it)| it.number < below && it.live_bytes < it.bytes);
        candidates.map(|(at, it)| (share(it.bytes, it.live_bytes), at)).max()
    };
    let goal = match collect {
        Collect::Below(number) => return emptiest(number).map(|(_, at)| at..at + 1),
        Collect::For(goal) => goal,
    };
    // While there is space, waiting lets the files become emptier.
    let overall = share(total(|it| it.bytes), total(|it| it.live_bytes));
    match emptiest(u64::MAX).filter(|(own, _)| if goal.is_pressed { *own } else { overall } > goal.share) {
        Some((_, at)) => Some(at..at + 1),
        None => files.windows(JOINED_FILES).position(are_joined).map(|at| at..at + JOINED_FILES),
    }
}

/// The first file must grow enough, or it would be rewritten for every few payloads.
fn are_joined(files: &[FileRecord]) -> bool {
    files.iter().all(|file| file.live_bytes < SMALL_BYTES)
        && 4 * files[0].live_bytes <= files.iter().map(|file| file.live_bytes).sum()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    const PAYLOAD: u64 = 64 << 10;

    /// Puts random keys, and returns the bytes that were rewritten per byte put, and the files.
    fn run(keys: usize, flushes: u64, puts: u64) -> (f64, Vec<FileRecord>) {
        let mut dice = rand::rngs::StdRng::seed_from_u64(1);
        let (mut files, mut origins, mut rewritten) = (Vec::new(), vec![None; keys], 0);
        for number in 0..flushes {
            files.push(FileRecord {
                number,
                bytes: puts * PAYLOAD,
                live_bytes: puts * PAYLOAD,
                ..FileRecord::default()
            });
            for old in (0..puts).filter_map(|_| origins[dice.random_range(0..keys)].replace(number)) {
                files.iter_mut().rfind(|file| file.number <= old).unwrap().live_bytes -= PAYLOAD;
            }
            files.retain(|file| file.live_bytes > 0);
            while let Some(range) = next_rewrite(&files, Collect::For(Goal::BUSY)) {
                let bytes = files[range.clone()].iter().map(|file| file.live_bytes).sum();
                let joined = FileRecord { bytes, live_bytes: bytes, ..files[range.start] };
                files.splice(range, [joined]);
                rewritten += bytes;
            }
        }
        (rewritten as f64 / (flushes * puts * PAYLOAD) as f64, files)
    }

    #[test]
    fn random_overwrites_take_less_than_twice_the_space_and_few_rewrites() {
        let (rewritten, files) = run(10_000, 1000, 200);
        assert!(rewritten < 0.5, "{rewritten}");
        assert!(files.iter().map(|file| file.bytes).sum::<u64>() < 2 * 10_000 * PAYLOAD);
    }

    #[test]
    fn rare_payloads_do_not_keep_a_file_each() {
        let (rewritten, files) = run(1 << 20, 2000, 1);
        assert!(rewritten < 3.0 && files.len() < 100, "{rewritten} {}", files.len());
    }
}
