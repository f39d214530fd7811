//! The size of a benchmark run: full, or quick as a smoke test.

use std::time::Duration;

/// The durations and data sizes of a run.
pub(super) struct Scale {
    /// How long a timed measurement runs.
    pub(super) round: Duration,
    /// Duration of each run in an alternating comparison.
    pub(super) turn: Duration,
    /// Bytes written and read in the sequential disk measurement.
    pub(super) sequential_bytes: u64,
    /// Size of a log segment.
    pub(super) segment_bytes: u64,
    /// Bytes of entries that a follower catches up on.
    pub(super) catch_up_bytes: u64,
    /// Content size of a snapshot.
    pub(super) snapshot_bytes: u64,
    /// Content size of a snapshot for the default codec, which is measured with a gigabyte.
    pub(super) long_snapshot_bytes: u64,
    /// Number of 1 KiB rows in the data layer.
    pub(super) rows: u64,
    /// Number of reads of a single row or entry.
    pub(super) reads: u64,
    /// Number of such reads that go to the disk.
    pub(super) cold_reads: u64,
    /// Required free disk space, including the data that compactions temporarily duplicate.
    pub(super) needed_bytes: u64,
}

pub(super) const FULL: Scale = Scale {
    round: Duration::from_secs(3),
    turn: Duration::from_millis(400),
    sequential_bytes: 1 << 30,
    segment_bytes: 64 << 20,
    catch_up_bytes: 256 << 20,
    snapshot_bytes: 256 << 20,
    long_snapshot_bytes: 1 << 30,
    rows: 1 << 20,
    reads: 200_000,
    cold_reads: 2_000,
    needed_bytes: 8 << 30,
};

pub(super) const QUICK: Scale = Scale {
    round: Duration::from_millis(50),
    turn: Duration::from_millis(10),
    sequential_bytes: 4 << 20,
    segment_bytes: 1 << 20,
    catch_up_bytes: 2 << 20,
    snapshot_bytes: 1 << 20,
    long_snapshot_bytes: 2 << 20,
    rows: 1 << 10,
    reads: 500,
    cold_reads: 50,
    needed_bytes: 256 << 20,
};
