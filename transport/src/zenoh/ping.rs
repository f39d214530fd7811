//! Tests whether a session still answers.

use std::time::Duration;

use zenoh::Wait;
use zenoh::config::WhatAmI;
use zenoh::internal::runtime::{Runtime, ZRuntime};

use super::workarounds::links::TransportGuard;
use crate::endpoint::LOCAL_PROTOCOL;

pub(super) fn ping(session: &zenoh::Session, is_relayed: bool) {
    let (alive, answered) = std::sync::mpsc::channel::<()>();
    let own = [&*ZRuntime::Acceptor, &*ZRuntime::RX, &*ZRuntime::TX];
    let relay = is_relayed.then(crate::relay::runtime).and_then(Result::ok);
    for threads in own.into_iter().chain(relay.map(|relay| relay.handle())) {
        let alive = alive.clone();
        threads.spawn(async move { drop(alive) });
    }
    drop(alive);
    // Only the time matters. No wildcard matches this key.
    let _ = answered.recv();
    if !session.is_closed() {
        let _ = session.put("@odgm-ping", "").wait();
    }
}

pub(super) fn longest_wait(runtime: &Runtime, links: &TransportGuard) -> Duration {
    let others = links.without_nodes();
    let routing = others.iter().filter(|(it, _)| it.get_whatami().is_ok_and(|mode| mode != WhatAmI::Client));
    let links = routing.filter_map(|(transport, _)| transport.get_links().ok()?.into_iter().next());
    let direct = links.filter(|link| link.dst.protocol().as_str() != LOCAL_PROTOCOL).count() as u64;
    let config = runtime.config().lock();
    let micros = config.transport().link().tx().queue().congestion_control().block().wait_before_close();
    Duration::from_micros(micros.unsigned_abs().saturating_mul(1 + direct))
}
