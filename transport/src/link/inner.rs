//! State shared by the links, their inbox and received messages.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, RwLock};

use bytes::Bytes;
use uuid::Uuid;

use super::class::{Class, Flow, PeerId};
use super::frame::{Kind, Message};
use super::joiner::Joiner;
use super::lanes::Lanes;
use super::options::LinkOptions;
use super::peers::Peers;
use super::pending::Pending;
use super::queue::{Line, SMALL};
use super::rpc;
use super::stats::Counters;
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

pub(super) struct Inner {
    pub(super) options: LinkOptions,
    /// See [`Session::admits_only_nodes`](crate::Session::admits_only_nodes).
    pub(super) admits_only_nodes: bool,
    pub(super) timer: Arc<dyn Timer>,
    pub(super) cluster: RwLock<Uuid>,
    pub(super) handler: OnceLock<IncomingHandler>,
    pub(super) pending: Pending,
    pub(super) joiner: Joiner,
    pub(super) peers: Arc<Peers>,
    pub(super) lanes: Lanes,
    pub(super) counters: Arc<Counters>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("me", &self.options.me).finish_non_exhaustive()
    }
}

impl Inner {
    pub(super) fn cluster(&self) -> Uuid {
        *self.cluster.read().unpoisoned()
    }

    /// Queues a message for a peer that is present.
    pub(super) fn post(&self, to: PeerId, class: Class, line: Line, message: Message) -> Result<()> {
        let limit = self.options.max_message_bytes;
        if message.body.len() > limit {
            return Err(Error::TooLarge { found: message.body.len(), limit });
        }
        if self.peers.epoch(to).is_none() {
            return Err(Error::Unreachable(to.0));
        }
        self.lanes.post(to, class, line, message)
    }

    /// Returns a number that changes while a request or its response makes progress, or `None` if neither is
    /// in transit.
    pub(super) fn progress(&self, to: PeerId, flow: Flow, correlation: u64) -> Option<u64> {
        let answered = self.joiner.progress(to, correlation).map(|bytes| bytes as u64);
        answered.or_else(|| self.lanes.progress(to, flow, correlation))
    }
}

/// A message from a peer.
#[derive(Debug)]
pub struct Incoming {
    /// The sender.
    pub from: PeerId,
    /// The sender's epoch, which changes with each restart of the peer.
    pub epoch: u64,
    /// The sender's cluster; nil before its bootstrap. Never a foreign cluster once ours is set.
    pub cluster: Uuid,
    /// The class of the message; a reply uses the same class.
    pub class: Class,
    /// The message.
    pub payload: Bytes,
    /// The token for replying; `None` for a one-way message.
    pub reply: Option<ReplyToken>,
}

/// Called for each message, on the session's receiving thread: it must not block.
pub type IncomingHandler = Arc<dyn Fn(Incoming) + Send + Sync>;

/// Replies to one request. Dropping it without a reply refuses the request, so that the requester need not
/// wait for its deadline. Never blocks; if the queue is full, the reply is dropped and counted.
#[derive(Debug)]
pub struct ReplyToken {
    pub(super) inner: Arc<Inner>,
    pub(super) to: PeerId,
    pub(super) class: Class,
    pub(super) correlation: u64,
    pub(super) answered: bool,
}

impl ReplyToken {
    /// Sends the response.
    pub fn send(mut self, body: Bytes) {
        self.answer(Kind::Response, body);
    }

    /// Refuses the request: the requester gets [`Error::Refused`] with the reason.
    pub fn refuse(mut self, reason: String) {
        self.answer(Kind::Refusal, Bytes::from(reason));
    }

    /// Refuses a request that this version does not know: see [`RpcError::Unsupported`](rpc::RpcError::Unsupported).
    pub fn unsupported(self) {
        self.refuse(rpc::UNSUPPORTED.to_owned());
    }

    fn answer(&mut self, kind: Kind, body: Bytes) {
        self.answered = true;
        let line = if body.len() > SMALL { Line::Answer(self.correlation) } else { Line::Answers };
        let message = Message { kind, correlation: self.correlation, body };
        if self.inner.post(self.to, self.class, line, message).is_err() {
            self.inner.counters.replies_lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for ReplyToken {
    fn drop(&mut self) {
        if !self.answered {
            self.answer(Kind::Refusal, Bytes::from_static(rpc::DROPPED.as_bytes()));
        }
    }
}
