//! `odgm bench events`: measures the overhead of the history on puts and how fast a lagging watcher catches
//! up, and checks that every subscriber receives every change exactly once and in order across leader
//! changes.
//!
//! Each result has a baseline, measured alternately in the same run: puts into a collection without history,
//! a bare zenoh reply stream of equal samples, and a bare zenoh publication to the same number of subscribers
//! and sessions.

mod catch_up;
mod fanout;
mod follower;
mod history;
mod setup;

use self::setup::Bench;
use super::cluster::{Cluster, NODES};
use super::report::{Report, Results};
use super::run::own_dir;
use crate::arguments::{BenchEvents, EventsPart};
use crate::error::Error;

/// A retention policy that keeps all events of a run.
const RETAIN_ALL: &str = "{retain: {count: 1000000000, bytes: 1TiB, age: 30d}}";

/// Runs the benchmark. A missed or duplicated change is an error that accompanies the results.
pub(crate) async fn run(root: &str, options: BenchEvents) -> Result<Results, Error> {
    let counts = [options.sessions, options.subscribers, options.clients, options.rounds];
    let sizes = [options.changes, options.behind];
    if counts.contains(&0) || sizes.contains(&0) || options.duration.is_zero() {
        let names = "--sessions, --subscribers, --changes, --behind, --clients, --rounds and --duration";
        return Err(Error::Usage(format!("{names} must not be 0")));
    }
    if options.size < fanout::NUMBER_BYTES {
        return Err(Error::Usage(format!("--size must be at least {}", fanout::NUMBER_BYTES)));
    }
    let dir = own_dir(&options.dir)?;
    let bench = Bench {
        root,
        options: &options,
        echo_servers: Cluster::echo(NODES, dir.path()).await?,
        nodes: Cluster::nodes(NODES, dir.path(), &collections())?,
    };
    let mut report = Report::new();
    let mut measured = Ok(());
    // The part that kills a node runs last.
    for part in [EventsPart::History, EventsPart::Behind, EventsPart::Fanout] {
        if measured.is_ok() && options.parts.contains(&part) {
            measured = match part {
                EventsPart::History => history::measure(&bench, &mut report).await,
                EventsPart::Behind => catch_up::measure(&bench, &mut report).await,
                EventsPart::Fanout => fanout::measure(&bench, &mut report).await,
            };
        }
    }
    Ok(Results { error: measured.err(), ..report.results() })
}

fn collections() -> String {
    let collection = |name: &str, events: &str| {
        format!("{{name: {name}, partitions: 1, replicas: {NODES}, events: {events}}}")
    };
    [
        collection(history::WITH, "{enabled: true}"),
        collection(history::WITHOUT, "{enabled: false}"),
        collection(catch_up::COLLECTION, RETAIN_ALL),
        collection(fanout::COLLECTION, RETAIN_ALL),
    ]
    .join(", ")
}
