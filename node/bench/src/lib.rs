//! `odgm bench`: throughput and latency of a cluster, compared with baselines measured on the same machine in
//! the same run.
//!
//! Nodes and echo servers are child processes of the current executable, which must therefore be `odgm`. The
//! caller prints the results.

// The benchmarks.
mod compare;
mod coordination;
mod events;
mod kv;
mod storage;

// Their shared parts.
mod arguments;
mod bulk_load;
mod cluster;
mod disk;
mod echo;
mod error;
mod load;
mod report;
mod run;
mod target;

use futures_util::future::LocalBoxFuture;
use odgm_transport::login::Login;

pub use arguments::{Bench, BenchCompare, BenchCoordination, BenchEvents, BenchKv, BenchStorage, EventsPart};
pub use error::Error;
pub use report::Results;

/// Runs a benchmark under the key prefix `root`. `login` is for the nodes of `bench kv --nodes`. The echo
/// server has no results. Dropping the future stops the child processes and removes their files.
///
/// # Errors
/// Fails if the arguments are invalid, or if the nodes can't be started or reached.
pub async fn run(bench: Bench, root: &str, login: &Login) -> Result<Option<Results>, Error> {
    run_boxed(bench, root, login).await
}

/// A future is compiled in each crate that awaits it. The box keeps the measured loops in this crate, which is
/// optimized more than the command line.
#[inline(never)]
fn run_boxed<'a>(
    bench: Bench,
    root: &'a str,
    login: &'a Login,
) -> LocalBoxFuture<'a, Result<Option<Results>, Error>> {
    Box::pin(dispatch(bench, root, login))
}

async fn dispatch(bench: Bench, root: &str, login: &Login) -> Result<Option<Results>, Error> {
    Ok(Some(match bench {
        Bench::Kv(options) => kv::run(root, login, options).await?,
        Bench::Compare(options) => compare::run(root, options).await?,
        Bench::Coordination(options) => coordination::run(root, options).await?,
        Bench::Events(options) => events::run(root, options).await?,
        Bench::Storage(options) => storage::run(options, storage::ALL).await?,
        Bench::Snapshot(options) => storage::run(options, storage::SNAPSHOT).await?,
        Bench::EchoServer { listen, peers, serves } => {
            return echo::serve(&listen, peers, &serves).await.map(|()| None);
        }
    }))
}
