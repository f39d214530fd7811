//! Decides when a replica's data is worth rewriting on a disk that has free space.
//!
//! The LSM tree drops deleted rows only when later writes trigger a merge of their tables, and a checkpoint
//! retains the old tables until the next snapshot. Neither happens on a replica that was emptied, so the size
//! of the live rows is compared with the size of the files. Counting reads up to half of the data, and
//! therefore runs only after many changes or a long time.

use std::ops::Bound;
use std::time::Duration;

use odgm_storage::data::{Churn, DataView, Direction, Keyspace};

/// A replica is quiet when fewer bytes than this were written to it since the last round.
const QUIET_BYTES: u64 = 256 << 10;
/// A quiet replica is not rewritten if its files are smaller than this.
const MIN_BYTES: u64 = 1 << 20;
/// The same threshold for a busy replica, whose journals and merge files are transient.
const MIN_BYTES_WHILE_BUSY: u64 = 256 << 20;
/// A quiet replica is counted when more than one in this many rows has changed.
const CHANGED_SHARE: u64 = 4;
/// After fewer changes, and on a busy replica, the count is delayed by the stored size divided by this rate.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// Minimum interval between counts. It doubles with each consecutive rewrite, up to a factor of 2 to the
/// power of [`MAX_BACKOFF`].
const MIN_INTERVAL: Duration = Duration::from_secs(15);
const MAX_BACKOFF: u32 = 8;

/// Tracks the obsolete rows of one replica.
#[derive(Debug)]
pub(super) struct Garbage {
    /// The churn at the last round.
    seen: Churn,
    is_quiet: bool,
    /// The churn at the last count that found nothing to rewrite. `None` before that count, and after a
    /// rewrite, which cannot drop rows held by an open view.
    clean: Option<Churn>,
    counted_at: Duration,
    rewrites: u32,
}

impl Garbage {
    pub(super) fn new(now: Duration) -> Self {
        Garbage { seen: Churn::default(), is_quiet: false, clean: None, counted_at: now, rewrites: 0 }
    }

    /// Records the writes so far. Returns whether a count may be due, subject to the size of the files.
    pub(super) fn observe(&mut self, churn: Churn, now: Duration) -> bool {
        self.is_quiet = churn.bytes.saturating_sub(self.seen.bytes) < QUIET_BYTES;
        self.seen = churn;
        let interval = MIN_INTERVAL * (1 << self.rewrites.saturating_sub(1).min(MAX_BACKOFF));
        self.clean != Some(churn) && now.saturating_sub(self.counted_at) >= interval
    }

    /// Whether the live rows should be counted now. `rows` is the row count of [`Keyspace::Data`], including
    /// obsolete rows.
    pub(super) fn is_due(&mut self, stored_bytes: u64, rows: u64, now: Duration) -> bool {
        if stored_bytes < MIN_BYTES {
            self.note_count(false, now);
            return false;
        }
        let changed = self.clean.map_or(u64::MAX, |clean| self.seen.rows.saturating_sub(clean.rows));
        let has_waited = now.saturating_sub(self.counted_at).as_secs() >= stored_bytes / BYTES_PER_SECOND;
        match self.is_quiet {
            true => has_waited || changed.saturating_mul(CHANGED_SHARE) > rows,
            false => has_waited && stored_bytes >= MIN_BYTES_WHILE_BUSY,
        }
    }

    /// Records the outcome of a count.
    pub(super) fn note_count(&mut self, rewrites: bool, now: Duration) {
        self.counted_at = now;
        self.clean = (!rewrites).then_some(self.seen);
        self.rewrites = if rewrites { self.rewrites.saturating_add(1) } else { 0 };
    }
}

/// Whether the live rows occupy less than half of the stored bytes. Reads at most that half.
pub(super) fn is_mostly_obsolete(view: &dyn DataView, stored_bytes: u64) -> odgm_storage::Result<bool> {
    let mut live = 0;
    for keyspace in Keyspace::ALL {
        for row in view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward) {
            let (key, value) = row?;
            live += (key.len() + value.len()) as u64;
            if live >= stored_bytes / 2 {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn rows_are_counted_after_many_changes_or_a_long_time() {
        // Columns: seconds and changed rows since a count of 1,000 rows, bytes in the last round, stored MiB,
        // whether a count is due.
        let table = [
            (9999, 0, 0, 100, false),
            (14, 900, 1, 100, false),
            (15, 900, 1, 100, true),
            (15, 900, 1, 0, false),
            (99, 10, 1, 100, false),
            (100, 10, 1, 100, true),
            (9999, 900, MIB, 100, false),
            (299, 900, MIB, 300, false),
            (300, 900, MIB, 300, true),
        ];
        for row @ (seconds, rows, bytes, mib, expected) in table {
            let (mut garbage, now) = (Garbage::new(Duration::ZERO), Duration::from_secs(seconds));
            garbage.note_count(false, Duration::ZERO);
            let is_due = garbage.observe(Churn { bytes, rows }, now) && garbage.is_due(mib * MIB, 1000, now);
            assert_eq!(is_due, expected, "{row:?}");
        }
    }

    #[test]
    fn replica_is_counted_after_startup_and_with_backoff_while_rewrites_do_not_help() {
        let (mut garbage, mut counted) = (Garbage::new(Duration::ZERO), Vec::new());
        for now in (0..200).map(Duration::from_secs) {
            if garbage.observe(Churn::default(), now) && garbage.is_due(500 * MIB, 1000, now) {
                garbage.note_count(true, now);
                counted.push(now.as_secs());
            }
        }
        assert_eq!(counted, [15, 30, 60, 120]);
    }
}
