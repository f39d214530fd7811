//! The oracle: checks every invariant at every step. The first violation stops the run.
//!
//! The simulated logs, data layers and clients report their observations to the oracle.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::oneshot;

use super::coverage::{Coverage, Coverages};
use super::facts::{Facts, Seen, Spot};
use super::invariant::{self, Invariant};
use super::plan::Plan;
use super::world;

/// Maximum number of trace lines kept.
const TRACE_LINES: usize = 20_000;

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The source of the invariant.
    pub source: &'static str,
    /// What was observed.
    pub what: String,
    /// Virtual time of the violation.
    pub after: Duration,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}) after {:?}: {}", self.invariant, self.source, self.after, self.what)
    }
}

/// Checks the invariants and records the trace.
pub(crate) struct Oracle {
    inner: Mutex<Inner>,
    verbose: bool,
}

struct Inner {
    facts: Facts,
    invariants: Vec<(Box<dyn Invariant>, Coverage)>,
    violation: Option<Violation>,
    trace: VecDeque<String>,
    /// Faults that wait for the next vote of a node.
    awaited_votes: BTreeMap<u64, oneshot::Sender<()>>,
}

impl fmt::Debug for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Oracle").finish_non_exhaustive()
    }
}

impl Oracle {
    pub(crate) fn new(plan: &Plan, verbose: bool) -> Self {
        let copies = usize::try_from(plan.nodes).unwrap_or(usize::MAX);
        let facts = Facts { copies, ..Facts::default() };
        let invariants =
            invariant::all().into_iter().map(|invariant| (invariant, Coverage::default())).collect();
        let inner = Inner {
            facts,
            invariants,
            violation: None,
            trace: VecDeque::new(),
            awaited_votes: BTreeMap::new(),
        };
        Oracle { inner: Mutex::new(inner), verbose }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }

    /// Checks every invariant, then adds the observation to the facts.
    pub(crate) fn see(&self, at: Spot, seen: Seen) {
        let mut inner = self.lock();
        if self.verbose {
            let line = format!("{at}: {seen:?}");
            inner.note(line);
        }
        if inner.violation.is_none() {
            let Inner { facts, invariants, violation, .. } = &mut *inner;
            for (invariant, coverage) in invariants {
                let verdict = invariant.see(facts, at, &seen);
                *coverage += facts.coverage.take();
                if let Err(what) = verdict {
                    let (name, source) = (invariant.name(), invariant.source());
                    let after = world::now();
                    *violation =
                        Some(Violation { invariant: name, source, what: format!("{at}: {what}"), after });
                    break;
                }
            }
        }
        if matches!(seen, Seen::Voted { .. })
            && let Some(waiting) = inner.awaited_votes.remove(&at.node)
        {
            // The fault may have stopped waiting.
            let _ = waiting.send(());
        }
        inner.facts.learn(at, seen);
    }

    /// Completes when a node queues its next vote.
    pub(crate) fn next_vote(&self, node: u64) -> oneshot::Receiver<()> {
        let (sender, voted) = oneshot::channel();
        self.lock().awaited_votes.insert(node, sender);
        voted
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&self, line: impl FnOnce() -> String) {
        if self.verbose {
            let line = line();
            self.lock().note(line);
        }
    }

    /// Runs the invariant checks for the end of the run.
    pub(crate) fn end(&self) {
        let mut inner = self.lock();
        let Inner { facts, invariants, violation, .. } = &mut *inner;
        for (invariant, coverage) in invariants {
            if violation.is_some() {
                break;
            }
            let verdict = invariant.end(facts);
            *coverage += facts.coverage.take();
            if let Err(what) = verdict {
                let (name, source) = (invariant.name(), invariant.source());
                *violation = Some(Violation { invariant: name, source, what, after: world::now() });
            }
        }
    }

    pub(crate) fn coverage(&self, plan: &Plan) -> Coverages {
        let inner = self.lock();
        let named = inner.invariants.iter().map(|(invariant, cases)| (invariant.name(), cases));
        named.filter_map(|(name, cases)| Some((name, cases.of_run(name, plan)?))).collect()
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        self.lock().violation.clone()
    }

    pub(crate) fn take_trace(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().trace).into()
    }

    pub(crate) fn with_facts<T>(&self, inspect: impl FnOnce(&Facts) -> T) -> T {
        inspect(&self.lock().facts)
    }
}

impl Inner {
    fn note(&mut self, line: String) {
        if self.trace.len() >= TRACE_LINES {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{:>12.6} {line}", world::now().as_secs_f64()));
    }
}
