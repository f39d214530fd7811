//! The resources that this process uses, from `/proc`. Figures that the system does not report are omitted.

use std::fs;

use rustix::process::{Resource, getrlimit};

/// The unit of the times in `/proc`, `USER_HZ`, which does not depend on the kernel's own tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) fn resident_bytes() -> Option<u64> {
    number_after("/proc/self/status", "VmRSS:").map(|kibibytes| kibibytes << 10)
}

/// Returns the process metrics that Prometheus clients usually have.
pub(crate) fn metrics() -> impl Iterator<Item = (&'static str, f64)> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Numbered as in proc_pid_stat(5). The second field is a name in parentheses, which may contain anything.
    let field =
        |number: usize| stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse::<f64>().ok();
    let started = number_after("/proc/stat", "btime").zip(field(22));
    let metrics = [
        (
            "process_cpu_seconds_total",
            field(14).zip(field(15)).map(|(user, system)| (user + system) / TICKS_PER_SECOND),
        ),
        ("process_start_time_seconds", started.map(|(boot, ticks)| boot as f64 + ticks / TICKS_PER_SECOND)),
        ("process_threads", field(20)),
        ("process_virtual_memory_bytes", field(23)),
        ("process_resident_memory_bytes", resident_bytes().map(|bytes| bytes as f64)),
        ("process_open_fds", fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64)),
        ("process_max_fds", getrlimit(Resource::Nofile).current.map(|files| files as f64)),
    ];
    metrics.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

fn number_after(file: &str, label: &str) -> Option<u64> {
    fs::read_to_string(file)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok())
}
