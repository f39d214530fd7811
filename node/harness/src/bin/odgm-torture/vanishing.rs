//! Clients that vanish during their handshakes, concurrently with all other faults.

use std::collections::VecDeque;
use std::time::Duration;

use odgm_harness::vanishing_clients;
use tokio_util::task::AbortOnDropHandle;

const INTERVAL: Duration = Duration::from_secs(1);
/// Number of clients that vanish at one node in each interval.
const STEADY: usize = 10;
/// Number of intervals between bursts, which exceed a node's limit of concurrent handshakes.
const BURST_EVERY: usize = 61;
const BURST: usize = 1_200;
/// Number of intervals that their connections stay open, which exceeds the handshake timeout.
const HELD: usize = 15;

/// Runs until the handle is dropped.
pub(crate) fn start(endpoints: Vec<String>) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut held = VecDeque::new();
        for (round, endpoint) in (1..).zip(endpoints.iter().cycle()) {
            held.push_front(
                vanishing_clients(endpoint, if round % BURST_EVERY == 0 { BURST } else { STEADY }).await,
            );
            held.truncate(HELD);
            tokio::time::sleep(INTERVAL).await;
        }
    }))
}
