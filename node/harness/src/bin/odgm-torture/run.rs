//! A run: client and watcher load, fault injection, healing and the final checks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use odgm_harness::clock::WallClocks;
use odgm_harness::load::{Load, LoadOptions};
use odgm_shard_protocol::object::CollectionName;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::signal::unix::{SignalKind, signal};

use crate::Options;
use crate::disk::Disk;
use crate::fault::Kind;
use crate::grid::{Grid, NODES, PARTITIONS};
use crate::nemesis::Nemesis;
use crate::report::{Gaps, Report};

/// Maximum pause between the operations of a client: under faults, and when measuring availability.
const UNDER_FAULTS: Duration = Duration::from_millis(40);
const QUIET: Duration = Duration::from_millis(20);
/// Interval at which this process checks itself for stalls.
const BEAT: Duration = Duration::from_millis(100);
/// A longer pause counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Performs a run and prints the report. Returns `true` if there were no violations.
///
/// # Errors
/// Fails if there is nothing to run, or the cluster does not start.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    let kinds = kinds(options)?;
    let workers = NODES + 3;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    let good = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            good = torture(options, kinds) => good,
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(5));
    good
}

/// Returns the faults to inject. May execute the program again, so call it first.
fn kinds(options: &Options) -> anyhow::Result<Vec<Kind>> {
    let mut kinds = options.faults.clone();
    if kinds.is_empty() {
        kinds = Kind::value_variants().to_vec();
        kinds.retain(|kind| *kind != Kind::Repartition);
    }
    if kinds.contains(&Kind::DroppedPackets)
        && let Err(error) = crate::packets::isolate()
    {
        ensure!(options.faults.is_empty(), "--faults: packets cannot be dropped: {error:#}");
        eprintln!("no packets are dropped: {error:#}");
        kinds.retain(|kind| *kind != Kind::DroppedPackets);
    }
    Ok(kinds)
}

#[expect(clippy::print_stdout, reason = "the results of a program")]
async fn torture(options: &Options, mut kinds: Vec<Kind>) -> anyhow::Result<bool> {
    ensure!(options.clients > 0, "--clients must be at least 1");
    std::fs::create_dir_all(&options.dir).with_context(|| options.dir.display().to_string())?;
    let dir = options.dir.canonicalize()?;
    ensure!(dir.read_dir()?.next().is_none(), "--dir: {} is not empty", dir.display());
    let beat = Arc::new(Beat::default());
    let beating = tokio::spawn(beat.clone().run());
    let collection = CollectionName::parse("default").context("invalid collection name")?;
    let wants_disks = options.availability.is_none() && kinds.iter().any(|kind| kind.needs_disk());
    let (disks, denied) = if wants_disks { disks(&dir) } else { (Vec::new(), None) };
    if let Some(denied) = &denied {
        kinds.retain(|kind| !kind.needs_disk());
        ensure!(!kinds.is_empty(), "--faults: dedicated node disks are unavailable: {denied}");
    }
    let wants_clocks = options.availability.is_none() && kinds.iter().any(|kind| kind.needs_clocks());
    let clocks = if wants_clocks { Some(WallClocks::create(&dir)) } else { None };
    let (clocks, unset) = match clocks.transpose() {
        Ok(clocks) => (clocks, None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    if let Some(unset) = &unset {
        kinds.retain(|kind| !kind.needs_clocks());
        ensure!(!kinds.is_empty(), "--faults: adjustable clocks are unavailable: {unset}");
    }
    let program = program(options)?;
    let grid =
        Grid::start(&dir, &program, collection.clone(), (&options.set, options.encrypted), disks, clocks)
            .await?;
    eprintln!("three nodes are serving in {}", dir.display());
    let began = Instant::now();
    let load = LoadOptions {
        collection,
        partitions: PARTITIONS,
        clients: options.clients,
        seed: options.seed,
        login: grid.login.clone(),
        pause: if options.availability.is_some() { QUIET } else { UNDER_FAULTS },
    };
    let mut load = Load::start(grid.endpoints(), &dir, load).context("failed to create the history")?;
    if options.availability.is_none() {
        load.coordinate(options.seed);
    }
    if kinds.contains(&Kind::Repartition) {
        load.expect_repartitions().await;
    }
    let vanishing = options.encrypted.then(|| crate::vanishing::start(grid.endpoints()));
    let shared = load.shared().clone();
    let mut nemesis = Nemesis::new(grid, shared.clone(), options.seed, kinds);
    denied
        .into_iter()
        .for_each(|denied| nemesis.note(format!("dedicated node disks are unavailable: {denied}")));
    unset.into_iter().for_each(|unset| nemesis.note(format!("adjustable clocks are unavailable: {unset}")));
    match options.availability {
        Some(kills) => measure(&mut nemesis, kills).await,
        None => nemesis.run(Instant::now() + options.time.duration()).await,
    }
    eprintln!("all faults healed");
    nemesis.await_recovery(Kind::KillAll).await;
    drop(vanishing);
    let mut report = Report { load: load.finish().await, ..Report::default() };
    nemesis.grid.stop().await;
    beating.abort();
    (report.seed, report.seconds) = (options.seed, began.elapsed().as_secs_f64());
    report.stood_still = *beat.stood_still.lock().unpoisoned();
    (report.faults, report.notes) = (nemesis.fired.clone(), nemesis.notes.clone());
    report.gaps = nemesis.gaps.iter().map(|(kind, gaps)| (*kind, Gaps::of(gaps))).collect();
    (report.violations, report.violated) = shared.record.violations();
    std::fs::write(dir.join("report.json"), serde_json::to_string_pretty(&report)?)?;
    print!("{report}");
    Ok(report.violations == 0)
}

/// Creates a disk for each node, or returns the reason why that failed.
fn disks(dir: &Path) -> (Vec<Disk>, Option<String>) {
    match (0..NODES).map(|number| Disk::create(dir, number)).collect() {
        Ok(disks) => (disks, None),
        Err(error) => (Vec::new(), Some(format!("{error:#}"))),
    }
}

fn program(options: &Options) -> anyhow::Result<PathBuf> {
    let program = options.odgm.clone().unwrap_or_else(odgm_harness::program);
    if !program.is_file() {
        bail!("--odgm: executable {} not found", program.display());
    }
    Ok(program.canonicalize()?)
}

/// Measures kills, transfers and rolling restarts, each on a healthy cluster.
async fn measure(nemesis: &mut Nemesis, kills: u64) {
    for (kind, count) in [
        (Kind::KillLeader, kills),
        (Kind::Transfer, kills.div_ceil(5)),
        (Kind::RollingRestart, kills.div_ceil(20)),
    ] {
        for number in 1..=count {
            nemesis.await_recovery(kind).await;
            nemesis.pass(2_000..4_000).await;
            eprintln!("{} {number} of {count}", kind.name());
            nemesis.strike(kind).await;
        }
    }
}

/// Detects stalls of this process.
#[derive(Debug, Default)]
struct Beat {
    /// The number of stalls, and the longest in milliseconds.
    stood_still: std::sync::Mutex<(u64, u64)>,
}

impl Beat {
    async fn run(self: Arc<Self>) {
        loop {
            let at = Instant::now();
            tokio::time::sleep(BEAT).await;
            if at.elapsed() > STALL_THRESHOLD {
                let millis = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
                let mut still = self.stood_still.lock().unpoisoned();
                *still = (still.0 + 1, still.1.max(millis));
            }
        }
    }
}
