//! Tells each peer the relayed ports of a session, which it passes on by [gossip].

use std::sync::Arc;
use std::time::Duration;

use zenoh::internal::runtime::Runtime;
use zenoh_protocol::core::WhatAmI;
use zenoh_transport::unicast::TransportUnicast;

use super::workarounds::links::TransportGuard;
use crate::relay::protection::{Protection, gossip};

/// The delays between repetitions. A peer ignores one that arrives before it has closed its side of the connection.
const DELAYS_MS: [u64; 7] = [200, 400, 800, 1_600, 3_200, 6_400, 12_800];

/// Call this before the runtime starts.
pub(super) fn attach(runtime: &Runtime, links: &TransportGuard, protection: Arc<Protection>) {
    // The runtime owns its event handlers.
    let runtime = Runtime::downgrade(runtime);
    links.greet_with(move |transport| {
        runtime.upgrade().inspect(|runtime| announce(runtime, &protection, transport, false));
    });
}

/// Makes a peer that the relay has disconnected find this session again. If gossip led it here, it does not redial.
pub(super) async fn repeat(runtime: Runtime, links: Arc<TransportGuard>, protection: Arc<Protection>) {
    let mut delays = [].iter();
    loop {
        let delay = delays.next().map_or(Duration::MAX, |delay| Duration::from_millis(*delay));
        match tokio::time::timeout(delay, protection.peer_closed.notified()).await {
            Ok(()) => delays = DELAYS_MS.iter(),
            Err(_) => links.transports().iter().for_each(|(_, to)| announce(&runtime, &protection, to, true)),
        }
    }
}

fn announce(runtime: &Runtime, protection: &Protection, to: &TransportUnicast, is_repeated: bool) {
    let (Some(relayed), Ok(WhatAmI::Peer)) = (protection.announced.get(), to.get_whatami()) else { return };
    let own = gossip::replaced(runtime.get_locators_noloopback(), relayed);
    // Gossip passes on only what has changed.
    for locators in is_repeated.then(Vec::new).into_iter().chain([own]) {
        if let Some(mut message) = gossip::announcement(runtime.zid().into(), &locators) {
            // An error means that the transport has closed.
            let _ = to.schedule(message.as_mut());
        }
    }
}
