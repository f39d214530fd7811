//! Reports of single runs, and totals over many runs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::coverage::Coverages;
use super::fault_kind::Kind;
use super::oracle::Violation;

/// The report of one run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// Elapsed virtual time.
    pub virtual_time: Duration,
    /// Hash of the execution order; identical for the same seed and binary.
    pub trace_hash: u64,
    /// Number of task polls.
    pub steps: u64,
    /// Number of injected faults by kind.
    pub fired: BTreeMap<Kind, u64>,
    /// Number of committed changes.
    pub commits: u64,
    /// Number of grants, finished items and merged fields.
    pub observations: BTreeMap<&'static str, u64>,
    /// The last lines of the trace, if requested.
    pub trace: Vec<String>,
    pub(crate) coverage: Coverages,
}

/// Totals over many runs.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Totals {
    /// Number of runs.
    pub seeds: u64,
    /// Total virtual time.
    pub virtual_time: Duration,
    /// Number of injected faults by kind.
    pub fired: BTreeMap<Kind, u64>,
    /// Number of committed changes.
    pub commits: u64,
    /// Number of grants, finished items and merged fields.
    pub observations: BTreeMap<&'static str, u64>,
    /// The seed and violation of each failed run.
    pub failures: Vec<(u64, Violation)>,
    coverage: Coverages,
}

impl Totals {
    /// Adds a run.
    pub fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.virtual_time += report.virtual_time;
        self.commits += report.commits;
        for (kind, count) in &report.fired {
            *self.fired.entry(*kind).or_default() += count;
        }
        for (name, count) in &report.observations {
            *self.observations.entry(name).or_default() += count;
        }
        self.cover(&report.coverage);
        self.failures.extend(report.violation.clone().map(|violation| (report.seed, violation)));
    }

    /// Adds the totals of other runs.
    pub fn merge(&mut self, other: Totals) {
        self.seeds += other.seeds;
        self.virtual_time += other.virtual_time;
        self.commits += other.commits;
        for (kind, count) in other.fired {
            *self.fired.entry(kind).or_default() += count;
        }
        for (name, count) in other.observations {
            *self.observations.entry(name).or_default() += count;
        }
        self.cover(&other.coverage);
        self.failures.extend(other.failures);
    }

    fn cover(&mut self, coverages: &Coverages) {
        for (name, coverage) in coverages {
            *self.coverage.entry(name).or_default() += *coverage;
        }
    }

    /// Returns the invariants that were in force in too few runs, or that exempted too many cases. The minimums are for
    /// the plans of consecutive seeds.
    pub fn weak_invariants(&self) -> Vec<&'static str> {
        self.coverage.iter().filter(|(_, coverage)| coverage.is_too_low()).map(|(name, _)| *name).collect()
    }

    /// Returns the fault kinds that were never injected and thus remain untested.
    pub fn silent_kinds(&self) -> Vec<Kind> {
        Kind::ALL.into_iter().filter(|kind| self.fired.get(kind).is_none_or(|count| *count == 0)).collect()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.virtual_time.as_secs_f64() / 3600.0;
        writeln!(f, "{} seeds, {hours:.2} virtual hours, {} changes committed", self.seeds, self.commits)?;
        for (name, count) in &self.observations {
            writeln!(f, "{count} {name}")?;
        }
        for kind in Kind::ALL {
            let name = format!("{kind:?}");
            writeln!(f, "  {name:<20} {:>9}", self.fired.get(&kind).copied().unwrap_or(0))?;
        }
        writeln!(f, "  invariant                       runs  in force   minimum     cases    exempt")?;
        for (name, it) in &self.coverage {
            let columns = [it.runs, it.in_force, it.required_runs(), it.cases, it.exempt];
            writeln!(f, "  {name:<26}{}", columns.map(|number| format!("{number:>10}")).concat())?;
        }
        for (seed, violation) in &self.failures {
            writeln!(f, "seed {seed}: {violation}")?;
        }
        Ok(())
    }
}
