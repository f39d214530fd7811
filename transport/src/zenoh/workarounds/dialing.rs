//! Decides which peer dials which, where zenoh's own rule is not enough. zenoh dials the endpoints in its
//! connect list, and redials them when a connection is lost.
//!
//! Nodes that list each other dial each other and end up with two links. When a connection breaks, or one
//! node stalls for a while, both would redial at the same moment, and the new link of one could join the
//! transport that the other is closing (see [`links`](super::links)). The node with the lower id therefore
//! removes the other from its list, so that only one side dials. If that side is responsive but does not
//! reconnect, it is put back on the list, because it may have been started with a different list.
//!
//! Nodes that found each other through gossip are on no list, so zenoh would not redial. The node that dialed
//! before therefore redials. This applies only to nodes, that is, to peers whose other session is connected
//! to the session that [leads](crate::zenoh::ZenohSession::lead) this one.
//!
//! Upstream cause: `closed_link` and `closed_session` (zenoh, net/runtime/orchestrator.rs) redial every lost
//! endpoint that is in the connect list, at both ends, and no other endpoint. The functions that dial with retries
//! are private, and only `Runtime::start` calls them for a new endpoint. They cannot be cancelled: they retry until
//! something answers, so that connection is [rejected](TransportGuard::retired) if the endpoint was removed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;
use zenoh::internal::runtime::Runtime;
use zenoh_link::{Link, Locator};

use super::follower::sibling;
use super::links::{Opened, TransportGuard};
use crate::endpoint;

const ENDPOINTS: &str = "connect/endpoints";
/// Interval between checks of whether the peers are connected.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without a peer after which its endpoints are probed, and between further
/// probes. Checks are counted instead of time, because this session may itself have been stalled.
const CHECKS_PER_PROBE: u32 = 3;
/// Number of missed checks after which a peer that was never on the list is forgotten.
const MAX_MISSED_CHECKS: u32 = 3600;
/// Timeout for probing an endpoint. A stalled peer does not respond, and is left to dial when it resumes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A peer that zenoh will not dial again.
struct Unlisted {
    endpoints: Vec<String>,
    /// Whether the endpoints were removed from the list and must be restored to it. Otherwise they came from
    /// gossip.
    was_listed: bool,
    /// Whether the leading session was also connected to this peer, which identifies it as a node.
    is_node: bool,
    /// Number of consecutive checks in which the peer was absent.
    missed: u32,
    /// Whether the peer responded to the last probe and has not connected since.
    is_awake: bool,
}

/// A change to the endpoints that a session dials.
#[derive(Debug)]
pub(crate) enum Change {
    /// Dial the endpoint, and redial it whenever the connection is lost.
    Add(String),
    /// Make no further connection to the endpoint.
    Remove(String),
}

/// Tracks the transports of a session until it closes. Only this task writes the connect list; it confirms each
/// change on the channel that comes with it.
pub(crate) async fn follow(
    runtime: Runtime,
    mut opened: UnboundedReceiver<Opened>,
    mut changes: UnboundedReceiver<(Change, oneshot::Sender<()>)>,
    links: Arc<TransportGuard>,
) {
    let own = u128::from_le_bytes(runtime.zid().to_le_bytes());
    let mut unlisted = HashMap::<u128, Unlisted>::new();
    let mut check = tokio::time::interval(CHECK_INTERVAL);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            opened = opened.recv() => {
                let Some(Opened { peer, links: all }) = opened else { return };
                // The process has dialed itself at an address that it did not recognize as its own.
                let is_self = peer == sibling(own);
                let listeners = runtime.get_locators();
                let (others, dialed): (Vec<Link>, Vec<Link>) =
                    all.into_iter().partition(|link| was_accepted(link, &listeners));
                if !dialed.is_empty()
                    && let Some(found) = note(&runtime, dialed, is_self || !others.is_empty() && own < peer).await
                    && !is_self
                {
                    unlisted.entry(peer).or_insert(found);
                }
                if is_self {
                    links.end_with(peer).await;
                }
            }
            Some((change, done)) = changes.recv() => {
                apply(&runtime, &links, &mut unlisted, change).await;
                // The caller may have stopped waiting.
                let _ = done.send(());
            }
            _ = check.tick(), if !unlisted.is_empty() => {
                let due = take_due_peers(&links, own, &mut unlisted);
                unlisted.extend(probe_peers(&runtime, &links, due).await);
            }
        }
    }
}

/// Removes and returns the peers that have been absent long enough to be probed.
fn take_due_peers(
    links: &TransportGuard,
    own: u128,
    unlisted: &mut HashMap<u128, Unlisted>,
) -> Vec<(u128, Unlisted)> {
    for (peer, found) in unlisted.iter_mut() {
        found.is_node |= links.leader_has(*peer) == Some(true);
        if links.is_connected(*peer) {
            (found.missed, found.is_awake) = (0, false);
        } else {
            found.missed += 1;
        }
    }
    unlisted.retain(|_, found| {
        found.was_listed || found.missed == 0 || found.is_node && found.missed < MAX_MISSED_CHECKS
    });
    let is_due = |peer: &u128, found: &mut Unlisted| {
        // Both sides may be about to dial, so one of them waits longer.
        let checks_per_probe = if own < *peer { 2 * CHECKS_PER_PROBE } else { CHECKS_PER_PROBE };
        found.missed > 0 && found.missed.is_multiple_of(checks_per_probe)
    };
    unlisted.extract_if(is_due).collect()
}

/// Dials the peers that are responsive but do not dial, and returns the others.
async fn probe_peers(
    runtime: &Runtime,
    links: &TransportGuard,
    absent: Vec<(u128, Unlisted)>,
) -> Vec<(u128, Unlisted)> {
    let asked = absent.into_iter().map(async |(peer, found)| {
        let answered = probe_endpoints(runtime, &found.endpoints).await;
        (answered, peer, found)
    });
    let mut left = Vec::new();
    for (answered, peer, found) in join_all(asked).await {
        match answered {
            None => left.push((peer, Unlisted { is_awake: false, ..found })),
            // The peer has restarted and dialed.
            Some(id) if links.is_connected(id) => {
                left.push((id, Unlisted { missed: 0, is_awake: false, ..found }));
            }
            Some(id) if id == peer && found.is_awake => dial_again(runtime, found).await,
            // The peer may have just resumed or started, and be about to dial.
            Some(id) => left.push((id, Unlisted { is_awake: true, ..found })),
        }
    }
    left
}

/// Returns the id of the session that responds at one of the endpoints.
async fn probe_endpoints(runtime: &Runtime, endpoints: &[String]) -> Option<u128> {
    let mut config = zenoh::Config::from((**runtime.config().lock()).clone());
    // With this session's id, the probe would join this session's transports.
    let id = format!("{:x}", uuid::Uuid::new_v4().as_u128() | 1 << 127);
    for (key, value) in [
        ("id", json!(id)),
        ("mode", json!("client")),
        ("listen/endpoints", json!([])),
        ("scouting/multicast/enabled", json!(false)),
        ("scouting/gossip/enabled", json!(false)),
        (ENDPOINTS, json!(endpoints)),
        ("connect/timeout_ms", json!(0)),
        ("connect/exit_on_failure", json!(true)),
    ] {
        config.insert_json5(key, &value.to_string()).expect("the values are valid for these keys");
    }
    let session = tokio::time::timeout(PROBE_TIMEOUT, zenoh::open(config)).await.ok()?.ok()?;
    let info = session.info();
    let found = info.peers_zid().await.chain(info.routers_zid().await).next();
    // The session ends even if closing fails.
    let _ = session.close().await;
    found.map(|id| u128::from_le_bytes(id.to_le_bytes()))
}

/// Returns whether a link is inbound. Compares ports, because a wildcard listener accepts on any address. A
/// Unix socket has no port.
fn was_accepted(link: &Link, listeners: &[Locator]) -> bool {
    listeners.iter().any(|own| match port(own) {
        Some(own) => port(&link.src) == Some(own),
        None => own.address() == link.src.address(),
    })
}

fn port(locator: &Locator) -> Option<u16> {
    locator.address().as_str().rsplit_once(':')?.1.parse().ok()
}

/// Checks whether the peer that this session dialed over these links is on the list, and removes it if
/// dialing is left to the peer. Returns the peer if it is now unlisted.
async fn note(runtime: &Runtime, dialed: Vec<Link>, leave_it: bool) -> Option<Unlisted> {
    let endpoints = listed(runtime);
    let to = dialed.iter().map(|link| link.dst.to_string()).collect::<Vec<_>>();
    let reached = to.clone();
    let unlisted = |endpoints, was_listed| {
        Some(Unlisted { endpoints, was_listed, is_node: false, missed: 0, is_awake: false })
    };
    // This may block on name resolution.
    let divide =
        move || endpoints.into_iter().partition(|endpoint| endpoint::is_own_by_name(&reached, endpoint));
    let (to_peer, others): (Vec<String>, Vec<String>) = tokio::task::spawn_blocking(divide).await.ok()?;
    match (to_peer.is_empty(), leave_it) {
        (true, _) => unlisted(to, false),
        (false, false) => None,
        (false, true) => {
            set(runtime, ENDPOINTS, &json!(others));
            unlisted(to_peer, true)
        }
    }
}

async fn apply(
    runtime: &Runtime,
    links: &TransportGuard,
    unlisted: &mut HashMap<u128, Unlisted>,
    change: Change,
) {
    match change {
        Change::Add(endpoint) => {
            links.retired().remove(&endpoint);
            let endpoints = vec![endpoint];
            let peer = Unlisted { endpoints, was_listed: true, is_node: true, missed: 0, is_awake: true };
            dial_again(runtime, peer).await;
        }
        Change::Remove(endpoint) => {
            unlisted.retain(|_, peer| !peer.endpoints.contains(&endpoint));
            let mut others = listed(runtime);
            others.retain(|other| *other != endpoint);
            set(runtime, ENDPOINTS, &json!(others));
            links.retired().insert(endpoint);
        }
    }
}

/// Makes zenoh dial a peer until it responds. The only way to trigger this is to start the runtime again,
/// with a configuration that leaves it nothing else to do.
async fn dial_again(runtime: &Runtime, Unlisted { endpoints, was_listed, .. }: Unlisted) {
    tracing::info!(?endpoints, "dialing peer");
    let before = runtime.config().lock().clone();
    let nothing_else = [
        ("listen/endpoints", json!([])),
        ("scouting/multicast/enabled", json!(false)),
        ("scouting/delay", json!(0)),
        ("open/return_conditions/connect_scouted", json!(false)),
        (ENDPOINTS, json!(endpoints)),
    ];
    for (key, value) in nothing_else {
        set(runtime, key, &value);
    }
    // This does not wait for the peer.
    let started = runtime.clone().start().await;
    *runtime.config().lock() = before;
    if was_listed {
        set(runtime, ENDPOINTS, &json!([listed(runtime), endpoints].concat()));
    }
    if let Err(error) = started {
        tracing::warn!(%error, "failed to dial a peer");
    }
}

/// Returns the connect list, which the runtime reads when a link is lost.
pub(crate) fn listed(runtime: &Runtime) -> Vec<String> {
    let endpoints = runtime.config().lock().get_json(ENDPOINTS).unwrap_or_default();
    serde_json::from_str(&endpoints).unwrap_or_default()
}

fn set(runtime: &Runtime, key: &str, value: &Value) {
    let written = runtime.config().lock().insert_json5(key, &value.to_string());
    written.expect("the value is valid for this key");
}
