//! Runs the attempts of a mirror or a sync as a command.

use std::time::Duration;

use odgm_node_mirror::driver::Driver;
use odgm_node_mirror::problem::{Error, Problem, Side};
use odgm_shard_client::{ClientError, GridClient};
use tokio_util::task::AbortOnDropHandle;

use super::report::Report;
use crate::commands::arguments::Common;
use crate::commands::session::{self, interrupted};
use crate::output::{Failure, Format};

/// Time after a signal for storing the position and releasing the lock.
const GRACE: Duration = Duration::from_secs(3);

/// Like [`Driver::persist`], but shows the status, and stops at a signal.
pub(super) async fn run(
    driver: &Driver,
    format: Format,
    attempt: impl AsyncFn() -> Result<(), Problem>,
) -> Result<(), Failure> {
    let signalled = driver.stop.clone();
    let _signals = AbortOnDropHandle::new(tokio::spawn(async move {
        interrupted().await;
        signalled.cancel();
    }));
    let report = Report::start(driver.status.clone(), format, driver.once, driver.interval);
    let done = tokio::select! {
        done = Box::pin(driver.persist(attempt)) => done,
        () = async { driver.stop.cancelled().await; tokio::time::sleep(GRACE).await } => Ok(()),
    };
    report.finish().await;
    done?;
    if driver.once && driver.stop.is_cancelled() {
        Err(Failure::Refused("interrupted".into()))
    } else {
        Ok(())
    }
}

pub(super) async fn connect(common: &Common, side: Side) -> Result<GridClient, Problem> {
    // In text format, opening prints its own progress, which would be repeated for every attempt.
    let quiet = Common { output: Format::Json, ..common.clone() };
    Err(side.not_connected(match Box::pin(session::open(&quiet)).await {
        Ok(client) => return Ok(client),
        Err(Failure::Unreachable(error)) => Error::Unreachable(error.to_string()),
        Err(Failure::Refused(cause)) => Error::Stopped(cause),
        Err(other) => Error::Settings(other.to_string()),
    }))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(refusal) => ClientError::Refused(refusal).into(),
            // This variant prints its text without a prefix.
            Error::Unreachable(cause) => Failure::Unreachable(odgm_transport::Error::Rejected(cause)),
            Error::Stopped(cause) => Failure::Refused(cause),
            Error::Settings(cause) => Failure::Usage(cause),
        }
    }
}
