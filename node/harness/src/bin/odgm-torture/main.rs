//! `odgm-torture`: runs three real nodes under load, injects faults and checks every reply.
//!
//! A developer tool that is not part of `odgm`. See `docs/internals/torture.md`.

mod clock_fault;
mod damage;
mod disk;
mod fault;
mod grid;
mod health;
mod idle_clients;
mod inflict;
mod lease_faults;
mod neighbors;
mod nemesis;
mod packets;
mod repartition;
mod report;
mod restored_volume;
mod run;
mod vanishing;

use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};
use odgm_checker::coordination;
use odgm_checker::history::{self, Operation};
use odgm_checker::linearize::{Verdict, check};
use odgm_shard_protocol::quantity::Period;

use crate::fault::Kind;

/// Runs three real nodes under load, injects faults and checks every reply.
#[derive(Debug, Parser)]
#[command(name = "odgm-torture", args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: Option<Options>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Rechecks histories recorded by an earlier run.
    Check {
        /// History files in JSON Lines format.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

/// Options of a run.
#[derive(Debug, Clone, Parser)]
struct Options {
    /// The executable under test. Default: `odgm` next to this executable.
    #[arg(long)]
    odgm: Option<PathBuf>,
    /// How long to inject faults.
    #[arg(long = "for", default_value = "60s")]
    time: Period,
    /// Random seed for the faults and the clients.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for data, logs, the history and the report. Must be new or empty.
    #[arg(long)]
    dir: PathBuf,
    /// Number of clients.
    #[arg(long, default_value_t = 9)]
    clients: usize,
    /// Inject only these faults. Default: all that this machine supports.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Measure availability instead: this many leader kills, a fifth as many transfers and a twentieth as
    /// many rolling restarts, each on a healthy cluster.
    #[arg(long)]
    availability: Option<u64>,
    /// Enable access control and TLS on both ports, and add clients that vanish during their handshakes.
    #[arg(long)]
    encrypted: bool,
    /// Additional node settings, in the format of `odgm start`.
    #[arg(long)]
    set: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match arguments.command {
        Some(Command::Check { files }) => check_files(&files),
        None => arguments.run.context("--dir is missing").and_then(|options| run::run(&options)),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("odgm-torture: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the history of every object is linearizable, and locks, queues and merges kept their promises.
#[expect(clippy::print_stdout, reason = "the results of a program")]
fn check_files(files: &[PathBuf]) -> anyhow::Result<bool> {
    let mut good = true;
    for file in files {
        let opened = std::fs::File::open(file).with_context(|| file.display().to_string())?;
        let history =
            history::read_all(&mut BufReader::new(opened)).with_context(|| file.display().to_string())?;
        let operations = history.operations.len();
        let mut objects: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
        for operation in history.operations {
            objects.entry(operation.object.clone()).or_default().push(operation);
        }
        let mut wrong = 0;
        for (object, operations) in &objects {
            let verdict = check(operations);
            if verdict != Verdict::Linearizable {
                println!("{}: {object}: {} operations: {verdict:?}", file.display(), operations.len());
                wrong += 1;
            }
        }
        println!("{}: {} objects, {operations} operations, {wrong} wrong", file.display(), objects.len());
        let violations = coordination::check(&history.observations);
        violations.iter().for_each(|violation| println!("{}: {violation}", file.display()));
        let counts = coordination::count(&history.observations);
        let counts: String = counts.iter().map(|(name, count)| format!("{count} {name}, ")).collect();
        if !history.observations.is_empty() {
            println!("{}: {counts}{} wrong", file.display(), violations.len());
        }
        good &= wrong == 0 && violations.is_empty();
    }
    Ok(good)
}
