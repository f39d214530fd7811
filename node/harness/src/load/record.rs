//! The record of client operations and their results. Each is written to a file as it completes, kept by
//! object until the object is checked, and kept by revision until the end.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use odgm_checker::coordination::Observation;
use odgm_checker::history::{self, Action, Answer, Operation};
use serde::Serialize;

use super::versions::Versions;

/// How long the times of acknowledgements are kept.
const RECENT: Duration = Duration::from_secs(300);
/// Maximum number of violations kept as text; the rest are only counted.
const MAX_KEPT_VIOLATIONS: usize = 50;

/// Returns the hash of a change from its object and value. The value is `None` for a delete.
pub(crate) fn change(object: &str, value: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (object, value).hash(&mut hasher);
    // 0 is reserved for "unknown".
    hasher.finish().max(1)
}

/// Returns the hash that stands for any change of an object.
pub(crate) fn any_change(object: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    object.hash(&mut hasher);
    hasher.finish()
}

/// The value and the revision of an object; `None` when it does not exist.
pub(crate) type Last = Option<(String, u64)>;

/// An object whose history is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Closed {
    pub(crate) last: Last,
    /// The history, kept if an operation had no reply and may still take effect.
    pub(crate) open: Option<Vec<Operation>>,
}

/// The acknowledged changes of a partition, by revision starting at 1; 0 where none is known.
pub(crate) type Acknowledged = Vec<u64>;

#[derive(Debug, Default)]
struct Facts {
    /// Whether the partitions here are only those of the first layout, whose objects may later share a revision.
    is_repartitioned: bool,
    pending: HashMap<String, (Vec<Operation>, Versions)>,
    acknowledged: Vec<Acknowledged>,
    /// Changes that may have happened, but for which no reply gave a revision.
    possible: HashSet<u64>,
    recent: Vec<VecDeque<Instant>>,
    outcomes: BTreeMap<(&'static str, &'static str), u64>,
    closed: BTreeMap<String, Closed>,
    observations: Vec<Observation>,
    violations: Vec<String>,
    violated: u64,
    checked: (u64, u64),
}

/// The record of a run.
#[derive(Debug)]
pub struct Record {
    facts: Mutex<Facts>,
    file: Mutex<BufWriter<File>>,
    dir: PathBuf,
}

impl Record {
    /// Creates a record that writes to `history.jsonl` in `dir`.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub(crate) fn create(dir: &Path, partitions: u32) -> std::io::Result<Self> {
        let file = BufWriter::new(File::create(dir.join("history.jsonl"))?);
        let count = partitions as usize;
        let facts = Facts {
            acknowledged: vec![Vec::new(); count],
            recent: vec![VecDeque::new(); count],
            ..Facts::default()
        };
        Ok(Record { facts: Mutex::new(facts), file: Mutex::new(file), dir: dir.to_owned() })
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a finished operation and the object version in its reply.
    pub(crate) fn add(&self, partition: u32, operation: Operation, version: Option<u64>) {
        self.write(&operation);
        let wrong = self.facts().add(partition, operation, version);
        wrong.into_iter().for_each(|wrong| self.violated(wrong));
    }

    /// Records what a client observed of a lock, a work queue or a merge.
    pub(crate) fn observe(&self, observation: Observation) {
        self.write(&observation);
        self.facts().observations.push(observation);
    }

    pub(crate) fn observations(&self) -> Vec<Observation> {
        self.facts().observations.clone()
    }

    fn write(&self, line: &impl Serialize) {
        let written = history::write(&[line], &mut *self.file.lock().unwrap_or_else(PoisonError::into_inner));
        if let Err(error) = written {
            self.violated(format!("failed to write the history: {error}"));
        }
    }

    /// Flushes buffered operations to the file.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub(crate) fn flush(&self) -> std::io::Result<()> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).flush()
    }

    /// Records a violation.
    pub fn violated(&self, what: String) {
        eprintln!("VIOLATED {what}");
        let mut facts = self.facts();
        facts.violated += 1;
        if facts.violations.len() < MAX_KEPT_VIOLATIONS {
            facts.violations.push(what);
        }
    }

    /// Returns the number of violations and the first of them.
    pub fn violations(&self) -> (u64, Vec<String>) {
        let facts = self.facts();
        (facts.violated, facts.violations.clone())
    }

    /// Takes the history of an object whose generation is over.
    pub(crate) fn take(&self, object: &str) -> (Vec<Operation>, Versions) {
        self.facts().pending.remove(object).unwrap_or_default()
    }

    /// Closes an object after its history was checked.
    pub(crate) fn close(&self, object: String, operations: u64, closed: Closed) {
        let mut facts = self.facts();
        facts.checked.0 += 1;
        facts.checked.1 += operations;
        facts.closed.insert(object, closed);
    }

    /// Writes a violating history to a separate file.
    pub(crate) fn keep(&self, object: &str, operations: &[Operation]) -> std::io::Result<PathBuf> {
        let path = self.dir.join(format!("violated-{object}.jsonl"));
        let mut file = BufWriter::new(File::create(&path)?);
        history::write(operations, &mut file)?;
        file.flush()?;
        Ok(path)
    }

    /// Returns the number of objects and operations checked.
    pub(crate) fn checked(&self) -> (u64, u64) {
        self.facts().checked
    }

    pub(crate) fn closed(&self) -> BTreeMap<String, Closed> {
        self.facts().closed.clone()
    }

    /// Returns the number of operations by kind and outcome.
    pub(crate) fn outcomes(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.facts().outcomes.clone()
    }

    /// Returns the acknowledged changes of each partition, and the other changes that may have happened.
    pub(crate) fn changes(&self) -> (Vec<Acknowledged>, HashSet<u64>) {
        let facts = self.facts();
        (facts.acknowledged.clone(), facts.possible.clone())
    }

    pub(crate) fn expect_repartitions(&self) {
        self.facts().is_repartitioned = true;
    }

    /// Returns whether each of these partitions acknowledged a change after `at`.
    pub fn is_served_since(&self, at: Instant, partitions: &[u32]) -> bool {
        let facts = self.facts();
        partitions
            .iter()
            .all(|partition| facts.recent[*partition as usize].back().is_some_and(|last| *last > at))
    }

    /// Returns the longest interval without an acknowledged change in a partition, among those that ended
    /// after `from`.
    pub fn longest_gap(&self, partition: u32, from: Instant) -> Duration {
        let facts = self.facts();
        let times: Vec<_> = facts.recent[partition as usize].iter().copied().collect();
        let pairs = times.windows(2).filter(|pair| pair[1] > from);
        pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Like `longest_gap`, but over all partitions together.
    pub fn longest_silence(&self, from: Instant) -> Duration {
        let facts = self.facts();
        let mut times: Vec<_> = facts.recent.iter().flatten().copied().collect();
        times.sort_unstable();
        let pairs = times.windows(2).filter(|pair| pair[1] > from);
        pairs.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

impl Facts {
    /// Records an operation. Returns the violations that are detectable without the rest of the history.
    fn add(&mut self, partition: u32, operation: Operation, version: Option<u64>) -> Vec<String> {
        let Operation { object, action, answer, .. } = &operation;
        *self.outcomes.entry((kind(action), outcome(answer))).or_default() += 1;
        let mut twice = None;
        match (action, answer) {
            (Action::Put { value, .. }, Answer::Done { revision, .. }) => {
                twice = self.acknowledge(partition, *revision, object, value);
            }
            (Action::Increment { .. }, Answer::Done { revision, value: Some(value) }) => {
                twice = self.acknowledge(partition, *revision, object, value);
            }
            (Action::Put { value, .. }, Answer::Unknown) => {
                self.possible.insert(change(object, Some(value)));
            }
            (Action::Increment { .. }, Answer::Unknown) => {
                self.possible.insert(any_change(object));
            }
            // Deleting an absent object uses no revision, and the reply does not reveal this.
            (Action::Delete { .. }, Answer::Done { .. } | Answer::Unknown) => {
                self.possible.insert(change(object, None));
                self.note(partition);
            }
            _ => {}
        }
        let (history, versions) = self.pending.entry(object.clone()).or_default();
        let differs = match (answer, version) {
            (Answer::Done { revision, .. } | Answer::Value { revision, .. }, Some(version)) => {
                versions.note(*revision, version).map(|differs| format!("{object}: {differs}"))
            }
            _ => None,
        };
        history.push(operation);
        twice.into_iter().chain(differs).collect()
    }

    fn acknowledge(&mut self, partition: u32, revision: u64, object: &str, value: &str) -> Option<String> {
        self.note(partition);
        if self.is_repartitioned {
            return None;
        }
        let acknowledged = &mut self.acknowledged[partition as usize];
        let Some(index) = revision.checked_sub(1).map(|index| index as usize) else {
            return Some(format!("{object}: a change was given revision 0"));
        };
        if acknowledged.len() <= index {
            acknowledged.resize(index + 1, 0);
        }
        let is = change(object, Some(value));
        let was = std::mem::replace(&mut acknowledged[index], is);
        let twice = || {
            format!("partition {partition}: revision {revision} was given to two changes, one of {object}")
        };
        (was != 0 && was != is).then(twice)
    }

    fn note(&mut self, partition: u32) {
        let now = Instant::now();
        let recent = &mut self.recent[partition as usize];
        recent.push_back(now);
        while recent.front().is_some_and(|first| now - *first > RECENT) {
            recent.pop_front();
        }
    }
}

fn kind(action: &Action) -> &'static str {
    match action {
        Action::Put { condition: history::Wanted::Nothing, .. } => "put",
        Action::Put { .. } => "put on a condition",
        Action::Delete { .. } => "delete",
        Action::Increment { .. } => "increment",
        Action::Read => "read",
    }
}

fn outcome(answer: &Answer) -> &'static str {
    match answer {
        Answer::Unknown => "unknown",
        Answer::Refused => "refused",
        Answer::Done { .. } => "acknowledged",
        Answer::Value { .. } => "a value",
        Answer::Absent => "absent",
        Answer::Conflict { .. } => "conflict",
        Answer::Exists { .. } => "exists",
    }
}
