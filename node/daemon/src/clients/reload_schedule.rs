//! When users, passwords and certificates are read again: every few seconds, and on request.

use std::time::Duration;

use odgm_transport::uptime;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Delay before each of the two polls after a request. A change takes effect once two consecutive polls see it.
const REQUESTED_DELAY: Duration = Duration::from_millis(100);

/// The schedule of one task that reloads files.
#[derive(Debug)]
pub(crate) struct ReloadSchedule {
    requests: watch::Receiver<()>,
    needs_confirmation: bool,
}

impl ReloadSchedule {
    pub(crate) fn new(requests: &watch::Sender<()>) -> Self {
        ReloadSchedule { requests: requests.subscribe(), needs_confirmation: false }
    }

    /// Waits until the next poll is due.
    pub(crate) async fn tick(&mut self) {
        if !std::mem::take(&mut self.needs_confirmation) {
            tokio::select! {
                () = uptime::pause(POLL_INTERVAL) => return,
                Ok(()) = self.requests.changed() => self.needs_confirmation = true,
            }
        }
        tokio::time::sleep(REQUESTED_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_causes_two_early_polls() {
        let requests = watch::Sender::new(());
        let mut schedule = ReloadSchedule::new(&requests);
        requests.send_replace(());
        for is_early in [true, true, false] {
            let start = Instant::now();
            schedule.tick().await;
            assert_eq!(start.elapsed() == REQUESTED_DELAY, is_early);
        }
    }
}
