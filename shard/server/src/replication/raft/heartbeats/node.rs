//! Node heartbeats: one message per interval from a node to each other node, for all groups that it leads.
//!
//! The message lists those groups, and the reply renews the [promises](crate::replication::raft::election::promise) of their followers. Neither
//! passes through openraft, and an unchanged list is replaced by its hash, so an idle group costs a few lookups per
//! interval. A group sends its own heartbeat only when a follower asks for one. The same task evaluates the
//! [standing](crate::replication::raft::election::standing) of every replica, so a healthy replica runs no timer.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use odgm_shard_protocol::object::GroupId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, Links, PeerId, ReplyToken};
use odgm_transport::timer::BoxFuture;
use openraft_rt::Instant;
use tokio::sync::mpsc;

use super::lease::Stamp;
use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::election::standing::Standing;
use crate::replication::raft::wire::node_message::{Leadership, NodeHeartbeat, NodeReply, Support};
use crate::runtime::{Runtime, until_next_second};

/// Capacity of the queue of received messages.
const QUEUE: usize = 256;
/// Maximum number of replicas per interval that stop reporting a leader. The other node may just be slow, and
/// thousands of partitions that withdraw their keys at once would slow it further.
const LOSSES: usize = 64;

/// The heartbeat of another node.
pub(crate) struct Received {
    pub(crate) from: PeerId,
    pub(crate) heartbeat: NodeHeartbeat,
    pub(crate) reply: ReplyToken,
}

/// Sends and answers the node heartbeats while the node has replicas.
pub(crate) struct NodeHeartbeats<R: Runtime> {
    links: Arc<Links>,
    replicas: Mutex<Replicas<R>>,
    /// `Some` while the task runs. Locked after `replicas`.
    inbox: Mutex<Option<mpsc::Sender<Received>>>,
}

type Replicas<R> = Arc<BTreeMap<GroupId, Arc<Liveness<R>>>>;

/// A leadership in a heartbeat that was sent.
struct Asked<R: Runtime> {
    leader: Arc<Liveness<R>>,
    leadership: Leadership,
    stamp: Stamp,
}

/// The outcome of a heartbeat.
struct Answered<R: Runtime> {
    node: PeerId,
    hash: u64,
    asked: Vec<Asked<R>>,
    sent: R::Instant,
    reply: odgm_transport::Result<Bytes>,
}

enum Event<R: Runtime> {
    Answered(Answered<R>),
    Received(Received),
    Interval,
}

impl<R: Runtime> NodeHeartbeats<R> {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(NodeHeartbeats { links, replicas: Mutex::default(), inbox: Mutex::default() })
    }

    /// Adds a replica. All replicas of a node must have the same timing options.
    pub(crate) fn register(self: &Arc<Self>, replica: Arc<Liveness<R>>) {
        let (interval, timeout) = (replica.options.heartbeat, replica.options.election_max);
        let mut replicas = self.replicas.lock().unpoisoned();
        Arc::make_mut(&mut replicas).insert(replica.group, replica);
        self.inbox.lock().unpoisoned().get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(QUEUE);
            let task = Task { node: self.clone(), timeout, known: BTreeMap::new(), lists: BTreeMap::new() };
            drop(R::spawn(task.run(receiver, interval)));
            sender
        });
    }

    pub(crate) fn unregister(&self, group: GroupId) {
        Arc::make_mut(&mut self.replicas.lock().unpoisoned()).remove(&group);
    }

    /// Queues a message, or drops it, which refuses a request. Never blocks.
    pub(crate) fn receive(&self, message: Received) {
        if let Some(inbox) = &*self.inbox.lock().unpoisoned() {
            let _ = inbox.try_send(message);
        }
    }

    fn replicas(&self) -> Replicas<R> {
        self.replicas.lock().unpoisoned().clone()
    }

    /// Returns whether the task must continue.
    fn is_needed(&self) -> bool {
        let replicas = self.replicas.lock().unpoisoned();
        if replicas.is_empty() {
            *self.inbox.lock().unpoisoned() = None;
        }
        !replicas.is_empty()
    }
}

struct Task<R: Runtime> {
    node: Arc<NodeHeartbeats<R>>,
    /// Timeout of a heartbeat.
    timeout: Duration,
    /// The hash of the list that each node is known to have.
    known: BTreeMap<PeerId, u64>,
    /// The last list from each node, with its hash.
    lists: BTreeMap<PeerId, (u64, Vec<Leadership>)>,
}

impl<R: Runtime> Task<R> {
    async fn run(mut self, mut inbox: mpsc::Receiver<Received>, interval: Duration) {
        let mut in_flight = FuturesUnordered::<BoxFuture<'static, Answered<R>>>::new();
        let mut timer: BoxFuture<'static, ()> = Box::pin(R::sleep(interval));
        loop {
            // Messages come first, so that a pause of this process is not mistaken for the silence of others.
            let event = poll_fn(|context| {
                if let Poll::Ready(Some(answered)) = in_flight.poll_next_unpin(context) {
                    return Poll::Ready(Event::Answered(answered));
                }
                if let Poll::Ready(Some(message)) = inbox.poll_recv(context) {
                    return Poll::Ready(Event::Received(message));
                }
                timer.as_mut().poll(context).map(|()| Event::Interval)
            });
            match event.await {
                Event::Answered(answered) => self.record(answered),
                Event::Received(Received { from, heartbeat, reply }) => {
                    reply.send(NodeReply::encode(self.answer(from, heartbeat).as_ref()));
                }
                Event::Interval if !self.node.is_needed() => return,
                Event::Interval => {
                    timer = self.timer(interval);
                    in_flight.extend(self.evaluate().into_iter().map(|(node, asked)| self.send(node, asked)));
                }
            }
        }
    }

    /// Completes at the next interval. A node that is the only member of all its groups has nothing to do until a
    /// peer connects.
    fn timer(&self, interval: Duration) -> BoxFuture<'static, ()> {
        let mut peers = self.node.links.watch();
        let has_peers = !peers.borrow_and_update().is_empty();
        if has_peers || !self.node.replicas().values().all(|replica| replica.leads_alone()) {
            return Box::pin(R::sleep(interval));
        }
        let sleep = Box::pin(R::sleep(until_next_second::<R>()));
        Box::pin(select(sleep, Box::pin(async move { peers.changed().await })).map(drop))
    }

    /// Updates the standing of every replica, and returns what to ask of each node.
    fn evaluate(&self) -> BTreeMap<PeerId, Vec<Asked<R>>> {
        let mut asked = BTreeMap::<PeerId, Vec<_>>::new();
        let mut losses = LOSSES;
        for replica in self.node.replicas().values() {
            replica.evaluate(&mut losses);
            replica.ask_followers(|node, leadership, stamp| {
                asked.entry(node).or_default().push(Asked { leader: replica.clone(), leadership, stamp });
            });
        }
        asked
    }

    fn send(&self, node: PeerId, asked: Vec<Asked<R>>) -> BoxFuture<'static, Answered<R>> {
        let list = asked.iter().map(|asked| asked.leadership).collect();
        let (heartbeat, sent) = (NodeHeartbeat::of(list, self.known.get(&node).copied()), R::Instant::now());
        let reply = self.node.links.request(node, Class::Control, heartbeat.encode(), self.timeout);
        Box::pin(async move { Answered { node, hash: heartbeat.hash, asked, sent, reply: reply.await } })
    }

    fn answer(&mut self, from: PeerId, heartbeat: NodeHeartbeat) -> Option<NodeReply> {
        if let Some(list) = heartbeat.list {
            self.lists.insert(from, (heartbeat.hash, list));
        }
        let (_, list) = self.lists.get(&from).filter(|(hash, _)| *hash == heartbeat.hash)?;
        let (replicas, mut exceptions, mut promise) = (self.node.replicas(), Vec::new(), self.timeout);
        for (at, Leadership { group, term, replica }) in (0..).zip(list) {
            match replicas.get(&GroupId(*group)).filter(|local| local.replica == *replica) {
                // Its promise would keep a leader in office that cannot commit with it.
                Some(local) if local.standing() == Standing::Stalled => {
                    exceptions.push((at, Support::Absent))
                }
                Some(local) if local.renew_promise(from, *term) => {
                    promise = promise.min(local.options.election_max)
                }
                Some(_) => exceptions.push((at, Support::NeedsHeartbeat)),
                None => exceptions.push((at, Support::Absent)),
            }
        }
        let promise_ms = u32::try_from(promise.as_millis()).unwrap_or(u32::MAX);
        Some(NodeReply { clock: R::wall_clock(), promise_ms, exceptions })
    }

    fn record(&mut self, Answered { node, hash, asked, sent, reply }: Answered<R>) {
        self.known.remove(&node);
        let reply = match reply {
            Ok(bytes) => NodeReply::decode(&bytes),
            // The node runs an older version, or is starting.
            Err(odgm_transport::Error::Refused(_)) => {
                asked.iter().for_each(|asked| asked.leader.request_heartbeat(asked.leadership.replica));
                None
            }
            Err(_) => None,
        };
        let Some(reply) = reply else { return };
        self.known.insert(node, hash);
        let promise = Duration::from_millis(reply.promise_ms.into());
        for (Asked { leader, leadership, stamp }, support) in asked.into_iter().zip(reply.answers()) {
            let Leadership { term, replica, .. } = leadership;
            match support {
                Support::Promised => {
                    leader.clocks.hear(replica, reply.clock, sent);
                    leader.acknowledgements.record(replica, term, stamp, Some(promise));
                }
                Support::NeedsHeartbeat => leader.request_heartbeat(replica),
                Support::Absent => {}
            }
        }
    }
}
