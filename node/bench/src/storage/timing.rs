//! Calls a function repeatedly and measures each call.

use std::time::{Duration, Instant};

use crate::load::Measured;
use crate::report::Row;

/// Calls `call` repeatedly for `duration`.
pub(super) fn repeat(
    duration: Duration,
    mut call: impl FnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<Measured> {
    let start = Instant::now();
    measured_while(|_| start.elapsed() < duration, &mut call)
}

/// Calls `call` `count` times.
pub(super) fn times(count: u64, mut call: impl FnMut(u64) -> anyhow::Result<()>) -> anyhow::Result<Measured> {
    measured_while(|turn| turn < count, &mut call)
}

fn measured_while(
    should_continue: impl Fn(u64) -> bool,
    call: &mut dyn FnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<Measured> {
    let mut measured = Measured::default();
    let start = Instant::now();
    let mut turn = 0;
    while should_continue(turn) {
        let begun = Instant::now();
        call(turn)?;
        measured.record(begun.elapsed());
        turn += 1;
    }
    measured.took(start.elapsed());
    Ok(measured)
}

/// Returns the throughput in 10^6 bytes per second.
pub(super) fn megabytes_per_second(bytes: u64, elapsed: Duration) -> f64 {
    bytes as f64 / 1e6 / elapsed.as_secs_f64().max(1e-9)
}

/// Returns a row with the 99th percentile latency.
pub(super) fn latency(name: impl Into<String>, measured: &Measured) -> Row {
    Row::new(name, measured.quantile_ms(0.99), "ms").latencies(measured)
}
