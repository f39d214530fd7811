//! Links between the nodes of a cluster: one-way messages, requests and responses, and presence.
//!
//! One inbox per node and class, one declared publisher per peer and class, and one frame for
//! everything that waits to the same peer, so that the heartbeats of all shards travel together.
//! Messages are ordered per peer and flow and delivered at most once; what is under way when a
//! peer's presence ends is lost, and its requests fail at once. Frames carry the cluster's id and,
//! with a secret, a MAC. The layout is in `docs/formats/wire.md`.
//!
//! Links of 10 Mbit/s and more are served ([`LEAST_RATE`]): large messages travel in parts, those of different flows in
//! turns, and no more is under way than a heartbeat can wait for.
//!
//! ```text
//! @odgm/{cluster}/link/{to}/{class}              the inbox of a node
//! @odgm/{cluster}/node/{id}/{name}/{epoch}       presence; the epoch tells a restart from its predecessor
//! ```
//!
//! It knows node ids and bytes, nothing of what they mean.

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
use self::stats::Counters;
pub use self::stats::LinkStats;
use self::waiting::Waiting;
pub use self::window::{LEAST_RATE, longest_way};
use crate::session::Declaration;
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, Session};

/// The links of one node. Close them before their session; dropping them closes them too (not from
/// within a handler).
pub struct Links {
    inner: Arc<Inner>,
    declarations: Mutex<Vec<Box<dyn Declaration>>>,
}

impl Links {
    /// Declares the inbox, announces this node and starts watching for its peers.
    ///
    /// # Errors
    /// When the options cannot be, or zenoh refuses a declaration.
    pub fn open(
        session: Arc<dyn Session>,
        timer: Arc<dyn Timer>,
        options: LinkOptions,
    ) -> Result<Arc<Links>> {
        options.validate()?;
        let counters = Arc::new(Counters::default());
        let peers = Arc::new(Peers::default());
        let inner = Arc::new(Inner {
            pending: Pending::new(options.epoch, options.max_pending),
            // As much as the queues of log and bulk of an honest sender hold.
            joiner: Joiner::new(options.max_message_bytes, options.queue_bytes.saturating_mul(2)),
            lanes: Lanes::new(session.clone(), timer.clone(), &options, peers.clone(), counters.clone()),
            peers,
            timer,
            cluster: RwLock::new(Uuid::nil()),
            handler: OnceLock::new(),
            counters,
            options,
        });
        // The inboxes before the presence: who sees a node can reach it.
        let declarations = inbox::declare(&inner, session.as_ref())?;
        Ok(Arc::new(Links { inner, declarations: Mutex::new(declarations) }))
    }

    /// This node.
    pub fn me(&self) -> PeerId {
        self.inner.options.me
    }

    /// Sets the handler of the messages, once; later calls change nothing. Messages that come before are refused.
    pub fn serve(&self, handler: IncomingHandler) {
        if self.inner.handler.set(handler).is_err() {
            tracing::warn!("the links have a handler already");
        }
    }

    /// Sets the id of our cluster, once it is bootstrapped or joined.
    pub fn set_cluster(&self, cluster: Uuid) {
        *self.inner.cluster.write().unpoisoned() = cluster;
        self.inner.lanes.set_cluster(cluster);
    }

    /// The id of our cluster; nil while it is not known.
    pub fn cluster(&self) -> Uuid {
        self.inner.cluster()
    }

    /// Queues a one-way message, in a class or one of its flows. Ordered per peer and flow. Never blocks.
    ///
    /// # Errors
    /// [`Error::Unreachable`] when the peer is not present, [`Error::Full`] when its queue is full,
    /// [`Error::TooLarge`] for a message over the limit; nothing was sent then.
    pub fn send(&self, to: PeerId, flow: impl Into<Flow>, payload: Bytes) -> Result<()> {
        let Flow { class, number } = flow.into();
        let message = Message { kind: Kind::OneWay, correlation: 0, body: payload };
        self.inner.post(to, class, Line::Flow(number), message)
    }

    /// Sends a request and waits for its response. It is queued by this call, in the order of the
    /// calls, and not by the first poll. Many may be under way; responses come in any order.
    /// Dropping the future forgets the request. `timeout` is for the peer: while the request waits behind others, or it or
    /// its response travel, the time begins anew as long as they move.
    ///
    /// # Errors
    /// As [`Links::send`], with nothing sent. [`Error::Refused`] with the peer's reason.
    /// [`Error::Timeout`], and [`Error::Unreachable`] as soon as the peer's presence ends: the
    /// outcome is unknown.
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
            // The presence may have ended between the look and the registration.
            match inner.peers.has(to, epoch) {
                true => Ok(waiting),
                false => Err(Error::Unreachable(to.0)),
            }
        });
        async move { queued?.wait(inner.timer.as_ref(), timeout).await }
    }

    /// The peers that are present, with their names; without this node. A hint, never membership.
    pub fn peers(&self) -> BTreeMap<PeerId, String> {
        self.inner.peers.names().borrow().clone()
    }

    /// The [epoch](LinkOptions::epoch) of this node, or of the start of a peer that messages are sent to.
    pub fn epoch_of(&self, node: PeerId) -> Option<u64> {
        if node == self.me() { Some(self.inner.options.epoch) } else { self.inner.peers.epoch(node) }
    }

    /// Watches the peers that are present.
    pub fn watch(&self) -> watch::Receiver<BTreeMap<PeerId, String>> {
        self.inner.peers.names()
    }

    /// What was counted so far.
    pub fn stats(&self) -> LinkStats {
        self.inner.counters.snapshot()
    }

    /// Ends presence, refuses what comes later, fails what is under way. Waits for the sending
    /// threads, each of which may be blocked for seconds by a peer that takes nothing.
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
