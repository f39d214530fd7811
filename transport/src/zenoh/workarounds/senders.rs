//! Releases the threads that are sending a large message to a link when that is lost. Otherwise a subscriber that leaves
//! can stall its publisher, and everything else on the publisher's connection, for `wait_before_close`.
//!
//! Upstream cause: when `write_loop` (zenoh-transport, unicast/universal/link.rs) is cancelled, it stops freeing batches,
//! and takes the lock that `StageIn::push_network_message` holds while it waits for one. Only a failed write ends that
//! wait, and a cancelled loop tries one last write.

use std::time::{Duration, Instant};

use zenoh::internal::runtime::ZRuntime;
use zenoh_protocol::core::ZenohIdProto;

use crate::relay::protection::Protection;

/// The longest wait for a reactor, all of whose threads may be blocked.
const REACTOR_TIMEOUT: Duration = Duration::from_millis(200);
/// The time for a sender that has just chosen the link to queue its first batch, even if it is preempted. Without a batch,
/// there is no write that could fail.
const FIRST_BATCH: Duration = Duration::from_millis(100);

/// Makes zenoh's writes to a peer fail, on the connections that opened before the given time. Call it on a thread that may
/// block, when the transport has lost its last link and before zenoh cancels the tasks of that link.
pub(super) fn release(protection: &Protection, peer: ZenohIdProto, before: Instant) {
    let was_open = protection.sockets.shut_down(peer, before);
    if protection.sockets.gets_large_messages(peer) {
        let began = Instant::now();
        while let Some(left) = FIRST_BATCH.checked_sub(began.elapsed()) {
            std::thread::park_timeout(left);
        }
    }
    if was_open {
        await_reactors();
    }
}

/// A write to a full socket is tried again only once its reactor has seen the shutdown. That precedes its next timer.
fn await_reactors() {
    let (running, polled) = std::sync::mpsc::channel::<()>();
    for reactor in [ZRuntime::Acceptor, ZRuntime::Application, ZRuntime::Net] {
        let running = running.clone();
        reactor.spawn(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(running);
        });
    }
    drop(running);
    let _ = polled.recv_timeout(REACTOR_TIMEOUT);
}
