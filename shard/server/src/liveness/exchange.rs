//! Sends and receives the statuses, and runs the rounds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, Incoming, Links, PeerId};
use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use super::clocks::Clocks;
use super::message::{Acknowledgement, Message, NodeStatus, decode, encode};
use super::pause::{Contact, DRAIN_STEP, Pauses};
use super::stalls::{Stall, Stalls};
use super::statuses::{Statuses, clock_error};
use crate::runtime::{Runtime, unix_ms};

/// The time in which the other nodes must reply in a round.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The same after a pause, while writes wait for the result.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(500);

type Peers = watch::Receiver<BTreeMap<PeerId, String>>;

/// The status of this node, and what it knows of the others. One per node.
#[derive(Debug)]
pub struct Liveness {
    pub(crate) links: Arc<Links>,
    /// Locked while it is queued, so that no status overtakes a newer one.
    pub(super) own: Mutex<NodeStatus>,
    /// Copied on write, so that readers share the table.
    pub(crate) statuses: watch::Sender<Arc<Statuses>>,
    pub(crate) pauses: watch::Sender<Pauses>,
    pub(super) stalls: Mutex<Stalls>,
    pub(super) clocks: Mutex<Clocks>,
    /// Whether samples of captured keys may pass this node.
    pub(super) ticks: watch::Sender<bool>,
    /// The wall clock of the runtime, once the rounds have begun.
    wall_clock: OnceLock<fn() -> u64>,
}

impl Liveness {
    /// The caller passes the messages of the links to [`Liveness::receive`].
    pub fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(Liveness {
            links,
            own: Mutex::default(),
            statuses: watch::Sender::default(),
            pauses: watch::Sender::default(),
            stalls: Mutex::default(),
            clocks: Mutex::default(),
            ticks: watch::Sender::new(false),
            wall_clock: OnceLock::new(),
        })
    }

    /// Returns the last status of each node.
    pub fn statuses(&self) -> Arc<Statuses> {
        self.statuses.borrow().clone()
    }

    /// Returns a receiver that is notified in each round, and when the refusals after a pause end.
    pub fn beats(&self) -> watch::Receiver<impl Sized + use<>> {
        self.pauses.subscribe()
    }

    /// Changes the status of this node, and sends it if it differs.
    pub fn update(&self, change: impl FnOnce(&mut NodeStatus)) {
        let mut own = self.own.lock().unpoisoned();
        let before = own.clone();
        change(&mut own);
        if *own != before {
            drop(own);
            self.announce();
        }
    }

    /// Records and acknowledges a status. Returns any other message. Never blocks.
    pub fn receive(&self, incoming: Incoming) -> Option<Incoming> {
        let Some(message) = decode(&incoming.payload) else { return Some(incoming) };
        self.record(|statuses| statuses.receive(NodeId(incoming.from.0), incoming.epoch, message));
        let unix_ms = self.wall_clock.get().map(|clock| unix_ms(clock()));
        incoming.reply?.send(encode(&Acknowledgement { unix_ms }));
        None
    }

    /// Runs the rounds. `begin` is called in each, and returns the time until the next. `writes_can_wait` says whether
    /// the node has replicas that must refuse writes after a pause. Never completes.
    pub async fn run<R: Runtime>(
        self: &Arc<Self>,
        mut begin: impl FnMut() -> Duration,
        writes_can_wait: impl Fn() -> bool,
    ) {
        self.wall_clock.get_or_init(|| R::wall_clock);
        let mut peers = self.links.watch();
        loop {
            self.record(|statuses| statuses.begin_round(|node| self.links.epoch_of(PeerId(node.0))));
            drop(R::spawn(self.exchange::<R>()));
            self.beat::<R>(&mut peers, &writes_can_wait).await;
            R::sleep(begin()).await;
        }
    }

    /// Records that the process runs. Waits only after a pause.
    async fn beat<R: Runtime>(self: &Arc<Self>, peers: &mut Peers, writes_can_wait: &impl Fn() -> bool) {
        loop {
            let now = R::uptime();
            let paused = self.pauses.borrow().overdue_since(now);
            if let Some(stall) = paused.and_then(|since| Stall::between(since, now)) {
                self.stalls.lock().unpoisoned().add(stall, now);
            }
            let was_paused = paused.is_some() && writes_can_wait();
            let contact = if was_paused { self.contact::<R>(peers).await } else { Contact::None };
            peers.mark_unchanged();
            let mut drains = false;
            self.pauses.send_modify(|pauses| drains = pauses.beat(now, contact));
            if !drains {
                return;
            }
            if was_paused {
                // The log may be on a disk that hangs.
                drop(R::spawn(R::blocking(|| {
                    tracing::warn!("resumed after a pause; briefly refusing mst and eventual writes");
                })));
            }
            R::sleep(DRAIN_STEP).await;
        }
    }

    /// Sends the status without asking for replies. An unreachable node receives the next one.
    pub(crate) fn announce(&self) {
        self.send(|peer, _, message| self.links.send(peer, Class::Control, message));
    }

    /// Asks each node, because this one may not have noticed yet that a connection has ended.
    async fn contact<R: Runtime>(self: &Arc<Self>, peers: &Peers) -> Contact {
        match (R::timeout(CONTACT_TIMEOUT, self.exchange::<R>()).await, peers.has_changed()) {
            (Ok(replied), Ok(false)) if replied.is_empty() => Contact::None,
            (Ok(replied), Ok(false)) if !replied.contains(&false) => Contact::Kept,
            _ => Contact::Lost,
        }
    }

    /// Sends the status, and returns for each node whether it replied. An earlier version replies with a refusal.
    fn exchange<R: Runtime>(self: &Arc<Self>) -> BoxFuture<'static, Vec<bool>> {
        let (sent, sent_ms) = (R::uptime(), unix_ms(R::wall_clock()));
        Box::pin(join_all(self.send(|peer, name, message| {
            let reply = self.links.request(peer, Class::Control, message, REPLY_TIMEOUT);
            let this = self.clone();
            async move {
                let reply = reply.await;
                let has_replied = matches!(reply, Ok(_) | Err(odgm_transport::Error::Refused(_)));
                if has_replied {
                    let round_trip = R::uptime().saturating_sub(sent);
                    metrics::histogram!("odgm_peer_round_trip_seconds", "peer" => name).record(round_trip);
                    let theirs = reply.ok().and_then(|reply| decode::<Acknowledgement>(&reply)?.unix_ms);
                    let error = theirs.map(|theirs| clock_error(sent_ms..=unix_ms(R::wall_clock()), theirs));
                    this.record(|statuses| statuses.record_reply(NodeId(peer.0), round_trip, error));
                }
                has_replied
            }
        })))
    }

    fn send<T>(&self, queue: impl Fn(PeerId, String, Bytes) -> T) -> Vec<T> {
        let mut own = self.own.lock().unpoisoned();
        let (me, peers) = (self.links.me(), self.links.peers());
        own.peers = Some(peers.keys().map(|peer| NodeId(peer.0)).collect());
        let epoch = self.links.epoch_of(me).unwrap_or_default();
        self.record(|statuses| statuses.record(NodeId(me.0), epoch, own.clone()));
        let message = encode(&Message::Status(Box::new(own.clone())));
        let send = |(peer, name): (PeerId, String)| {
            if self.statuses().needs_parts(NodeId(peer.0), self.links.epoch_of(peer)) {
                own.clone()
                    .into_parts()
                    .for_each(|part| _ = self.links.send(peer, Class::Control, encode(&part)));
            }
            queue(peer, name, message.clone())
        };
        peers.into_iter().map(send).collect()
    }

    fn record(&self, change: impl FnOnce(&mut Statuses)) {
        self.statuses.send_modify(|statuses| change(Arc::make_mut(statuses)));
    }
}
