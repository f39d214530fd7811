//! `odgm sync`: keeps the objects with a prefix equal in this cluster and at a site, in both directions.
//!
//! All of its state is in the local cluster. To the site, it is a client that reads and makes conditional writes.

mod attempt;
mod changes;
mod conflicts;
mod deferred;
mod merge;
mod pair;
mod plan;
mod reconcile;
mod rounds;
mod state;
mod stored_status;

use std::time::{Duration, Instant};

use odgm_node_daemon::config::{Configuration, SYNC_STATE, SyncOptions};
use odgm_node_daemon::health::mirrors::Mirror;
use odgm_node_daemon::node::Node;
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_transport::endpoint;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::attempt::Job;
use self::rounds::Link;
use super::driver::{Driver, connect, with_sessions};
use super::problem::Side;
use super::status::State;
use super::subset::Subset;
use crate::commands::arguments::{Common, Context, SyncArguments};
use crate::commands::progress::{self, Stream, counted};
use crate::commands::session::Connected;
use crate::output::{Failure, plain};

/// For a sync inside a node: `--interval`, which is also the delay after a failure, and `--lock-ttl`.
const INTERVAL: Duration = Duration::from_secs(10);
const LOCK_TTL: Duration = Duration::from_secs(20);
/// Interval at which its status is published.
const REPORT: Duration = Duration::from_secs(1);

pub(in crate::commands) async fn run(common: &Common, arguments: SyncArguments) -> Result<(), Failure> {
    let SyncArguments {
        collection: Some(ref collection),
        conflicts: false,
        prefer,
        once,
        interval,
        lock_ttl,
        ..
    } = arguments
    else {
        return Connected::run(common, async |client| {
            conflicts::print(client, common.output, &arguments).await
        })
        .await;
    };
    if collection.as_str() == SYNC_STATE {
        return Err(Failure::Usage(format!("collection {SYNC_STATE} stores the state of the syncs")));
    }
    let (started, site) = (
        Instant::now(),
        Common::of_context(arguments.site_context().map_err(Failure::Usage)?, common.timeout),
    );
    let driver = Driver { once, interval, lock_ttl, ..Driver::default() };
    driver.status.count_conflicts(0);
    let job = Job {
        subset: Subset::new(collection, arguments.objects.as_deref()),
        prefer,
        driver,
        link: Link::default(),
        site: arguments.with.clone(),
    };
    let sync = async |local: &GridClient, site: &GridClient| job.attempt(local, site).await;
    let attempt = async || with_sessions((common, Side::Local), (&site, Side::Site), &sync).await;
    job.driver.run_command(common.output, attempt).await?;
    let summary = job.driver.status.summary();
    let text = format!(
        "{} {collection} with {}: {}, {} and {}",
        if summary.lag_ms.is_some() { "synced" } else { "did not finish syncing" },
        arguments.with.as_deref().unwrap_or_default(),
        counted(summary.puts, "put"),
        counted(summary.deletes, "delete"),
        counted(summary.conflicts.unwrap_or(0), "conflict")
    );
    let fields = json!({
        "state": "stopped", "collection": collection.as_str(), "with": arguments.with, "objects": arguments.objects,
        "puts": summary.puts, "deletes": summary.deletes, "conflicts": summary.conflicts,
        "compared": summary.compared, "lag_ms": summary.lag_ms,
    });
    progress::summary(common.output, Stream::Stdout, started, &text, fields)
}

/// Runs the syncs of a validated configuration until `stop` is cancelled. No problem ends them, or the node.
pub(in crate::commands) async fn run_configured(
    node: &Node,
    config: Configuration,
    stop: &CancellationToken,
) {
    if config.sync.is_empty() || node.ready().await.is_err() {
        return;
    }
    let local = GridClient::new(
        node.local_session(),
        ClientOptions::under(&config.cluster.root).expect("the root is valid"),
    );
    futures_util::future::join_all(
        config.sync.into_iter().map(|options| run_in_node(node, &local, options, stop)),
    )
    .await;
}

async fn run_in_node(node: &Node, local: &GridClient, options: SyncOptions, stop: &CancellationToken) {
    let SyncOptions { prefer, root, user, password_file, cacert, cert, key, .. } = options;
    let endpoints = options.connect.iter().flat_map(|text| endpoint::complete(text)).collect();
    // The settings after the address may include keys.
    let addresses = Vec::from_iter(options.connect.iter().filter_map(|text| text.split(['#', '?']).next()));
    let context = Context { connect: endpoints, root: Some(root), user, password_file, cacert, cert, key };
    let site = Common::of_context(context, options.timeout.duration());
    let collection = CollectionName::parse(&options.collection).expect("the name is valid");
    let driver = Driver { interval: INTERVAL, lock_ttl: LOCK_TTL, stop: stop.clone(), ..Driver::default() };
    let job = Job {
        subset: Subset::new(&collection, Some(&options.objects)),
        prefer,
        driver,
        link: Link::default(),
        site: None,
    };
    let attempt = async || {
        let Some(site) = stop.run_until_cancelled(connect((&site, Side::Site))).await.transpose()? else {
            return Ok(());
        };
        let ended = Box::pin(job.attempt(local, &site.client)).await;
        site.close().await;
        ended
    };
    let persist = async {
        while let Err(failure) = job.driver.persist(&attempt).await {
            job.driver.status.wait_because(failure.to_string());
            stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
        }
    };
    tokio::select! {
        () = persist => {}
        () = publish(node, &job, addresses.join(", ")) => {}
    }
}

/// Shows the status in the log, the metrics and the console of the node. Never returns.
async fn publish(node: &Node, Job { subset, driver, .. }: &Job, site: String) {
    let (collection, objects) = (subset.collection.as_str(), subset.prefix.as_str());
    let labels = [("collection", collection.to_owned()), ("objects", objects.to_owned())];
    let (started, mut shown) = (Instant::now(), (State::Connecting, None));
    loop {
        let summary = driver.status.summary();
        let lag = summary.lag_ms.map_or_else(|| started.elapsed(), Duration::from_millis);
        metrics::gauge!("odgm_sync_lag_seconds", &labels).set(lag);
        metrics::counter!("odgm_sync_conflicts_total", &labels).absolute(summary.conflicts.unwrap_or(0));
        node.report_sync(Mirror {
            is_sync: true,
            collection: collection.to_owned(),
            objects: Some(objects.to_owned()),
            peer: Some(site.clone()),
            problem: summary.problem.clone(),
            state: plain(&json!(summary.state)),
            lag_ms: summary.lag_ms,
            changes_behind: summary.changes_behind,
            age_ms: 0,
        });
        for note in driver.status.take_notes() {
            tracing::info!(collection, objects, "sync: {note}");
        }
        let now = (summary.state, summary.problem);
        match &now {
            _ if now == shown => {}
            (_, Some(problem)) => tracing::warn!(collection, objects, problem, "sync is waiting"),
            (state, None) => tracing::info!(collection, objects, ?state, "sync is running"),
        }
        shown = now;
        tokio::time::sleep(REPORT).await;
    }
}
