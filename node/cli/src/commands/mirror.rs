//! `odgm mirror`: keeps a collection of another cluster equal to one of this cluster.
//!
//! The command is a series of attempts. Each connects to both clusters, takes the lock on the target, and
//! continues from the position that the target cluster stores. Nothing else is carried over, so an outage of
//! either side is handled like a restart of the command.

mod attempt;
mod check;
mod compare;
mod continuity;
mod end;
mod partition;
mod pools;
mod prepare;
mod problem;
mod record;
mod repair;
mod report;
mod status;

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_client::GridClient;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::prepare::{Plan, prepare};
use self::problem::{Problem, Retry, Side};
use self::report::Report;
use self::status::Status;
use super::arguments::{Common, Mirror};
use super::progress::{self, Stream, counted};
use super::session::{Connected, interrupted};
use crate::output::{Failure, Format};

/// The shortest and the longest time between the starts of two attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// An attempt that lasted this long resets the delay.
const STABLE: Duration = Duration::from_secs(30);
/// Number of attempts with `--once`.
const ATTEMPTS: u32 = 10;
/// Time after a signal for storing the position and releasing the lock.
const GRACE: Duration = Duration::from_secs(3);

pub(super) async fn run(common: &Common, arguments: Mirror) -> Result<(), Failure> {
    let (started, target) = (Instant::now(), target_of(common, &arguments)?);
    if arguments.check {
        let compare =
            async |source: &GridClient, target: &GridClient| check::compare(source, target, &arguments).await;
        let compared =
            Box::pin(with_sessions(common, &target, compare)).await.map_err(|problem| *problem.failure)?;
        return compared.report(common.output, started, &arguments);
    }
    let (status, stop) = (Arc::new(Status::default()), CancellationToken::new());
    let signalled = stop.clone();
    let _signals = AbortOnDropHandle::new(tokio::spawn(async move {
        interrupted().await;
        signalled.cancel();
    }));
    let report = Report::start(status.clone(), common.output, &arguments);
    let plan = Plan::new(common, &arguments, &status, &stop);
    let mirrored = tokio::select! {
        mirrored = Box::pin(persist(common, &target, &plan)) => mirrored,
        () = async { stop.cancelled().await; tokio::time::sleep(GRACE).await } => Ok(()),
    };
    report.finish().await;
    mirrored?;
    if arguments.once && stop.is_cancelled() {
        return Err(Failure::Refused("interrupted".into()));
    }
    let (summary, source, name) = (status.summary(), &arguments.collection, arguments.target_name());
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
    Ok(Common {
        context: Some(arguments.to.clone()),
        connect: context.connect,
        user: context.user,
        password_file: context.password_file,
        cacert: context.cacert,
        cert: context.cert,
        private_key: context.key,
        root: context.root.unwrap_or_else(|| "odgm".to_owned()),
        output: common.output,
        timeout: common.timeout,
    })
}

/// Makes attempts until one completes or meets a problem that waiting cannot solve.
async fn persist(source: &Common, target: &Common, plan: &Plan<'_>) -> Result<(), Failure> {
    let (mut delay, mut failures) = (RETRY_DELAYS.0, 0);
    loop {
        let started = Instant::now();
        let attempt = async |source: &GridClient, target: &GridClient| mirror(source, target, plan).await;
        let Err(problem) = with_sessions(source, target, attempt).await else { return Ok(()) };
        failures += u32::from(plan.arguments.once);
        let may_retry = match problem.retry {
            Retry::Always | Retry::NewAttempt => true,
            Retry::AfterStart => plan.status.has_started(),
            Retry::Never => false,
        };
        if !may_retry || failures == ATTEMPTS {
            return Err(*problem.failure);
        }
        plan.status.wait_because(problem.failure.to_string());
        delay = if started.elapsed() > STABLE { RETRY_DELAYS.0 } else { (delay * 2).min(RETRY_DELAYS.1) };
        let remaining = delay.saturating_sub(started.elapsed()).max(RETRY_DELAYS.0);
        if plan.stop.run_until_cancelled(tokio::time::sleep(remaining)).await.is_none() {
            return Ok(());
        }
    }
}

async fn with_sessions<T>(
    source: &Common,
    target: &Common,
    work: impl AsyncFnOnce(&GridClient, &GridClient) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let (source, target) = tokio::join!(connect(source, Side::Source), connect(target, Side::Target));
    let (sessions, mirrored) = match (source, target) {
        (Ok(source), Ok(target)) => {
            let mirrored = Box::pin(work(&source.client, &target.client)).await;
            (vec![source, target], mirrored)
        }
        (Ok(open), Err(problem)) | (Err(problem), Ok(open)) => (vec![open], Err(problem)),
        (Err(source), Err(target)) => {
            (Vec::new(), Err(if source.retry == Retry::Always { target } else { source }))
        }
    };
    futures_util::future::join_all(sessions.into_iter().map(Connected::close)).await;
    mirrored
}

async fn connect(common: &Common, side: Side) -> Result<Connected, Problem> {
    // In text format, opening prints its own progress, which would be repeated for every attempt.
    let quiet = Common { output: Format::Json, ..common.clone() };
    Box::pin(Connected::open(&quiet)).await.map_err(|failure| side.not_connected(failure))
}

async fn mirror(source: &GridClient, target: &GridClient, plan: &Plan<'_>) -> Result<(), Problem> {
    match Box::pin(prepare(source, target, plan)).await? {
        Some((prepared, lock)) => Box::pin(attempt::run(&prepared, lock, plan)).await,
        None => Ok(()),
    }
}
