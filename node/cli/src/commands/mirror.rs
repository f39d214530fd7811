//! `odgm mirror`: keeps a collection of another cluster equal to one of this cluster.
//!
//! The command is a series of attempts. Each connects to both clusters, takes the lock on the target, and
//! continues from the position that the target cluster stores. Nothing else is carried over, so an outage of
//! either side is handled like a restart of the command.

mod attempt;
mod check;
mod compare;
mod continuity;
mod creation;
mod driver;
mod end;
mod partition;
mod pools;
mod prepare;
mod problem;
mod record;
mod repair;
mod report;
mod status;
mod subset;
pub(super) mod sync;

use std::time::Instant;

use odgm_shard_client::GridClient;
use serde_json::json;

use self::driver::{Driver, with_sessions};
use self::prepare::{Plan, prepare};
use self::problem::{Problem, Side};
use super::arguments::{Common, Mirror};
use super::progress::{self, Stream, counted};
use crate::output::Failure;

pub(super) async fn run(common: &Common, arguments: Mirror) -> Result<(), Failure> {
    let (started, target) = (Instant::now(), target_of(common, &arguments)?);
    let (source, target) = ((common, Side::Source), (&target, Side::Target));
    if arguments.check {
        let compare =
            async |source: &GridClient, target: &GridClient| check::compare(source, target, &arguments).await;
        let compared =
            Box::pin(with_sessions(source, target, compare)).await.map_err(|problem| *problem.failure)?;
        return compared.report(common.output, started, &arguments);
    }
    let Mirror { once, interval, lock_ttl, .. } = arguments;
    let driver = Driver { once, interval, lock_ttl, ..Driver::default() };
    let plan = Plan::new(common, &arguments, &driver);
    let attempt = async |source: &GridClient, target: &GridClient| mirror(source, target, &plan).await;
    driver.run_command(common.output, async || with_sessions(source, target, &attempt).await).await?;
    let (summary, source, name) = (driver.status.summary(), &arguments.collection, arguments.target_name());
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

async fn mirror(source: &GridClient, target: &GridClient, plan: &Plan<'_>) -> Result<(), Problem> {
    match Box::pin(prepare(source, target, plan)).await? {
        Some((prepared, lock)) => Box::pin(attempt::run(&prepared, lock, plan)).await,
        None => Ok(()),
    }
}
