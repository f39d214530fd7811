//! The session interface, implemented by both zenoh and the simulated network.

mod client;
mod source;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::UnboundedReceiver;

pub use self::client::{ConnectedClient, Probe};
pub use self::source::{PublisherId, Source};
use crate::{KeyExpr, Result};

/// The encoding of samples that only measure a delay. A connection that carries nothing else counts as idle.
pub const TICK_ENCODING: &str = "odgm/tick";

/// The commit time of a sample: an NTP64 time and the id of the clock that produced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Timestamp {
    /// NTP64: seconds since the Unix epoch in the upper 32 bits, their fraction in the lower.
    pub time: u64,
    /// The id of the clock, never all zero.
    pub clock: [u8; 16],
}

/// The zenoh priority of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Priority {
    /// Votes and heartbeats; sent immediately, without batching.
    RealTime,
    /// Log replication.
    InteractiveHigh,
    /// Client data.
    Data,
    /// Events. Separate from replies, so that events never wait behind a subscriber that does not read its
    /// replies.
    Events,
    /// Snapshots.
    Background,
}

/// What to do when a link's queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Congestion {
    /// Wait. A peer that reads nothing for several seconds loses its link.
    Block,
    /// Drop the message. A large message is sent at data priority to each receiver at that receiver's pace,
    /// and is dropped for receivers to which the previous one is still in flight.
    Drop,
}

/// A value under a key, or its removal (`payload: None`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// A concrete key.
    pub key: KeyExpr<'static>,
    /// The value; `None` is a delete.
    pub payload: Option<Bytes>,
    /// The zenoh encoding as a string; empty if none was given.
    pub encoding: String,
    /// The attachment.
    pub attachment: Option<Bytes>,
    /// The commit time.
    pub timestamp: Option<Timestamp>,
}

impl Sample {
    /// Returns the combined size of the payload and the attachment, in bytes.
    pub fn size(&self) -> usize {
        let bytes = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        bytes(&self.payload) + bytes(&self.attachment)
    }
}

/// An error reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorReply {
    /// The payload.
    pub payload: Bytes,
    /// The encoding of the payload.
    pub encoding: String,
}

/// One reply to a call.
pub type Reply = std::result::Result<Sample, ErrorReply>;

/// A request to the servers of a key.
#[derive(Debug, Clone)]
pub struct Call {
    /// The key to query; may contain wildcards.
    pub key: KeyExpr<'static>,
    /// `a=1;b=2`, percent-encoded.
    pub parameters: String,
    /// The request's payload.
    pub payload: Option<Bytes>,
    /// The payload's encoding; empty means none is given.
    pub encoding: String,
    /// The attachment.
    pub attachment: Option<Bytes>,
    /// Maximum duration of the query.
    pub timeout: Duration,
    /// The priority of the query and of its replies.
    pub priority: Priority,
    /// Whether to query every matching server instead of the nearest complete one.
    pub all: bool,
    /// Whether many replies are expected. They then share the link's batches and are delivered in groups, the
    /// last when the query ends. This delays a single reply by up to a millisecond.
    pub many: bool,
}

impl Call {
    /// Creates a call with no payload and client priority that queries the best matching servers.
    pub fn new(key: KeyExpr<'static>, timeout: Duration) -> Self {
        Call {
            key,
            parameters: String::new(),
            payload: None,
            encoding: String::new(),
            attachment: None,
            timeout,
            priority: Priority::Data,
            all: false,
            many: false,
        }
    }
}

/// The replies of one call, in order of arrival and not consolidated. Yields `None` once the servers have
/// finished the query or its deadline has passed.
#[derive(Debug)]
pub struct Replies {
    groups: UnboundedReceiver<Vec<Reply>>,
    /// The remainder of the most recent group.
    came: std::vec::IntoIter<Reply>,
}

impl Replies {
    /// Wraps a channel of reply groups. Groups must not be empty.
    pub(crate) fn new(groups: UnboundedReceiver<Vec<Reply>>) -> Self {
        Replies { groups, came: Vec::new().into_iter() }
    }

    /// Returns the next reply. Cancel-safe.
    pub async fn next(&mut self) -> Option<Reply> {
        if let Some(reply) = self.came.next() {
            return Some(reply);
        }
        self.came = self.groups.recv().await?.into_iter();
        self.came.next()
    }
}

/// A query as seen by its server. The query ends for the caller when it is answered or dropped.
#[derive(Debug)]
pub struct Query {
    /// The queried key; may contain wildcards.
    pub key: KeyExpr<'static>,
    /// `a=1;b=2`, percent-encoded.
    pub parameters: String,
    /// The request's payload.
    pub payload: Option<Bytes>,
    /// The payload's encoding; empty when none was given.
    pub encoding: String,
    /// The attachment.
    pub attachment: Option<Bytes>,
    pub(crate) responder: Box<dyn Responder>,
}

impl Query {
    /// Creates a query without a body, whose replies go to `responder`.
    pub fn new(key: KeyExpr<'static>, parameters: String, responder: Box<dyn Responder>) -> Self {
        Query { key, parameters, payload: None, encoding: String::new(), attachment: None, responder }
    }

    /// Replaces the responder by one that wraps it.
    #[must_use]
    pub fn map_responder(self, wrap: impl FnOnce(Box<dyn Responder>) -> Box<dyn Responder>) -> Self {
        Query { responder: wrap(self.responder), ..self }
    }

    /// Sends a single reply and ends the query. Never blocks: the reply goes through the session's bounded
    /// queue. If the queue is full, the reply is dropped and counted, and the caller receives nothing.
    pub fn respond(self, reply: Reply) {
        self.responder.respond(reply);
    }

    /// Returns whether a reply of `bytes` bytes would currently fit in the queue. A small reply nearly always
    /// fits.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.responder.has_room(bytes)
    }

    /// Converts the query into a stream for multiple replies. Use only on threads that may block.
    pub fn stream(self) -> ReplyStream {
        ReplyStream { responder: self.responder }
    }
}

/// Sends the replies of one query in order. Dropping the stream ends the query.
#[derive(Debug)]
pub struct ReplyStream {
    responder: Box<dyn Responder>,
}

impl ReplyStream {
    /// Sends a reply. Blocks for up to a few seconds while the caller's link is congested.
    ///
    /// # Errors
    /// Fails if the caller's link is closed.
    pub fn send(&self, reply: Reply) -> Result<()> {
        self.responder.send(reply)
    }
}

/// The backend interface for replying to a query.
pub trait Responder: Send + Sync + Debug {
    /// Queues the only reply.
    fn respond(self: Box<Self>, reply: Reply);
    /// Returns whether a reply of this size fits in the queue.
    fn has_room(&self, _bytes: usize) -> bool {
        true
    }
    /// Sends one of multiple replies. May block.
    fn send(&self, reply: Reply) -> Result<()>;
}

/// Called for each query on the session's receiving thread. Must not block.
pub type QueryHandler = Arc<dyn Fn(Query) + Send + Sync>;
/// Called for each sample on the session's receiving thread. Must not block.
pub type SampleHandler = Arc<dyn Fn(Sample) + Send + Sync>;
/// Like [`SampleHandler`], with the source if the sample is numbered.
pub type SourcedHandler = Arc<dyn Fn(Sample, Option<Source>) + Send + Sync>;
/// Called with a key and whether it is alive, on the session's receiving thread. Must not block.
pub type LivenessHandler = Arc<dyn Fn(KeyExpr<'static>, bool) + Send + Sync>;

/// A declaration on a session. Dropping it undeclares it; it must not be dropped from its own handler.
pub trait Declaration: Send + Sync + Debug {}

/// A declared key to publish on.
pub trait Publisher: Send + Sync + Debug {
    /// Sends bytes on the key. With [`Congestion::Block`] it blocks while the link is full.
    fn put(&self, payload: Bytes) -> Result<()>;

    /// Returns whether another session subscribes, or recently subscribed, to a matching key. If `false`,
    /// publishing can be skipped.
    fn has_subscribers(&self) -> bool;

    /// Returns `false` if no other session subscribes to this one of its keys. Cheap enough to ask for each sample.
    fn may_be_wanted(&self, _key: &KeyExpr<'_>) -> bool {
        true
    }
}

/// A session.
pub trait Session: Send + Sync + Debug {
    /// Sends a query and returns its replies as they arrive. May block for up to a few seconds while the link
    /// is congested.
    fn call(&self, call: Call) -> Result<Replies>;

    /// Serves queries that match `key`. With `complete`, only the nearest complete server replies; otherwise
    /// all matching servers are queried.
    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>>;

    /// Publishes a sample; `Block` may block for seconds.
    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()>;

    /// Declares a key for repeated publishing. Each put is sent immediately, so the caller should do its own
    /// batching.
    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>>;

    /// Subscribes to samples that other sessions publish on matching keys.
    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>>;

    /// Announces presence under a concrete key for as long as the declaration lives.
    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>>;

    /// Watches presence: reports the existing keys first, then changes.
    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>>;

    /// Like [`Session::subscribe`], with the source of each sample.
    fn subscribe_with_sources(
        &self,
        key: &KeyExpr<'static>,
        handler: SourcedHandler,
    ) -> Result<Box<dyn Declaration>> {
        self.subscribe(key, Arc::new(move |sample| handler(sample, None)))
    }

    /// Like [`Session::watch`], for the tokens of all publishers whose samples this session receives.
    fn watch_publishers(
        &self,
        key: &KeyExpr<'static>,
        handler: LivenessHandler,
    ) -> Result<Box<dyn Declaration>> {
        self.watch(key, handler)
    }

    /// Queries the caches of such publishers with the key, parameters and timeout of `call`. The handler receives the
    /// samples, whatever their keys, and is dropped when the query ends. May block as [`Session::call`] does.
    fn query_cache(&self, _call: Call, _handler: SourcedHandler) -> Result<()> {
        Ok(())
    }

    /// Returns whether a router is connected to this session directly.
    fn has_router(&self) -> bool {
        false
    }

    /// Sends a probe to each connected peer or router that is no node. May block briefly.
    fn probe_routers(&self) -> Vec<Probe> {
        Vec::new()
    }

    /// Returns whether sending may block the thread for seconds: true for a real network, false for a
    /// simulation.
    fn blocks(&self) -> bool {
        true
    }

    /// Whether this is a client with a login, whose requests a node may drop for lack of permission.
    fn has_login(&self) -> bool {
        false
    }

    /// The user of that login, or the [holder](crate::login::certificate_holder) of its certificate.
    fn user(&self) -> Option<String> {
        None
    }

    /// Whether every connection is encrypted, and leads to a holder of the cluster secret.
    fn admits_only_nodes(&self) -> bool {
        false
    }

    /// Whether this is a client. Even without a login, the port to which it connects may restrict it.
    fn is_client(&self) -> bool {
        false
    }

    /// Returns the number of other sessions that are connected to this one directly, or 0 if that is unknown.
    fn connections(&self) -> usize {
        0
    }

    /// Returns those of the [connections](Session::connections) that do not lead to nodes.
    fn clients(&self) -> Vec<ConnectedClient> {
        Vec::new()
    }

    /// Returns those of the [clients](Session::clients) that reach another node only by a connection of their own: the
    /// peers and routers of a session in `peer` mode.
    fn unrouted_clients(&self) -> Vec<ConnectedClient> {
        Vec::new()
    }

    /// Closes the session and everything declared on it.
    fn close(&self) -> Result<()>;
}
