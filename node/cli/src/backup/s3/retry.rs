//! Repeats requests during an outage.
//!
//! The retries of `object_store` are disabled. They count the transfer of a request against their time limit, so a slow
//! part is never repeated. They also reuse a signature that expires, and skip errors such as an unreachable network.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};
use tokio::time::Instant;

use crate::output;

/// How long a request is repeated.
const MAX_OUTAGE: Duration = Duration::from_secs(180);
/// The most that one attempt counts toward the outage. A longer one was probably transferring data.
const MAX_ATTEMPT: Duration = Duration::from_secs(45);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Repeats a request while it fails with an [`HttpError`]. After [`MAX_OUTAGE`], fails with [`ErrorKind::TimedOut`].
pub(super) async fn retry<T>(mut request: impl AsyncFnMut() -> object_store::Result<T>) -> io::Result<T> {
    let (mut outage, mut pause) = (Duration::ZERO, FIRST_PAUSE);
    loop {
        let started = Instant::now();
        let error = match request().await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let causes =
            || std::iter::successors(Some(&error as &(dyn Error + 'static)), |&error| error.source());
        if !causes().any(|cause| cause.is::<HttpError>()) {
            return Err(error.into());
        }
        let (text, root) = (error.to_string(), causes().last().map(ToString::to_string).unwrap_or_default());
        let text = if text.ends_with(&root) { text } else { format!("{text}: {root}") };
        let seconds = MAX_OUTAGE.as_secs();
        if outage >= MAX_OUTAGE {
            return Err(io::Error::new(ErrorKind::TimedOut, format!("unavailable for {seconds} s: {text}")));
        } else if outage.is_zero() {
            output::say(&format!("an S3 request failed; retrying for {seconds} s: {text}"));
        }
        outage += started.elapsed().min(MAX_ATTEMPT) + pause;
        tokio::time::sleep(pause).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

/// Returns an error after which [`retry`] repeats the request.
pub(super) fn transient(cause: impl Into<Box<dyn Error + Send + Sync>>) -> object_store::Error {
    let source = Box::new(HttpError::new_boxed(HttpErrorKind::Unknown, cause.into()));
    object_store::Error::Generic { store: "S3", source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_measured_without_the_time_of_slow_transfers() {
        for (attempt_s, down_s, succeeds) in
            [(0, 170, true), (0, 200, false), (600, 2000, true), (600, 9000, false)]
        {
            let started = Instant::now();
            let request = async || {
                tokio::time::sleep(Duration::from_secs(attempt_s)).await;
                if started.elapsed().as_secs() < down_s { Err(transient("down")) } else { Ok(()) }
            };
            assert_eq!(retry(request).await.is_ok(), succeeds, "{attempt_s} {down_s}");
        }
    }
}
