//! Who dials whom, where zenoh's own rule is not enough: it dials what is on its list, again when it was lost.
//!
//! Nodes that name each other dial each other, and then have two links. When a connection breaks, or one of them stands
//! still for a while, both would dial again at the same moment, and what one dials could join the transport that the other is
//! ending (see [`links`](super::links)). So the one with the lower id takes the other off its list: from then on one dials.
//! When that one is awake and does not come, it is on the list again: it may have been started with another list.
//!
//! Nodes that found each other by gossip are on no list, and zenoh would not dial again. So the one that has dialed before
//! dials again. Only nodes are treated so: those whose other session is connected to the session that
//! [leads](super::ZenohSession::lead) this one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::MissedTickBehavior;
use zenoh::internal::runtime::Runtime;
use zenoh_link::{Link, Locator};

use super::links::{AllOrNone, Opened, sibling};
use crate::endpoint;

const ENDPOINTS: &str = "connect/endpoints";
/// How often to look whether the peers are there.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// After so many looks without a peer, somebody is asked who listens at its endpoints; and again after as many. Looks are
/// counted, not time: this session may have stood still itself.
const PATIENCE: u32 = 3;
/// After so many looks, those are forgotten that were on no list.
const MOST_LOOKS: u32 = 3600;
/// How long who listens at an endpoint may take to answer. One that stands still does not, and is left to dial when it goes on.
const ANSWER: Duration = Duration::from_secs(2);

/// A peer that zenoh will not dial again.
struct Unlisted {
    endpoints: Vec<String>,
    /// The endpoints were taken off the list, and go back there. Else gossip told of them.
    was_listed: bool,
    /// The leading session had it, too: so it is a node.
    is_node: bool,
    /// How many looks in a row have missed it.
    missed: u32,
    /// It answered when it was asked last, and was not connected since.
    is_awake: bool,
}

/// Follows the transports of a session until it closes.
pub(super) async fn follow(runtime: Runtime, mut opened: UnboundedReceiver<Opened>, links: Arc<AllOrNone>) {
    let own = u128::from_le_bytes(runtime.zid().to_le_bytes());
    let mut unlisted = HashMap::<u128, Unlisted>::new();
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            opened = opened.recv() => {
                let Some(Opened { peer, links: all }) = opened else { return };
                // The process has dialed itself, under an address that it did not know for its own.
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
            _ = look.tick(), if !unlisted.is_empty() => {
                let due = look_for(&links, own, &mut unlisted);
                unlisted.extend(ask_for(&runtime, &links, due).await);
            }
        }
    }
}

/// Takes out those who were away for long enough to be asked for.
fn look_for(links: &AllOrNone, own: u128, unlisted: &mut HashMap<u128, Unlisted>) -> Vec<(u128, Unlisted)> {
    for (peer, found) in unlisted.iter_mut() {
        found.is_node |= links.leader_has(*peer) == Some(true);
        if links.is_connected(*peer) {
            (found.missed, found.is_awake) = (0, false);
        } else {
            found.missed += 1;
        }
    }
    unlisted.retain(|_, found| {
        found.was_listed || found.missed == 0 || found.is_node && found.missed < MOST_LOOKS
    });
    let is_due = |peer: &u128, found: &mut Unlisted| {
        // Both may be about to dial: one waits for longer.
        let patience = if own < *peer { 2 * PATIENCE } else { PATIENCE };
        found.missed > 0 && found.missed.is_multiple_of(patience)
    };
    unlisted.extract_if(is_due).collect()
}

/// Dials those who are awake and do not dial, and returns the others.
async fn ask_for(
    runtime: &Runtime,
    links: &AllOrNone,
    absent: Vec<(u128, Unlisted)>,
) -> Vec<(u128, Unlisted)> {
    let asked = absent.into_iter().map(async |(peer, found)| {
        let answered = who_listens(runtime, &found.endpoints).await;
        (answered, peer, found)
    });
    let mut left = Vec::new();
    for (answered, peer, found) in join_all(asked).await {
        match answered {
            None => left.push((peer, Unlisted { is_awake: false, ..found })),
            // It was started anew, and has dialed.
            Some(id) if links.is_connected(id) => {
                left.push((id, Unlisted { missed: 0, is_awake: false, ..found }));
            }
            Some(id) if id == peer && found.is_awake => dial_again(runtime, found).await,
            // It may have woken or started just now, and be about to dial.
            Some(id) => left.push((id, Unlisted { is_awake: true, ..found })),
        }
    }
    left
}

/// The id of who answers at one of the endpoints.
async fn who_listens(runtime: &Runtime, endpoints: &[String]) -> Option<u128> {
    let mut config = zenoh::Config::from((**runtime.config().lock()).clone());
    // With the own id this would join the transports of this session.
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
        config.insert_json5(key, &value.to_string()).expect("these keys take such values");
    }
    let session = tokio::time::timeout(ANSWER, zenoh::open(config)).await.ok()?.ok()?;
    let info = session.info();
    let found = info.peers_zid().await.chain(info.routers_zid().await).next();
    // It ends in any case.
    let _ = session.close().await;
    found.map(|id| u128::from_le_bytes(id.to_le_bytes()))
}

/// A listener on all addresses accepts on any of them, so ports are compared. A Unix socket has none.
fn was_accepted(link: &Link, listeners: &[Locator]) -> bool {
    listeners.iter().any(|own| match port(own) {
        Some(own) => port(&link.src) == Some(own),
        None => own.address() == link.src.address(),
    })
}

fn port(locator: &Locator) -> Option<u16> {
    locator.address().as_str().rsplit_once(':')?.1.parse().ok()
}

/// Looks whether a peer to which this session dialed these links is on the list, and takes it off when it is left to the peer to
/// dial. Returns one that is not on the list now.
async fn note(runtime: &Runtime, dialed: Vec<Link>, leave_it: bool) -> Option<Unlisted> {
    let endpoints = listed(runtime);
    let to = dialed.iter().map(|link| link.dst.to_string()).collect::<Vec<_>>();
    let reached = to.clone();
    let unlisted = |endpoints, was_listed| {
        Some(Unlisted { endpoints, was_listed, is_node: false, missed: 0, is_awake: false })
    };
    // It may look up names.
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

/// Has zenoh dial one more endpoint, and again whenever the connection is lost.
pub(super) async fn dial(runtime: &Runtime, endpoint: String) {
    let endpoints = vec![endpoint];
    dial_again(runtime, Unlisted { endpoints, was_listed: true, is_node: true, missed: 0, is_awake: true })
        .await;
}

/// Has zenoh dial a peer until it is answered. There is no other way in than zenoh's start, which here finds nothing else to
/// do.
async fn dial_again(runtime: &Runtime, Unlisted { endpoints, was_listed, .. }: Unlisted) {
    tracing::info!(?endpoints, "a peer is dialed");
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
    // It does not wait for the peer.
    let started = runtime.clone().start().await;
    *runtime.config().lock() = before;
    if was_listed {
        set(runtime, ENDPOINTS, &json!([listed(runtime), endpoints].concat()));
    }
    if let Err(error) = started {
        tracing::warn!(%error, "a peer can't be dialed");
    }
}

/// The list that the runtime reads when a link is lost.
fn listed(runtime: &Runtime) -> Vec<String> {
    let endpoints = runtime.config().lock().get_json(ENDPOINTS).unwrap_or_default();
    serde_json::from_str(&endpoints).unwrap_or_default()
}

fn set(runtime: &Runtime, key: &str, value: &Value) {
    let written = runtime.config().lock().insert_json5(key, &value.to_string());
    written.expect("these keys take such values");
}
