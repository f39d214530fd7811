//! Reopens a connection between the client ports of two nodes on which the other node can send nothing.
//!
//! Nodes of 0.1.0 lack [`succession`](super::succession), and so can unregister a transport just after it has opened.
//! Its keep-alives continue and its declarations stay, so both nodes look healthy, but no request passes between them.
//! Closing the connection from this side makes the other node delete that transport.
//!
//! Upstream cause: as for `succession`.

use std::time::Duration;

use tokio::time::sleep;
use zenoh_link::Link;
use zenoh_protocol::core::Priority;
use zenoh_protocol::network::NetworkMessage;
use zenoh_transport::unicast::TransportUnicast;

use crate::endpoint::LOCAL_PROTOCOL;
use crate::relay::protection::Protection;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals for which a new connection is examined. Its predecessor can linger for 10 s.
const EXAMINED: u32 = 15;
/// The number of intervals without an answer after which it is closed, as between the cluster ports. Intervals are
/// counted instead of time, because this process may have been paused.
const SILENT: u32 = 7;
/// The time between the two connections. Deleting the first would otherwise unregister the second.
const PAUSE: Duration = Duration::from_secs(2);

/// Probes a new transport while `is_suspect` holds, and runs `close` if it stops answering.
pub(super) async fn examine(
    transport: TransportUnicast,
    protection: &Protection,
    is_suspect: impl Fn() -> bool,
    close: impl Future<Output = ()> + Send + 'static,
) {
    // Without priorities, a probe would wait behind large values.
    let Some(peer) = transport.get_peer().ok().filter(|peer| peer.is_qos).map(|peer| peer.zid) else {
        return;
    };
    let send = |mut probe: NetworkMessage| drop(transport.schedule(probe.as_mut()));
    // Only the relay sees an answer, which may take any link.
    let is_relayed = |link: &Link| link.dst.protocol().as_str() == LOCAL_PROTOCOL;
    let applies = || is_suspect() && transport.get_links().is_ok_and(|links| links.iter().all(is_relayed));
    let probe = || applies().then(|| protection.probes.send(peer, Priority::RealTime, send)).flatten();
    if is_mute(probe).await && applies() {
        tracing::warn!(%peer, "a node does not reply on its client port; reconnecting");
        // The caller cancels this when the transport closes, which would leave it half closed.
        tokio::spawn(async move {
            // The next connection waits until this handler is dropped.
            let _handler = transport.get_callback();
            close.await;
            sleep(PAUSE).await;
        });
    }
}

/// `probe` returns a future that completes with the answer to that probe or a later one, or `None` if it sent none.
async fn is_mute<F: Future<Output = ()>>(probe: impl Fn() -> Option<F>) -> bool {
    for _ in 0..EXAMINED {
        sleep(INTERVAL).await;
        let Some(answered) = probe() else { continue };
        let silence = async {
            for _ in 0..SILENT {
                sleep(INTERVAL).await;
                // A probe may have been dropped.
                probe();
            }
        };
        tokio::select! {
            biased;
            () = answered => {}
            () = silence => return true,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_silence_of_a_new_connection_counts() {
        // The delay of the answers, from which second on they have it, and the result.
        for (delay, from, expected) in [(6, 0, false), (600, 0, true), (600, 12, true), (600, 20, false)] {
            let opened = Instant::now();
            let delay = || if opened.elapsed().as_secs() >= from { delay } else { 0 };
            assert_eq!(
                is_mute(|| Some(sleep(Duration::from_secs(delay())))).await,
                expected,
                "from {from} s"
            );
        }
    }
}
