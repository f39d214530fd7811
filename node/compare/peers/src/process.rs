//! The resources that processes have used, from `/proc`.

use anyhow::Context;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The user and system time of all processes; see proc_pid_stat(5).
    pub(crate) seconds: f64,
    /// See proc_pid_io(5).
    pub(crate) mean_written_bytes: f64,
    /// See proc_pid_status(5).
    pub(crate) mean_resident_mib: f64,
}

impl Usage {
    /// `pids` are separated by commas.
    pub(crate) fn of(pids: &str) -> anyhow::Result<Self> {
        let (mut usage, count) = (Usage::default(), pids.split(',').count() as f64);
        for pid in pids.split(',') {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
            for ticks in stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2) {
                usage.seconds += ticks.parse::<f64>()? / 100.0;
            }
            usage.mean_written_bytes += field(pid, "io", "write_bytes:")? / count;
            usage.mean_resident_mib += field(pid, "status", "VmRSS:")? / 1024.0 / count;
        }
        Ok(usage)
    }
}

fn field(pid: &str, file: &str, name: &str) -> anyhow::Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("/proc/{pid}/{file} lacks {name}"))?.parse()?)
}
