//! `odgm mirror`.

mod attempts;
mod conflicts;
mod report;
pub(super) mod sync;
mod synced;

use std::time::Instant;

use odgm_node_mirror::driver::{Driver, with_sessions};
use odgm_node_mirror::mirror::{self, Compared, Named, Options, Plan};
use odgm_node_mirror::problem::Side;
use odgm_shard_client::GridClient;
use serde_json::json;

use self::attempts::connect;
use super::arguments::{Common, Mirror};
use super::progress::{self, Stream, counted};
use crate::output::{self, Failure, Format};

pub(super) async fn run(common: &Common, arguments: Mirror) -> Result<(), Failure> {
    let started = Instant::now();
    let target = target_of(common, &arguments)?;
    let open = async || tokio::join!(connect(common, Side::Source), connect(&target, Side::Target));
    let options = Options {
        collection: arguments.collection.clone(),
        target: arguments.target_name().clone(),
        positions: arguments.positions.clone(),
        objects: arguments.objects.clone(),
        keep_deleted: arguments.keep_deleted,
        overwrite: arguments.overwrite,
        standby: arguments.standby,
    };
    if arguments.check {
        let compare = async |source: &GridClient, target: &GridClient| {
            Box::pin(mirror::compare(source, target, &options)).await
        };
        let compared = with_sessions(open().await, compare).await.map_err(|problem| *problem.error)?;
        return print_compared(&compared, common.output, started, &arguments);
    }
    let Mirror { once, interval, lock_ttl, .. } = arguments;
    let driver = Driver { once, interval, lock_ttl, ..Driver::default() };
    let plan = Plan::new(&format!("{} under {}", common.connect.join(","), common.root), &options, &driver);
    let attempt =
        async |source: &GridClient, target: &GridClient| mirror::attempt(source, target, &plan).await;
    attempts::run(&driver, common.output, async || with_sessions(open().await, &attempt).await).await?;
    let summary = driver.status.summary();
    let Options { collection: source, target: name, .. } = &options;
    let verb = if summary.lag_ms.is_some() { "mirrored" } else { "did not finish copying" };
    let text = format!(
        "{verb} {source} to {name} in {}: {} and {}",
        arguments.to,
        counted(summary.puts, "put"),
        counted(summary.deletes, "delete")
    );
    let fields = json!({
        "state": "stopped", "collection": source.as_str(), "to": arguments.to, "as": name.as_str(),
        "puts": summary.puts, "deletes": summary.deletes, "compared": summary.compared, "lag_ms": summary.lag_ms,
    });
    progress::summary(common.output, Stream::Stdout, started, &text, fields)
}

/// Returns the connection settings of the target. They share only the timeout with those of the source.
fn target_of(common: &Common, arguments: &Mirror) -> Result<Common, Failure> {
    if *arguments.target_name() == arguments.positions {
        return Err(Failure::Usage(format!(
            "collection {} stores the positions of mirrors; use --as or --positions",
            arguments.positions
        )));
    }
    let context = arguments.target_context().map_err(Failure::Usage)?;
    Ok(Common::of_context(context, common.timeout))
}

/// Prints the result, and fails if the collections differ.
fn print_compared(
    compared: &Compared,
    format: Format,
    started: Instant,
    arguments: &Mirror,
) -> Result<(), Failure> {
    for Named { key, difference } in compared.keys.iter().filter(|_| format == Format::Text) {
        output::line(format!("{difference:9} {key}"))?;
    }
    let Compared { equal, different, missing, extra, .. } = *compared;
    let text = format!(
        "compared {} with {} in {}: {} equal, {different} different, {missing} missing there and {extra} extra",
        arguments.collection,
        arguments.target_name(),
        arguments.to,
        counted(equal, "key")
    );
    progress::summary(format, Stream::Stdout, started, &text, json!(compared))?;
    if compared.keys.is_empty() { Ok(()) } else { Err(Failure::Refused("the collections differ".to_owned())) }
}
