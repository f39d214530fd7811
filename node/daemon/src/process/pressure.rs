//! Describes how overloaded the machine is, for log lines about delays.

/// Returns the share of the last 10 s in which tasks waited for each resource, as in `cpu 3.10%, io 0.00%`. Without
/// the kernel's pressure stall information, returns the load average.
pub(crate) fn pressure() -> String {
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let share = |resource: &str| {
        let text = read(&format!("/proc/pressure/{resource}"))?;
        Some(format!(
            "{resource} {}%",
            text.split_whitespace().find_map(|field| field.strip_prefix("avg10="))?
        ))
    };
    let shares = ["cpu", "io", "memory"].into_iter().map(share).collect::<Option<Vec<_>>>();
    let load = || Some(format!("load {}", read("/proc/loadavg")?.split_whitespace().next()?));
    shares.map(|shares| shares.join(", ")).or_else(load).unwrap_or_else(|| "unknown".to_owned())
}
