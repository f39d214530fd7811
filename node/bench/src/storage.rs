//! `odgm bench storage` and its subset `odgm bench snapshot`: measurements of the storage layers, each shown
//! with its target and with the limit of the machine in the same run.
//!
//! The layers are used directly, without a node. Throughput is in 10^6 content bytes per second. Rows
//! labelled "from disk" are read after evicting the files from the page cache. Latency targets apply to the
//! 99th percentile.

mod bench;
mod corpus;
mod counted;
mod data;
mod limits;
mod log;
mod overhead;
mod scale;
mod snapshot;
mod timing;

use std::path::PathBuf;

use odgm_storage::disk::{Disk, RealDisk};

use self::bench::Bench;
use self::limits::Limits;
use self::scale::{FULL, QUICK, Scale};
use super::report::{Report, Results};
use super::run::{Progress, own_dir};
use crate::arguments::BenchStorage;
use crate::error::Error;

/// Layers that are measured in one run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layers {
    parts: &'static [fn(&mut Bench) -> anyhow::Result<()>],
    /// Number of progress steps that the layers report.
    steps: usize,
}

/// All layers.
pub(crate) const ALL: Layers =
    Layers { parts: &[log::measure, overhead::measure, snapshot::measure, data::measure], steps: 28 };
/// Snapshots only.
pub(crate) const SNAPSHOT: Layers = Layers { parts: &[snapshot::measure], steps: 5 };

/// Runs the benchmark.
pub(crate) async fn run(options: BenchStorage, layers: Layers) -> Result<Results, Error> {
    let dir = own_dir(&options.dir)?;
    let scale = if options.quick { &QUICK } else { &FULL };
    let place = dir.path().to_owned();
    let measured = tokio::task::spawn_blocking(move || measure(place, scale, layers)).await;
    let report = measured
        .map_err(|error| Error::Failed(error.to_string()))?
        .map_err(|error| Error::Failed(format!("{error:#}")))?;
    Ok(report.results())
}

fn measure(dir: PathBuf, scale: &'static Scale, layers: Layers) -> anyhow::Result<Report> {
    let free = RealDisk.free_bytes(&dir)?;
    let needed = scale.needed_bytes;
    anyhow::ensure!(
        free >= needed,
        "not enough disk space in {}: {free} bytes free, {needed} required",
        dir.display()
    );
    let progress = Progress::new(layers.steps);
    progress.step("disk");
    let limits = Limits::measure(&dir, scale)?;
    let mut bench = Bench { dir, scale, limits, report: Report::new(), progress };
    bench.limits.report(&mut bench.report);
    for part in layers.parts {
        part(&mut bench)?;
    }
    bench.progress.finish();
    Ok(bench.report)
}
