//! `odgm bench kv`: puts and linearizable gets, compared with their underlying costs.
//!
//! Each round measures the disk's fdatasync, a bare zenoh echo with the same number of processes and
//! sessions, puts, and gets. Starts three nodes unless existing nodes are specified.

use std::time::Duration;

use odgm_transport::login::Login;

use super::bulk_load;
use super::cluster::{self, NODES};
use super::disk::SyncedFile;
use super::load::{Load, Measured};
use super::report::{Report, Results};
use super::run::{Progress, own_dir};
use super::target::{self, Operation, Shape, Target};
use crate::arguments::BenchKv;
use crate::error::Error;

/// How long the disk is measured in each round.
const DISK: Duration = Duration::from_secs(1);

/// Runs the benchmark.
pub(crate) async fn run(root: &str, login: &Login, options: BenchKv) -> Result<Results, Error> {
    if options.clients.iter().any(|clients| !(1..=10_000).contains(clients)) || options.clients.is_empty() {
        return Err(Error::Usage("--clients must be between 1 and 10000".into()));
    }
    if options.objects == 0 || options.sessions == 0 || options.rounds == 0 || options.duration.is_zero() {
        return Err(Error::Usage("--objects, --sessions, --rounds and --duration must not be 0".into()));
    }
    let dir = own_dir(&options.dir)?;
    let echo_servers = cluster::Cluster::echo(NODES, dir.path()).await?;
    let nodes = match options.nodes.as_slice() {
        [] => {
            let bench = format!("{{name: bench, partitions: {}, replicas: {NODES}}}", options.partitions);
            Some(cluster::Cluster::nodes(NODES, dir.path(), &bench)?)
        }
        _ => None,
    };
    let (endpoints, collection) = match &nodes {
        Some(nodes) => (target::served(root, nodes, "bench").await?, "bench"),
        None => (options.nodes.clone(), options.collection.as_str()),
    };
    let shape = Shape {
        sessions: options.sessions.min(options.clients.iter().copied().max().unwrap_or(1)),
        objects: options.objects,
        size: options.size,
    };
    let echo = echo_servers.endpoints();
    let target = Target::log_in(root, login, shape, &endpoints, &echo, collection).await?;
    let measured = async {
        // A collection on external nodes may not support transactions.
        if nodes.is_none() {
            target.fill(64).await?;
            return measure(&target, &options, dir.path()).await;
        }
        let loaded = bulk_load::run(&target, options.partitions).await?;
        let mut report = measure(&target, &options, dir.path()).await?;
        report.push(loaded);
        Ok(report)
    };
    let report = measured.await;
    target.close().await;
    Ok(report?.results())
}

async fn measure(target: &Target, options: &BenchKv, dir: &std::path::Path) -> Result<Report, Error> {
    let mut report = Report::new();
    let operations = [Operation::Echo, Operation::Put, Operation::Get];
    let mut closed: Vec<Vec<Measured>> =
        vec![vec![Measured::default(); operations.len()]; options.clients.len()];
    let mut disk = Measured::default();
    let rounds = options.rounds + options.open.iter().filter(|percent| **percent > 0).count();
    let progress = Progress::new(options.clients.len() * 3 * rounds);
    for _ in 0..options.rounds {
        disk.add(&sync_disk(dir).await?);
        for (row, clients) in options.clients.iter().enumerate() {
            for (column, operation) in operations.iter().enumerate() {
                progress.step(format!("{} {clients} clients, closed loop", operation.name()));
                let load =
                    Load { operation: *operation, clients: *clients, rate: None, duration: options.duration };
                closed[row][column].add(&load.run(target).await);
            }
        }
    }
    report.disk(&disk);
    for (clients, measured) in options.clients.iter().zip(&closed) {
        for (operation, measured) in operations.iter().zip(measured) {
            report.closed(*operation, *clients, measured);
        }
    }
    for (clients, measured) in options.clients.iter().zip(&closed) {
        for percent in options.open.iter().filter(|percent| **percent > 0) {
            for (operation, measured) in operations.iter().zip(measured) {
                progress.step(format!("{} {clients} clients, open loop", operation.name()));
                let rate = Some((measured.rate() * f64::from(*percent) / 100.0).max(1.0));
                let load =
                    Load { operation: *operation, clients: *clients, rate, duration: options.duration };
                report.open(*operation, *clients, *percent, &load.run(target).await);
            }
        }
    }
    for (clients, measured) in options.clients.iter().zip(&closed) {
        let [echo, put, get] = measured.as_slice() else { continue };
        report.compare(*clients, echo, put, get, &disk);
    }
    progress.finish();
    Ok(report)
}

async fn sync_disk(dir: &std::path::Path) -> Result<Measured, Error> {
    let path = dir.join("fdatasync");
    let measured = tokio::task::spawn_blocking(move || SyncedFile::create(&path)?.measure(DISK)).await;
    measured
        .map_err(|error| Error::Failed(error.to_string()))?
        .map_err(|error| Error::Failed(format!("fdatasync: {error}")))
}
