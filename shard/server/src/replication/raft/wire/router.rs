//! The router delivers messages from the links to their target replicas, and rejects all other messages.
//!
//! It runs on the receiving thread of the links, so it only decodes the header and queues the message.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Incoming, Links, PeerId, ReplyToken};
use openraft_rt::Instant;
use tokio::sync::mpsc;

use super::encode::Reader;
use super::message::{Header, Kind};
use super::node_message::NodeHeartbeat;
use crate::replication::raft::election::turns::Elections;
use crate::replication::raft::heartbeats::node::{NodeHeartbeats, Received};
use crate::replication::raft::heartbeats::rounds::Rounds;
use crate::replication::raft::repair::restored::RestoredGroups;
use crate::replication::{DiskPolicy, Room};
use crate::runtime::Runtime;

/// Capacity of each of a replica's two queues: appends and other requests.
const QUEUE: usize = 1024;

/// A request for a replica, with its header decoded.
pub(crate) struct Request {
    pub(crate) header: Header,
    pub(crate) body: Reader,
    pub(crate) from: PeerId,
    pub(crate) reply: ReplyToken,
}

/// The receiving side of a replica's queues. Requests are boxed because a channel preallocates dozens of
/// slots.
pub(crate) struct Mailbox {
    pub(crate) appends: mpsc::Receiver<Box<Request>>,
    pub(crate) others: mpsc::Receiver<Box<Request>>,
}

struct Slot {
    replica: u64,
    appends: mpsc::Sender<Box<Request>>,
    others: mpsc::Sender<Box<Request>>,
}

/// Demultiplexes the Raft messages of a node by group. One per node.
pub struct RaftRouter<R: Runtime> {
    links: Arc<Links>,
    slots: RwLock<HashMap<GroupId, Slot>>,
    /// Whether the disk of this node is full.
    disk_full: AtomicBool,
    refuses_commands: AtomicBool,
    room: Arc<Room>,
    heartbeats: Arc<NodeHeartbeats<R>>,
    elections: Arc<Elections<R>>,
    restored: Arc<RestoredGroups>,
    started: R::Instant,
}

impl<R: Runtime> RaftRouter<R> {
    /// Creates a router without groups on the links of this node. The caller sets the links' handler and
    /// passes messages that start with [`RAFT_MESSAGE`](crate::replication::raft::RAFT_MESSAGE) to [`RaftRouter::receive`].
    pub fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(RaftRouter {
            heartbeats: NodeHeartbeats::new(links.clone()),
            links,
            slots: RwLock::default(),
            disk_full: AtomicBool::new(false),
            refuses_commands: AtomicBool::new(false),
            room: Arc::default(),
            elections: Arc::default(),
            restored: Arc::default(),
            started: R::Instant::now(),
        })
    }

    /// Returns rounds that start at the same time for all groups of this node.
    pub(crate) fn rounds(&self, length: Duration) -> Rounds<R> {
        Rounds { origin: self.started, length }
    }

    /// Returns the links used for sending.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    /// Returns the disk space budget for incoming entries and snapshots.
    pub fn room(&self) -> &Arc<Room> {
        &self.room
    }

    pub(crate) fn heartbeats(&self) -> &Arc<NodeHeartbeats<R>> {
        &self.heartbeats
    }

    pub(crate) fn elections(&self) -> &Arc<Elections<R>> {
        &self.elections
    }

    /// Returns the groups whose replicas start as restored.
    pub(crate) fn restored(&self) -> &Arc<RestoredGroups> {
        &self.restored
    }

    /// Sets the nodes whose disks are stalled. The replicas act on it at the next node heartbeat.
    pub(crate) fn set_stalled(&self, nodes: BTreeSet<NodeId>) {
        *self.elections.stalled.write().unpoisoned() = nodes;
    }

    /// Applies the disk policy for commands, entries and snapshots.
    pub fn apply_disk_policy(&self, policy: &DiskPolicy) {
        self.set_disk_full(!policy.accepts_entries);
        self.refuse_commands(!policy.accepts_commands);
        self.room.allow(policy.allowance.clone());
    }

    /// Sets whether the disk of this node is full. While it is, the node's replicas reject entries and their
    /// groups continue with the other replicas. They catch up once there is free space.
    pub fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    /// Sets whether commands, including deletes, are rejected because the disk cannot hold a single row. They
    /// could not be applied, and linearizable reads would wait behind them.
    pub fn refuse_commands(&self, refuse: bool) {
        self.refuses_commands.store(refuse, Ordering::Relaxed);
    }

    pub(crate) fn refuses_commands(&self) -> bool {
        self.refuses_commands.load(Ordering::Relaxed)
    }

    /// Handles a message whose payload starts with [`RAFT_MESSAGE`](crate::replication::raft::RAFT_MESSAGE). Never blocks: the
    /// message is rejected if its queue is full, its group is unknown, or it targets a different replica.
    pub fn receive(&self, incoming: Incoming) {
        // One-way messages concern only earlier versions.
        let Some(reply) = incoming.reply else { return };
        let (header, body) = match Header::decode(incoming.payload) {
            Ok(decoded) => decoded,
            Err(malformed) => return reply.refuse(malformed.to_string()),
        };
        if header.kind == Kind::NodeHeartbeat {
            return match NodeHeartbeat::decode(&body) {
                Ok(heartbeat) => self.heartbeats.receive(Received { from: incoming.from, heartbeat, reply }),
                Err(malformed) => reply.refuse(malformed.to_string()),
            };
        }
        let slots = self.slots.read().unpoisoned();
        let Some(slot) = slots.get(&header.group) else {
            return reply.refuse(format!("no replica of group {} on this node", header.group));
        };
        if slot.replica != header.target {
            let present = slot.replica;
            return reply
                .refuse(format!("this node has replica {present} of the group, not {}", header.target));
        }
        let queue = if header.kind == Kind::Append { &slot.appends } else { &slot.others };
        let request = Box::new(Request { header, body, from: incoming.from, reply });
        if let Err(refused) = queue.try_send(request) {
            refused.into_inner().reply.refuse("the replica is busy".to_owned());
        }
    }

    /// Opens the mailbox of a replica. Returns `None` if the group already has a replica on this node.
    pub(crate) fn register(&self, group: GroupId, replica: u64) -> Option<Mailbox> {
        let mut slots = self.slots.write().unpoisoned();
        if slots.contains_key(&group) {
            return None;
        }
        let (append_sender, appends) = mpsc::channel(QUEUE);
        let (other_sender, others) = mpsc::channel(QUEUE);
        slots.insert(group, Slot { replica, appends: append_sender, others: other_sender });
        Some(Mailbox { appends, others })
    }

    /// Closes the mailbox of a group, which closes its receivers.
    pub(crate) fn unregister(&self, group: GroupId) {
        self.heartbeats.unregister(group);
        self.slots.write().unpoisoned().remove(&group);
    }
}

impl<R: Runtime> fmt::Debug for RaftRouter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftRouter").field("links", &self.links).finish_non_exhaustive()
    }
}
