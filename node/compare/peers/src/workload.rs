//! The workloads, and their names on the command line.

use std::str::FromStr;

use anyhow::bail;

pub(crate) const VALUE_BYTES: usize = 256;
const LARGE_BYTES: usize = 64 << 10;

/// `OPERATION[:CALLERS][+watchers:N][+idle:N]`, such as `put:64+watchers:10`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) operation: Operation,
    pub(crate) callers: usize,
    /// The number of further connections that watch all objects.
    pub(crate) watchers: usize,
    /// The number of further connections that each watch one object that never changes.
    pub(crate) idle: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Operation {
    /// `put` or `large`: a put of this many bytes.
    Put(usize),
    /// A put of a new object.
    Insert,
    /// A put or a get, with equal chances.
    Mixed,
    /// A put, until a watcher has its event.
    Event,
    Get,
    /// A get at a fixed interval.
    Trickle,
    /// A list of all initial objects, with their values.
    List,
}

impl Operation {
    /// Returns the size of the value that each operation writes, if any.
    pub(crate) fn stored_bytes(self) -> Option<usize> {
        match self {
            Operation::Put(bytes) => Some(bytes),
            Operation::Insert | Operation::Event => Some(VALUE_BYTES),
            Operation::Mixed | Operation::Get | Operation::Trickle | Operation::List => None,
        }
    }

    pub(crate) fn writes(self) -> bool {
        self == Operation::Mixed || self.stored_bytes().is_some()
    }
}

impl FromStr for Workload {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut parts = text.split('+').map(|part| part.split_once(':').unwrap_or((part, "1")));
        let (name, callers) = parts.next().unwrap_or_default();
        let operation = match name {
            "put" => Operation::Put(VALUE_BYTES),
            "large" => Operation::Put(LARGE_BYTES),
            "insert" => Operation::Insert,
            "mixed" => Operation::Mixed,
            "event" => Operation::Event,
            "get" => Operation::Get,
            "trickle" => Operation::Trickle,
            "list" => Operation::List,
            _ => bail!("unknown workload {text}"),
        };
        let mut workload = Workload { operation, callers: callers.parse()?, watchers: 0, idle: 0 };
        for (kind, count) in parts {
            match kind {
                "watchers" => workload.watchers = count.parse()?,
                "idle" => workload.idle = count.parse()?,
                _ => bail!("unknown addition {kind} in the workload {text}"),
            }
        }
        Ok(workload)
    }
}
