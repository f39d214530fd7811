//! Links between the nodes of a cluster: one-way messages, requests and responses, and presence.
//!
//! There is one inbox per node and class, and one declared publisher per peer and class. Messages queued for
//! the same peer share a frame, so that the heartbeats of all shards travel together. Messages are ordered
//! per peer and flow and delivered at most once. When a peer's presence ends, messages in flight are lost and
//! requests to it fail immediately. Frames carry the cluster id and, if a secret is set and TLS does not prove it, a MAC.
//! The layout is in `docs/internals/formats/wire.md`.
//!
//! Links of at least 10 Mbit/s are supported ([`LEAST_RATE`]): large messages are split into parts, different
//! flows are interleaved, and the data in flight is limited to what a heartbeat can wait for.
//!
//! ```text
//! @odgm/{cluster}/link/{to}/{class}              the inbox of a node
//! @odgm/{cluster}/node/{id}/{name}/{epoch}       presence; the epoch tells a restart from its predecessor
//! ```
//!
//! This module deals with node ids and bytes only and does not interpret them.

mod class;
mod frame;
mod inbox;
mod inner;
mod joiner;
mod key;
mod lanes;
mod options;
mod outbox;
mod peers;
mod pending;
mod queue;
mod rpc;
mod sender;
mod stats;
mod waiting;
mod window;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use uuid::Uuid;

pub use self::class::{Class, Flow, PeerId};
pub use self::frame::{Decoded, FRAME_VERSION, Header, Kind, Malformed, Message, decode, encode};
use self::inner::Inner;
pub use self::inner::{Incoming, IncomingHandler, ReplyToken};
use self::joiner::Joiner;
use self::lanes::Lanes;
pub use self::options::LinkOptions;
use self::peers::Peers;
use self::pending::Pending;
use self::queue::Line;
pub use self::rpc::{Rpc, RpcError};
use self::stats::Counters;
pub use self::stats::LinkStats;
use self::waiting::Waiting;
pub use self::window::{LEAST_RATE, longest_way};
use crate::cores::Cores;
use crate::session::Declaration;
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, Session};

/// The links of one node. Close them before their session. Dropping them also closes them, but must not
/// happen within a handler.
pub struct Links {
    inner: Arc<Inner>,
    declarations: Mutex<Vec<Box<dyn Declaration>>>,
}

impl Links {
    /// Declares the inbox, announces this node and starts watching for its peers. The senders are tasks of
    /// `timer`, or of the [`Cores`] if the session may block them and `timer` does not allow that.
    ///
    /// # Errors
    /// Fails if the options are invalid, zenoh rejects a declaration or the core threads cannot be started.
    pub fn open(
        session: Arc<dyn Session>,
        timer: Arc<dyn Timer>,
        options: LinkOptions,
    ) -> Result<Arc<Links>> {
        options.validate()?;
        let senders: Arc<dyn Timer> = match session.blocks() && !timer.tasks_may_block() {
            true => Arc::new(Cores::for_session()?),
            false => timer.clone(),
        };
        let counters = Arc::new(Counters::default());
        let peers = Arc::new(Peers::default());
        let inner = Arc::new(Inner {
            pending: Pending::new(options.epoch, options.max_pending),
            // The combined capacity of a well-behaved sender's log and bulk queues.
            joiner: Joiner::new(options.max_message_bytes, options.queue_bytes.saturating_mul(2)),
            lanes: Lanes::new(session.clone(), senders, &options, peers.clone(), counters.clone()),
            peers,
            timer,
            cluster: RwLock::new(Uuid::nil()),
            handler: OnceLock::new(),
            counters,
            admits_only_nodes: session.admits_only_nodes(),
            options,
        });
        // Declare the inboxes before the presence, so that any node that is visible is also reachable.
        let declarations = inbox::declare(&inner, session.as_ref())?;
        Ok(Arc::new(Links { inner, declarations: Mutex::new(declarations) }))
    }

    /// Returns the id of this node.
    pub fn me(&self) -> PeerId {
        self.inner.options.me
    }

    /// Sets the message handler; later calls have no effect. Messages that arrive before it is set are
    /// rejected.
    pub fn serve(&self, handler: IncomingHandler) {
        if self.inner.handler.set(handler).is_err() {
            tracing::warn!("link handler is already set; ignoring the new handler");
        }
    }

    /// Sets the id of our cluster, once it is bootstrapped or joined.
    pub fn set_cluster(&self, cluster: Uuid) {
        *self.inner.cluster.write().unpoisoned() = cluster;
        self.inner.lanes.set_cluster(cluster);
    }

    /// Returns the id of our cluster, or nil if it is not known yet.
    pub fn cluster(&self) -> Uuid {
        self.inner.cluster()
    }

    /// Queues a one-way message, in a class or one of its flows. Ordered per peer and flow. Never blocks.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the peer is not present, [`Error::Full`] if its queue is full,
    /// [`Error::TooLarge`] if the message exceeds the limit. Nothing is sent in these cases.
    pub fn send(&self, to: PeerId, flow: impl Into<Flow>, payload: Bytes) -> Result<()> {
        let Flow { class, number } = flow.into();
        let message = Message { kind: Kind::OneWay, correlation: 0, body: payload };
        self.inner.post(to, class, Line::Flow(number), message)
    }

    /// Sends a request and waits for its response. The request is queued by this call, in call order, rather
    /// than by the first poll. Many requests may be in flight, and responses arrive in any order. Dropping
    /// the future cancels the request. `timeout` covers only the peer: while the request is queued, or the
    /// request or response is in transit, the timeout restarts as long as the transfer makes progress.
    ///
    /// # Errors
    /// The errors of [`Links::send`], in which case nothing was sent. [`Error::Refused`] with the peer's
    /// reason. [`Error::Timeout`], or [`Error::Unreachable`] as soon as the peer's presence ends; the outcome
    /// is then unknown.
    pub fn request<F: Into<Flow>>(
        &self,
        to: PeerId,
        flow: F,
        payload: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes>> + Send + use<F> {
        let flow = flow.into();
        let inner = self.inner.clone();
        let queued = inner.peers.epoch(to).ok_or(Error::Unreachable(to.0)).and_then(|epoch| {
            let waiting = Waiting::register(&inner, to, epoch, flow, payload.len())?;
            let message = Message { kind: Kind::Request, correlation: waiting.correlation(), body: payload };
            inner.post(to, flow.class, Line::Flow(flow.number), message)?;
            // The presence may have ended between the check and the registration.
            match inner.peers.has(to, epoch) {
                true => Ok(waiting),
                false => Err(Error::Unreachable(to.0)),
            }
        });
        async move { queued?.wait(inner.timer.as_ref(), timeout).await }
    }

    /// Like [`Links::request`], for a typed request.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn ask<R: Rpc>(&self, to: PeerId, request: &R) -> Result<R::Reply, RpcError> {
        let message = request.encode();
        let (class, timeout) = request.delivery(message.len());
        R::decode_reply(&self.request(to, class, message, timeout).await?)
    }

    /// Returns the present peers and their names, excluding this node. This is a hint, not the membership.
    pub fn peers(&self) -> BTreeMap<PeerId, String> {
        self.inner.peers.names().borrow().clone()
    }

    /// Returns the [epoch](LinkOptions::epoch) of this node, or of the peer process that messages are sent
    /// to.
    pub fn epoch_of(&self, node: PeerId) -> Option<u64> {
        if node == self.me() { Some(self.inner.options.epoch) } else { self.inner.peers.epoch(node) }
    }

    /// Watches the peers that are present.
    pub fn watch(&self) -> watch::Receiver<BTreeMap<PeerId, String>> {
        self.inner.peers.names()
    }

    /// Returns the current counters.
    pub fn stats(&self) -> LinkStats {
        self.inner.counters.snapshot()
    }

    /// Ends this node's presence, rejects later messages and fails requests in flight. Waits for the senders,
    /// each of which may be blocked for seconds by a peer that is not reading.
    pub fn close(&self) {
        self.shut_down();
        self.inner.lanes.join();
    }

    fn shut_down(&self) {
        let declarations = std::mem::take(&mut *self.declarations.lock().unpoisoned());
        drop(declarations);
        self.inner.peers.clear();
        self.inner.lanes.close_all();
        self.inner.pending.fail_all();
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.shut_down();
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").field("me", &self.me()).field("peers", &self.peers()).finish_non_exhaustive()
    }
}
