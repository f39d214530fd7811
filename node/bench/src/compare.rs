//! `odgm bench compare`: runs nodes of this executable and of another side by side and loads them
//! alternately, so that background load affects both equally. The significant results are the ratios; each is
//! the median over all turns.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use super::cluster::{Cluster, NODES, own_program};
use super::load::Load;
use super::report::{Results, machine};
use super::run::own_dir;
use super::target::{self, Operation, Shape, Target};
use crate::arguments::BenchCompare;
use crate::error::Error;

/// The running cluster of one of the two executables.
struct Side {
    nodes: Cluster,
    target: Target,
}

/// The metrics of a turn. The last three are per request, summed over all nodes.
const FIGURES: [&str; 6] =
    ["rate, 1/s", "p50, ms", "p99, ms", "processor time, µs", "context switches", "system calls"];

/// The results of one turn of one executable, in the order of [`FIGURES`].
type Turn = [Option<f64>; FIGURES.len()];

/// One metric for both executables.
#[derive(Debug, Serialize)]
struct Row {
    operation: &'static str,
    clients: usize,
    figure: &'static str,
    this: Option<f64>,
    other: Option<f64>,
    ratio: Option<f64>,
}

/// Runs the benchmark.
pub(crate) async fn run(root: &str, options: BenchCompare) -> Result<Results, Error> {
    if options.clients.iter().any(|clients| !(1..=10_000).contains(clients)) || options.clients.is_empty() {
        return Err(Error::Usage("--clients must be between 1 and 10000".into()));
    }
    let counts = [options.objects, options.sessions, options.rounds, options.partitions as usize];
    if counts.contains(&0) || options.duration.is_zero() {
        let names = "--objects, --sessions, --rounds, --partitions and --duration";
        return Err(Error::Usage(format!("{names} must not be 0")));
    }
    let dir = own_dir(&options.dir)?;
    let this = own_program()?;
    let sides = [
        Side::start(root, &options, &this, &dir.path().join("this")).await?,
        Side::start(root, &options, &options.program, &dir.path().join("other")).await?,
    ];
    let rows = measure(&sides, &options).await;
    for side in sides {
        side.target.close().await;
    }
    Ok(results(&rows?))
}

impl Side {
    async fn start(root: &str, options: &BenchCompare, program: &Path, dir: &Path) -> Result<Self, Error> {
        let failed =
            |path: &Path, error: std::io::Error| Error::Failed(format!("{}: {error}", path.display()));
        let program = program.canonicalize().map_err(|error| failed(program, error))?;
        std::fs::create_dir(dir).map_err(|error| failed(dir, error))?;
        let bench = format!("{{name: bench, partitions: {}, replicas: {NODES}}}", options.partitions);
        let nodes = Cluster::nodes_of(program, NODES, dir, &bench)?;
        let shape = Shape { sessions: options.sessions, objects: options.objects, size: options.size };
        let endpoints = target::served(root, &nodes, "bench").await?;
        let target = Target::connect(root, shape, &endpoints, &[], "bench").await?;
        target.fill(64).await?;
        Ok(Side { nodes, target })
    }

    /// Runs one turn. System calls are counted in separate turns, because counting slows them down.
    async fn turn(
        &self,
        operation: Operation,
        clients: usize,
        duration: Duration,
        count_calls: bool,
    ) -> Turn {
        let load = Load { operation, clients, rate: None, duration };
        if count_calls {
            let ids = self.nodes.ids();
            let (measured, calls) = tokio::join!(load.run(&self.target), system_calls(&ids, duration));
            let each = calls.filter(|_| measured.count() > 0).map(|calls| calls / measured.count() as f64);
            return [None, None, None, None, None, each];
        }
        let (time, switches) = (self.nodes.processor_time(), self.nodes.switches());
        let measured = load.run(&self.target).await;
        // A node that has exited reports no CPU time. The check after each turn detects the exit.
        let time = self.nodes.processor_time().saturating_sub(time).as_secs_f64() * 1e6;
        let switches = self.nodes.switches_since(&switches) as f64;
        let requests = measured.count() as f64;
        if requests == 0.0 {
            return [Some(0.0), None, None, None, None, None];
        }
        [
            Some(measured.rate()),
            Some(measured.quantile_ms(0.5)),
            Some(measured.quantile_ms(0.99)),
            Some(time / requests),
            Some(switches / requests),
            None,
        ]
    }
}

/// Counts the system calls of the processes during `duration`. Returns `None` if `perf` cannot count them.
async fn system_calls(ids: &[u32], duration: Duration) -> Option<f64> {
    let ids: Vec<_> = ids.iter().map(u32::to_string).collect();
    let mut perf = Command::new("perf");
    perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &ids.join(","), "--", "sleep"]);
    perf.arg(duration.as_secs_f64().to_string()).env("LC_ALL", "C").stdin(Stdio::null());
    let counted = tokio::task::spawn_blocking(move || perf.output()).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(&counted.stderr);
    let line = text.lines().find(|line| line.contains("sys_enter"))?;
    line.split(',').next()?.parse().ok()
}

async fn measure(sides: &[Side; 2], options: &BenchCompare) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    for clients in &options.clients {
        for operation in [Operation::Put, Operation::Get] {
            let mut turns: [Vec<Turn>; 2] = Default::default();
            // The last round counts system calls.
            for round in 0..=options.rounds {
                // Alternate the order: the side that runs first may find the disk busier.
                for side in [round % 2, (round + 1) % 2] {
                    let calls = round == options.rounds;
                    turns[side].push(sides[side].turn(operation, *clients, options.duration, calls).await);
                    sides[side].nodes.check()?;
                }
            }
            rows.extend((0..FIGURES.len()).map(|figure| row(operation, *clients, figure, &turns)));
        }
    }
    Ok(rows)
}

fn row(operation: Operation, clients: usize, figure: usize, turns: &[Vec<Turn>; 2]) -> Row {
    let of = |side: usize| median(turns[side].iter().filter_map(|turn| turn[figure]).collect());
    let pairs = turns[0].iter().zip(&turns[1]);
    let ratios = pairs.filter_map(|(this, other)| Some(this[figure]? / other[figure].filter(|n| *n > 0.0)?));
    let ratio = median(ratios.collect());
    Row { operation: operation.name(), clients, figure: FIGURES[figure], this: of(0), other: of(1), ratio }
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let (low, high) = (values.get(values.len().checked_sub(1)? / 2)?, values.get(values.len() / 2)?);
    Some((low + high) / 2.0)
}

fn results(rows: &[Row]) -> Results {
    let number = |value: Option<f64>| match value {
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) => format!("{value:.2}"),
        None => "?".to_owned(),
    };
    let line = |row: &Row| {
        let what = format!("{} {} clients", row.operation, row.clients);
        vec![what, row.figure.to_owned(), number(row.this), number(row.other), number(row.ratio)]
    };
    Results {
        json: json!({"machine": machine(), "rows": rows}),
        header: &["", "FIGURE", "THIS", "OTHER", "THIS / OTHER"],
        rows: rows.iter().map(line).collect(),
        error: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_computed_over_pairs() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
        let turn = |rate| [Some(rate), None, None, None, None, None];
        // The machine was busy during the second round, on both sides.
        let turns = [vec![turn(10.0), turn(1.0), turn(12.0)], vec![turn(5.0), turn(0.5), turn(6.0)]];
        let row = row(Operation::Put, 1, 0, &turns);
        assert_eq!((row.this, row.other, row.ratio), (Some(10.0), Some(5.0), Some(2.0)));
    }
}
