//! A request awaiting its response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use tokio::sync::oneshot;

use super::class::{Flow, PeerId};
use super::inner::Inner;
use super::queue::SMALL;
use crate::timer::Timer;
use crate::{Error, Result};

/// Number of progress checks per timeout. The peer gets the full timeout from the last check at which the
/// request was still in transit, not just the time left over after sending.
const PROGRESS_CHECKS: u32 = 4;

/// A pending request; cancelled when dropped.
#[derive(Debug)]
pub(super) struct Waiting {
    inner: Arc<Inner>,
    correlation: u64,
    answer: oneshot::Receiver<Result<Bytes>>,
    to: PeerId,
    flow: Flow,
    /// The request is large enough to take time to send.
    large: bool,
}

impl Waiting {
    /// Registers a pending request of `bytes` bytes.
    pub(super) fn register(
        inner: &Arc<Inner>,
        to: PeerId,
        epoch: u64,
        flow: Flow,
        bytes: usize,
    ) -> Result<Waiting> {
        let (correlation, answer) = inner.pending.register(to, epoch)?;
        Ok(Waiting { inner: inner.clone(), correlation, answer, to, flow, large: bytes > SMALL })
    }

    pub(super) fn correlation(&self) -> u64 {
        self.correlation
    }

    /// Waits for the response. The timeout restarts as long as the request or response is in transit and
    /// makes progress.
    pub(super) async fn wait(mut self, timer: &dyn Timer, timeout: Duration) -> Result<Bytes> {
        let (mut last, mut idle) = (None, 0);
        while idle < PROGRESS_CHECKS {
            match select(&mut self.answer, timer.sleep(timeout / PROGRESS_CHECKS)).await {
                Either::Left((answer, _)) => return answer.unwrap_or(Err(Error::Unreachable(self.to.0))),
                Either::Right(((), _)) => {
                    let progress = self.inner.progress(self.to, self.flow, self.correlation);
                    let moves = progress.is_some() && progress != last;
                    idle = if moves { 0 } else { idle + 1 };
                    last = progress;
                }
            }
        }
        Err(Error::Timeout(timeout))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let unanswered = self.inner.pending.forget(self.correlation);
        if unanswered && self.large {
            self.inner.lanes.forget(self.to, self.flow, self.correlation);
        }
    }
}
