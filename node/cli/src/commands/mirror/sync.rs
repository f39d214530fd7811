//! `odgm sync`.

use std::time::Instant;

use odgm_node_mirror::driver::{Driver, close, with_sessions};
use odgm_node_mirror::problem::Side;
use odgm_node_mirror::stored::SYNC_STATE;
use odgm_node_mirror::sync::{Job, Rules};
use odgm_shard_client::GridClient;
use serde_json::json;

use super::attempts::{self, connect};
use super::{conflicts, synced};
use crate::commands::arguments::{Common, SyncArguments};
use crate::commands::progress::{self, Stream, counted};
use crate::commands::session;
use crate::output::Failure;

pub(in crate::commands) async fn run(common: &Common, arguments: SyncArguments) -> Result<(), Failure> {
    let (Some(collection), false) = (&arguments.collection, arguments.conflicts) else {
        return session::run(common, async |client| {
            conflicts::print(client, common.output, &arguments).await
        })
        .await;
    };
    if arguments.status || arguments.wait.is_some() {
        return session::run(common, async |client| {
            synced::print(client, common.output, collection, &arguments).await
        })
        .await;
    }
    if collection.as_str() == SYNC_STATE {
        return Err(Failure::Usage(format!("collection {SYNC_STATE} stores the state of the syncs")));
    }
    let started = Instant::now();
    let site = Common::of_context(arguments.site_context().map_err(Failure::Usage)?, common.timeout);
    let open = async || tokio::join!(connect(common, Side::Local), connect(&site, Side::Site));
    let SyncArguments { prefer, direction, once, interval, lock_ttl, .. } = arguments;
    let driver = Driver { once, interval, lock_ttl, ..Driver::default() };
    let job = Job::new(
        collection,
        arguments.objects.as_deref(),
        Rules { prefer, direction },
        &driver,
        arguments.with.clone(),
    );
    let attempt = async |local: &GridClient, site: &GridClient| job.attempt(local, site).await;
    // The sessions of an attempt exist only while the site is reachable.
    let mut attending = None;
    let attend = async {
        loop {
            if let Ok(local) = connect(common, Side::Local).await {
                job.attend(attending.insert(local)).await;
            }
            tokio::time::sleep(odgm_node_mirror::board::INTERVAL).await;
        }
    };
    let ended = tokio::select! {
        ended = Box::pin(attempts::run(&driver, common.output, async || with_sessions(open().await, &attempt).await)) => ended,
        never = Box::pin(attend) => never,
    };
    if let Some(local) = attending {
        job.leave(&local).await;
        close(local).await;
    }
    ended?;
    let summary = driver.status.summary();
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
