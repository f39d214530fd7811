//! `odgm bench`: runs a benchmark of [`odgm_bench`] and prints its results.

use odgm_bench::{Bench, Error, Results};
use odgm_transport::login::Login;
use tokio::signal::unix::{SignalKind, signal};

use super::arguments::Common;
use super::session;
use crate::output::{self, Failure, Format};

/// Runs a benchmark. When it is interrupted, its processes and files are removed.
pub(super) async fn run(common: &Common, bench: Bench) -> Result<(), Failure> {
    let format = if bench.json() { Format::Json } else { common.output };
    let login = match &bench {
        Bench::Kv(kv) if !kv.nodes.is_empty() => session::login(common)?,
        // The benchmark's own nodes have no access control.
        _ => Login::default(),
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let results = tokio::select! {
        results = odgm_bench::run(bench, &common.root, &login) => results.map_err(failure)?,
        _ = tokio::signal::ctrl_c() => return Err(Failure::Refused("interrupted".to_owned())),
        _ = terminate.recv() => return Err(Failure::Refused("terminated".to_owned())),
    };
    results.map_or(Ok(()), |results| show(format, results))
}

fn show(format: Format, results: Results) -> Result<(), Failure> {
    let Results { json, header, rows, error } = results;
    match format {
        Format::Json => output::line(json.to_string())?,
        Format::Text => {
            output::line(json["machine"].to_string())?;
            output::table(header, rows, "nothing was measured")?;
        }
    }
    error.map(failure).map_or(Ok(()), Err)
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Client(error) => Failure::Client(error),
        Error::Unreachable(error) => Failure::Unreachable(error),
        Error::Failed(message) => Failure::Refused(message),
        Error::Usage(message) => Failure::Usage(message),
    }
}
