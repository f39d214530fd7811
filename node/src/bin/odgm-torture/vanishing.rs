//! Clients that vanish during their handshakes, beside all other faults.

use std::collections::VecDeque;
use std::time::Duration;

use odgm_harness::vanishing_clients;
use tokio_util::task::AbortOnDropHandle;

const INTERVAL: Duration = Duration::from_secs(1);
/// How many vanish at one node in each interval.
const STEADY: usize = 10;
/// In every so many intervals more vanish than a node has handshakes in progress.
const BURST_EVERY: usize = 61;
const BURST: usize = 1_200;
/// For how many intervals their connections stay open: longer than the deadline of a handshake.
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
