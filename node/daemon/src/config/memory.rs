//! Fits the memory budgets into the memory that the process may use: a container's limit, or the memory of the machine.
//!
//! The kernel kills a process that exceeds the limit of its control group. Default budgets are therefore
//! reduced, and a node refuses to start if explicitly configured budgets do not fit.

use std::fmt;
use std::path::Path;

use odgm_storage::composite::REPLICA_WRITE_BUFFER_BYTES;

use super::{Configuration, DataBackend, Size};

/// Memory that a node uses outside its budgets: code, threads, sessions, table indexes, and data being
/// compacted.
const REST: Size = Size::mib(128);
/// Lower and upper bounds on the maximum size of a client message.
const MESSAGE: (Size, Size) = (Size::mib(16), Size::mib(64));
/// Lower and upper bounds on the default of `zenoh.backlog_bytes`. The largest value must fit.
pub(super) const BACKLOG: (Size, Size) = (Size::mib(16), Size::mib(128));
/// Memory per replica, used to limit the number of replicas. An idle replica uses a third of this.
const REPLICA_BYTES: u64 = 2 << 20;
/// Memory for each HTTP request of one kind, used to limit their number. An idle one uses a tenth of this.
const HTTP_REQUEST_BYTES: u64 = 512 << 10;
/// Lower bound on the derived replica limit.
const MIN_REPLICAS: u32 = 256;

/// The memory available to this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The size.
    pub bytes: Size,
    /// The source of the limit.
    pub source: String,
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.bytes, self.source)
    }
}

impl MemoryLimit {
    /// Returns the limit of this process: the minimum of the machine's memory and the limits of its control
    /// group and all ancestor groups (cgroup v1 and v2). Returns `None` if the kernel does not report a
    /// limit.
    pub fn of_this_process() -> Option<Self> {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let machine = of_machine(&read("/proc/meminfo"));
        let group = of_group(&read("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"));
        machine.into_iter().chain(group).min_by_key(|limit| limit.bytes)
    }
}

/// `MemTotal:  24683928 kB`
fn of_machine(meminfo: &str) -> Option<MemoryLimit> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().trim_end_matches("kB").trim_end().parse().ok()?;
    Some(MemoryLimit { bytes: Size::mib(kib >> 10), source: "the machine's memory".to_owned() })
}

/// `groups` has a line for each hierarchy: `4:memory:/a/b` (v1), `0::/a/b` (v2). In a container the path may be the
/// host's, and only its last part is mounted: directories that do not exist are skipped.
fn of_group(groups: &str, mounts: &Path) -> Option<MemoryLimit> {
    let hierarchies = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?);
        match controllers {
            "" => Some((mounts.to_owned(), "memory.max", path)),
            v1 if v1.split(',').any(|controller| controller == "memory") => {
                Some((mounts.join("memory"), "memory.limit_in_bytes", path))
            }
            _ => None,
        }
    });
    let limits = hierarchies.flat_map(|(mount, file, path)| {
        let path = Path::new(path.trim_start_matches('/')).to_owned();
        let groups: Vec<_> = path.ancestors().map(|group| mount.join(group).join(file)).collect();
        groups.into_iter().filter_map(|file| {
            let bytes = std::fs::read_to_string(&file).ok()?.trim().parse().ok()?;
            Some(MemoryLimit { bytes: Size(bytes), source: file.display().to_string() })
        })
    });
    limits.min_by_key(|limit| limit.bytes)
}

/// A budget that does not fit.
pub(super) struct Unfit {
    pub(super) key: &'static str,
    pub(super) problem: String,
}

impl Configuration {
    /// Reduces the default budgets so that all budgets fit. `gave` reports which keys were set explicitly.
    ///
    /// # Errors
    /// Fails if the explicit budgets leave too little memory. The error includes the sizes.
    pub(super) fn fit(&mut self, limit: &MemoryLimit, gave: impl Fn(&str) -> bool) -> Result<(), Unfit> {
        let part = |of: u64| Size((limit.bytes.bytes() / of) >> 20 << 20);
        // Each replica needs a share of the write buffer to start, and existing replicas must be able to
        // start.
        let replicas = std::fs::read_dir(self.node.data_dir.join("shards")).map_or(0, Iterator::count);
        let least_buffer = (replicas as u64 + 1) * REPLICA_WRITE_BUFFER_BYTES;
        let least_buffer = Size::mib(8.max(least_buffer.div_ceil(1 << 20)));
        let (least_message, most_message) = MESSAGE;
        let (value, data) = (self.limits.value_bytes, &mut self.storage.data);
        for (key, budget, wanted) in [
            ("storage.data.write_buffer_bytes", &mut data.write_buffer_bytes, part(8).max(least_buffer)),
            ("storage.data.cache_bytes", &mut data.cache_bytes, part(32).max(Size::mib(4))),
            ("storage.data.max_bytes", &mut data.max_bytes, part(2).max(Size::mib(16))),
            ("storage.log.cache_bytes", &mut self.storage.log.cache_bytes, part(32).max(Size::mib(4))),
            ("limits.inflight_bytes", &mut self.limits.inflight_bytes, part(32).max(value)),
            ("http.limits.body_bytes", &mut self.http.limits.body_bytes, part(32).max(Size::mib(1))),
            ("http.limits.response_bytes", &mut self.http.limits.response_bytes, part(32).max(Size::mib(1))),
        ] {
            if !gave(key) {
                *budget = wanted.min(*budget);
            }
        }
        if !gave("limits.replicas_per_node") {
            let capacity = (limit.bytes.bytes() / REPLICA_BYTES).max(MIN_REPLICAS.into());
            let replicas = &mut self.limits.replicas_per_node;
            *replicas = u32::try_from(capacity).unwrap_or(u32::MAX).min(*replicas);
        }
        let requests = u32::try_from(limit.bytes.bytes() / HTTP_REQUEST_BYTES).unwrap_or(u32::MAX).max(1);
        for (_, count) in self.http.limits.counts().into_iter().filter(|(key, _)| !gave(key)) {
            *count = requests.min(*count);
        }
        let message = part(8).clamp(least_message, most_message);
        if message < most_message {
            self.bound_messages(message);
        }
        self.refuse_unfit(limit, gave)
    }

    /// Limits the message size, unless the corresponding zenoh key is set.
    fn bound_messages(&mut self, most: Size) {
        let mut at = &mut self.zenoh.config;
        for step in ["transport", "link", "rx"] {
            let next = at.entry(step).or_insert_with(|| serde_json::Map::new().into());
            let Some(next) = next.as_object_mut() else { return };
            at = next;
        }
        at.entry("max_message_size").or_insert_with(|| most.bytes().into());
    }

    /// Returns the budget of the collections in memory. By default it is half of what the other budgets leave, because
    /// a snapshot holds on to the data that is replaced meanwhile, and at least a quarter of the limit.
    pub(crate) fn memory_budget(&self, limit: Option<&MemoryLimit>) -> u64 {
        match (self.memory_bytes, limit) {
            (Size(0), None) => self.storage.data.max_bytes.bytes(),
            (Size(0), Some(MemoryLimit { bytes, .. })) => {
                (bytes.bytes().saturating_sub(self.budgets().1.bytes()) / 2).max(bytes.bytes() / 4)
            }
            (given, _) => given.bytes(),
        }
    }

    /// Returns the budget of the backlogs of slow clients.
    pub(crate) fn backlog_budget(&self, limit: Option<&MemoryLimit>) -> usize {
        let budget = match self.client_port.backlog_bytes {
            Size(0) => {
                limit.map_or(BACKLOG.1, |limit| Size(limit.bytes.bytes() / 8).clamp(BACKLOG.0, BACKLOG.1))
            }
            given => given,
        };
        budget.bytes().try_into().unwrap_or(usize::MAX)
    }

    /// Returns the budgets, and their sum with the overhead.
    fn budgets(&self) -> (Vec<(&'static str, Size)>, Size) {
        let (data, log) = (&self.storage.data, &self.storage.log);
        let mut budgets = vec![
            ("storage.log.cache_bytes", log.cache_bytes),
            ("limits.inflight_bytes", self.limits.inflight_bytes),
        ];
        match data.backend {
            DataBackend::Fjall => budgets.extend([
                ("storage.data.write_buffer_bytes", data.write_buffer_bytes),
                ("storage.data.cache_bytes", data.cache_bytes),
            ]),
            DataBackend::Memory => budgets.push(("storage.data.max_bytes", data.max_bytes)),
        }
        let optional = [
            ("storage.memory_bytes", self.memory_bytes),
            ("zenoh.backlog_bytes", self.client_port.backlog_bytes),
        ];
        budgets.extend(optional.into_iter().filter(|(_, budget)| *budget != Size(0)));
        let sum =
            budgets.iter().fold(REST, |sum, (_, budget)| Size(sum.bytes().saturating_add(budget.bytes())));
        (budgets, sum)
    }

    fn refuse_unfit(&self, limit: &MemoryLimit, gave: impl Fn(&str) -> bool) -> Result<(), Unfit> {
        let (budgets, sum) = self.budgets();
        if sum <= limit.bytes {
            return Ok(());
        }
        let largest = budgets.iter().filter(|(key, _)| gave(key)).max_by_key(|(_, budget)| *budget);
        let key = largest.map_or("limits", |(key, _)| key);
        let parts: Vec<String> = budgets.iter().map(|(key, budget)| format!("{key} {budget}")).collect();
        let problem = format!(
            "the budgets do not fit into the memory available to this process, {limit}: {} and {REST} of \
             overhead add up to {sum}",
            parts.join(", ")
        );
        Err(Unfit { key, problem })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(mib: u64) -> MemoryLimit {
        MemoryLimit { bytes: Size::mib(mib), source: "a test".into() }
    }

    fn fitted(
        mib: u64,
        given: &[&str],
        change: impl Fn(&mut Configuration),
    ) -> Result<Configuration, String> {
        let mut config = Configuration::default();
        config.node.data_dir = "/nowhere".into();
        change(&mut config);
        config
            .fit(&limit(mib), |key| given.contains(&key))
            .map_err(|unfit| format!("{}: {}", unfit.key, unfit.problem))?;
        Ok(config)
    }

    #[test]
    fn limit_of_the_nearest_limited_group_applies() {
        let mounts = tempfile::tempdir().unwrap();
        let write = |group: &str, file: &str, text: &str| {
            std::fs::create_dir_all(mounts.path().join(group)).unwrap();
            std::fs::write(mounts.path().join(group).join(file), text).unwrap();
        };
        let of = |groups: &str| of_group(groups, mounts.path()).map(|limit| limit.bytes);
        assert_eq!(of("0::/pods/one\n"), None);
        write("", "memory.max", "max\n");
        write("pods", "memory.max", "1073741824\n");
        write("pods/one", "memory.max", "max\n");
        assert_eq!(of("0::/pods/one\n"), Some(Size::mib(1024)));
        write("pods/one", "memory.max", "536870912\n");
        assert_eq!(of("0::/pods/one\n"), Some(Size::mib(512)));
        // With cgroup v1, a container sees its own group as the root, but under the host's path.
        write("memory", "memory.limit_in_bytes", "268435456\n");
        assert_eq!(of("4:cpu:/x\n7:hugetlb,memory:/docker/abc\n0::/\n"), Some(Size::mib(256)));
        assert_eq!(
            of_machine("MemTotal:       24683928 kB\nMemFree: 1 kB\n").unwrap().bytes,
            Size::mib(24_105)
        );
    }

    #[test]
    fn default_budgets_follow_the_limit_and_explicit_budgets_are_kept() {
        let free = fitted(1 << 20, &[], |_| {}).unwrap();
        assert_eq!((free.storage, free.limits, free.zenoh), Default::default());
        let small = fitted(512, &["storage.data.cache_bytes"], |_| {}).unwrap();
        assert_eq!(small.storage.data.write_buffer_bytes, Size::mib(64));
        assert_eq!(small.storage.data.cache_bytes, Size::mib(64));
        assert_eq!(small.limits.inflight_bytes, Size::mib(16));
        assert_eq!(small.limits.replicas_per_node, 256);
        assert_eq!((small.http.limits.event_streams, small.http.limits.body_bytes), (1_024, Size::mib(16)));
        assert_eq!(fitted(2_048, &[], |_| {}).unwrap().limits.replicas_per_node, 1_024);
        let smaller = fitted(256, &[], |_| {}).unwrap();
        assert_eq!(smaller.zenoh.config["transport"]["link"]["rx"]["max_message_size"], 32 << 20);
        assert_eq!(smaller.validate(), Ok(()));
    }

    #[test]
    fn budgets_that_do_not_fit_are_rejected_with_their_sizes() {
        let large = |config: &mut Configuration| config.storage.data.write_buffer_bytes = Size::mib(512);
        let error = fitted(512, &["storage.data.write_buffer_bytes"], large).unwrap_err();
        assert!(
            error.starts_with("storage.data.write_buffer_bytes: ") && error.contains("512MiB (a test)"),
            "{error}"
        );
        let error = fitted(64, &[], |_| {}).unwrap_err();
        assert!(error.contains("64MiB"), "{error}");
    }
}
