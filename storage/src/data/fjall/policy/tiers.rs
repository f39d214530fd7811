//! Decides which levels of a tree are merged next.
//!
//! A tree is a stack of sorted runs: the flushes in level 0, and below them one older run in each level. A merge
//! turns the flushes and the newest of these runs into one run. Sizes are only compared with each other, so the levels
//! grow from whatever size the flushes have. A row is rewritten about three times while the data grows to a
//! thousand flushes.

/// Number of levels of a tree.
pub(crate) const LEVELS: usize = 7;
/// Number of overlapping runs in level 0 at which they are merged.
pub(crate) const MERGE_RUNS: usize = 8;

/// The part of a tree that no running merge uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stack<'a> {
    /// The number of overlapping runs in level 0.
    pub(super) flushes: usize,
    /// The size of each level, from level 0 on.
    pub(super) bytes: &'a [u64],
}

/// Returns the level into which it and all levels above it are merged next.
pub(super) fn next_merge(Stack { flushes, bytes }: Stack<'_>) -> Option<usize> {
    if flushes < MERGE_RUNS || bytes.len() < 2 {
        return None;
    }
    let mut runs = (1..bytes.len()).filter(|level| bytes[*level] > 0).peekable();
    let newest = runs.peek().copied().unwrap_or(bytes.len());
    // With a free level, only runs that add little are included. Without one, the merge frees as many as it can.
    let (mut target, mut merged, share) = match newest {
        1 => (runs.next()?, bytes[0] + bytes[1], 1),
        _ => (newest - 1, bytes[0], 2),
    };
    while let Some(level) = runs.next_if(|it| bytes[*it] <= merged / share) {
        (target, merged) = (level, merged + bytes[level]);
    }
    Some(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flushes new keys, and returns the bytes that merges write per byte flushed.
    fn amplification(count: u64) -> f64 {
        let (mut bytes, mut flushes, mut written) = ([0; LEVELS], 0, 0);
        for _ in 0..count {
            (bytes[0], flushes) = (bytes[0] + 1000, flushes + 1);
            if let Some(target) = next_merge(Stack { flushes, bytes: &bytes }) {
                bytes[target] = bytes[..=target].iter_mut().map(std::mem::take).sum();
                (flushes, written) = (0, written + bytes[target]);
            }
            assert!(flushes < MERGE_RUNS);
        }
        written as f64 / (count * 1000) as f64
    }

    #[test]
    fn merges_rewrite_a_row_a_few_times() {
        for (flushes, most) in [(100, 1.5), (400, 2.7), (1000, 3.6), (4000, 4.8)] {
            assert!(amplification(flushes) <= most, "{flushes}: {}", amplification(flushes));
        }
    }

    #[test]
    fn a_merge_avoids_levels_that_are_in_use() {
        let next = |bytes: &[u64]| next_merge(Stack { flushes: MERGE_RUNS, bytes });
        assert_eq!(next(&[8, 0, 0, 0, 0, 0, 1]), Some(6), "keys that are overwritten stay in one run");
        assert_eq!(next(&[8, 0, 0, 0, 0, 0, 8]), Some(5));
        assert_eq!(next(&[8, 8, 8, 8, 8, 8, 8]), Some(6));
        assert_eq!(next(&[8, 0, 0]), Some(2));
        assert_eq!(next(&[8]), None);
    }
}
