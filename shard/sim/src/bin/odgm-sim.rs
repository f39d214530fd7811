//! `odgm-sim`: runs simulated clusters from seeds and reports violations.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::planted::Bug;
use odgm_shard_sim::history::{self, Operation};
use odgm_shard_sim::linearize::{Verdict, check};
use odgm_shard_sim::{Kind, Plan, Report, Totals, Workload, coordination, run};
use odgm_storage::unpoisoned::Unpoisoned;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Runs simulated clusters from seeds.
#[derive(Debug, Parser)]
#[command(name = "odgm-sim")]
struct Arguments {
    /// Run only this seed, and print its trace if there is a violation.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// First seed to run.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of threads; each runs its own clusters.
    #[arg(long, default_value_t = 1)]
    threads: u64,
    /// Replication kind of the shards: raft, mst, eventual or none.
    #[arg(long, default_value = "raft", value_parser = kind)]
    kind: Replication,
    /// What the clients do.
    #[arg(long, value_enum, default_value = "values")]
    workload: Workload,
    /// Inject the named bug, and stop at the first seed that detects it.
    #[arg(long)]
    bug: Option<String>,
    /// Inject these faults instead of those that the seed selects.
    #[arg(long, value_delimiter = ',', value_parser = fault)]
    faults: Vec<Kind>,
    /// Print the trace even if the seed passes.
    #[arg(long)]
    trace: bool,
    /// Check client histories in JSON Lines files instead of running simulations.
    #[arg(long, num_args = 1..)]
    check: Vec<PathBuf>,
}

fn kind(text: &str) -> Result<Replication, String> {
    serde_json::from_value(text.into()).map_err(|_| "expected one of raft, mst, eventual, none".to_owned())
}

fn plan(arguments: &Arguments, seed: u64, bug: Option<Bug>) -> Plan {
    let plan = Plan { bug, workload: arguments.workload, ..Plan::of_kind(arguments.kind, seed) };
    if arguments.faults.is_empty() { plan } else { Plan { faults: arguments.faults.clone(), ..plan } }
}

fn fault(text: &str) -> Result<Kind, String> {
    Kind::ALL
        .into_iter()
        .find(|kind| format!("{kind:?}") == text)
        .ok_or_else(|| format!("expected one of {:?}", Kind::ALL))
}

thread_local! {
    /// The seed that this thread runs.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Prints the seed on a panic, because the messages of concurrent runs mix.
fn name_seed_at_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        eprintln!("odgm-sim: panicked in seed {}", SEED.get());
    }));
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !arguments.check.is_empty() {
        return check_files(&arguments.check);
    }
    let diverges = matches!(arguments.kind, Replication::Mst | Replication::Eventual);
    if diverges && arguments.workload == Workload::Coordination {
        eprintln!("odgm-sim: --workload coordination needs --kind raft or none");
        return ExitCode::from(2);
    }
    let bug = match arguments.bug.as_deref().map(|name| (name, Bug::parse(name))) {
        None => None,
        Some((_, Some(bug))) => Some(bug),
        Some((name, None)) => {
            let names: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
            eprintln!("odgm-sim: unknown bug {name:?}; expected one of {}", names.join(", "));
            return ExitCode::from(2);
        }
    };
    match arguments.seed {
        Some(seed) => one(&plan(&arguments, seed, bug), arguments.trace),
        None => many(&arguments, bug),
    }
}

#[expect(clippy::print_stdout, reason = "program output")]
fn check_files(files: &[PathBuf]) -> ExitCode {
    let mut worst = ExitCode::SUCCESS;
    for file in files {
        let opened = std::fs::File::open(file).map(BufReader::new);
        let history = match opened.and_then(|mut reader| history::read_all(&mut reader)) {
            Ok(history) => history,
            Err(error) => {
                eprintln!("odgm-sim: {}: {error}", file.display());
                return ExitCode::from(2);
            }
        };
        let mut objects: BTreeMap<&str, Vec<Operation>> = BTreeMap::new();
        for operation in &history.operations {
            objects.entry(&operation.object).or_default().push(operation.clone());
        }
        for (object, operations) in objects {
            let verdict = check(&operations);
            println!("{}: {object}: {} operations: {verdict:?}", file.display(), operations.len());
            if verdict != Verdict::Linearizable {
                worst = ExitCode::from(1);
            }
        }
        for violation in coordination::check(&history.observations) {
            println!("{}: {violation}", file.display());
            worst = ExitCode::from(1);
        }
    }
    worst
}

#[expect(clippy::print_stdout, reason = "program output")]
fn one(plan: &Plan, trace: bool) -> ExitCode {
    let (seed, report) = (plan.seed, run(plan, true));
    if trace || report.violation.is_some() {
        report.trace.iter().for_each(|line| println!("{line}"));
    }
    let Report { virtual_time, trace_hash, steps, commits, .. } = &report;
    println!("seed {seed}: {virtual_time:?}, {steps} steps, {commits} changes, trace {trace_hash:016x}");
    match &report.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("VIOLATED {violation}");
            ExitCode::from(1)
        }
    }
}

#[expect(clippy::print_stdout, reason = "program output")]
fn many(arguments: &Arguments, bug: Option<Bug>) -> ExitCode {
    let (next, found) = (AtomicU64::new(arguments.first), AtomicU64::new(0));
    let totals = Mutex::new(Totals::default());
    let last = arguments.first.saturating_add(arguments.seeds);
    name_seed_at_panic();
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= last || (bug.is_some() && found.load(Ordering::Relaxed) > 0) {
                        return;
                    }
                    SEED.set(seed);
                    let report = run(&plan(arguments, seed, bug), false);
                    if let Some(violation) = &report.violation {
                        found.fetch_add(1, Ordering::Relaxed);
                        let planted = bug.map(|bug| format!(" --bug {}", bug.name())).unwrap_or_default();
                        let kind = format!("{:?}", arguments.kind).to_lowercase();
                        let workload = format!("{:?}", arguments.workload).to_lowercase();
                        let faults: String =
                            arguments.faults.iter().map(|kind| format!(" --faults {kind:?}")).collect();
                        let again =
                            format!("--kind {kind} --workload {workload} --seed {seed}{planted}{faults}");
                        println!("seed {seed}: {violation}\n  again: odgm-sim {again}");
                    }
                    totals.lock().unpoisoned().add(&report);
                }
            });
        }
    });
    let totals = totals.into_inner().unpoisoned();
    print!("{totals}");
    let silent = totals.silent_kinds();
    if bug.is_none()
        && arguments.faults.is_empty()
        && arguments.workload == Workload::Values
        && arguments.kind == Replication::Raft
        && totals.seeds >= 200
        && !silent.is_empty()
    {
        println!("never struck: {silent:?}");
        return ExitCode::from(1);
    }
    let weak = totals.weak_invariants();
    if bug.is_none() && arguments.faults.is_empty() && !weak.is_empty() {
        println!("too rarely in force: {weak:?}");
        return ExitCode::from(1);
    }
    // With an injected bug, the run succeeds if the bug was detected.
    let good = totals.failures.is_empty() == bug.is_none();
    if good { ExitCode::SUCCESS } else { ExitCode::from(1) }
}
