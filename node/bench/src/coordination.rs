//! `odgm bench coordination`: merges, the hand-over of a lock, and a work queue.
//!
//! Each is measured alternately with puts from the same sessions into the same partition.

mod clients;
mod lock;
mod merge;
mod queue;

use self::clients::Clients;
use super::cluster::{Cluster, NODES};
use super::report::{Report, Results};
use super::run::own_dir;
use crate::arguments::BenchCoordination;
use crate::error::Error;

/// Each part has its own collection, because a claim takes any object of its partition.
const COLLECTIONS: [&str; 3] = ["merges", "locks", "queue"];

/// Runs the benchmark. An item that is not finished exactly once is an error that accompanies the results.
pub(crate) async fn run(root: &str, options: BenchCoordination) -> Result<Results, Error> {
    if [options.clients, options.workers].iter().any(|clients| !(1..=10_000).contains(clients)) {
        return Err(Error::Usage("--clients and --workers must be between 1 and 10000".into()));
    }
    if !(2..=1_000).contains(&options.contenders) {
        return Err(Error::Usage("--contenders must be between 2 and 1000".into()));
    }
    if options.objects == 0 || options.rounds == 0 || options.duration.is_zero() {
        return Err(Error::Usage("--objects, --rounds and --duration must not be 0".into()));
    }
    let dir = own_dir(&options.dir)?;
    let specs = COLLECTIONS.map(|name| format!("{{name: {name}, partitions: 1, replicas: {NODES}}}"));
    let nodes = Cluster::nodes(NODES, dir.path(), &specs.join(", "))?;
    let mut report = Report::new();
    let measured = async {
        let [merges, locks, queue] = COLLECTIONS;
        let clients = Clients::connect(root, &nodes, merges, options.clients).await?;
        merge::measure(&clients, &options, &mut report).await;
        clients.close().await;
        let clients = Clients::connect(root, &nodes, locks, options.contenders).await?;
        lock::measure(&clients, &options, &mut report).await;
        clients.close().await;
        let clients = Clients::connect(root, &nodes, queue, options.workers).await?;
        let drained = queue::measure(&clients, &options, &mut report).await;
        clients.close().await;
        drained
    };
    let error = measured.await.err();
    Ok(Results { error, ..report.results() })
}
