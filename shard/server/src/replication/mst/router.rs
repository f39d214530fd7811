//! Routes messages between divergent replicas.
//!
//! The router runs on the receiving thread of the links, so it only decodes the header and queues the
//! message.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, Incoming, Links, PeerId, ReplyToken};
use tokio::sync::{mpsc, watch};

use crate::liveness::Liveness;
use crate::replication::Room;
use crate::replication::ShardStatus;
use crate::{Error, Result};

/// First byte of every message of this module on a link.
pub const MST_MESSAGE: u8 = 3;

/// Capacity of a replica's message queue.
const QUEUE: usize = 256;
/// Twice the time after which a silent link is closed.
const NOTICE_TIME: Duration = Duration::from_secs(4);
/// Size of the header: family, group, target and sender.
const HEADER_BYTES: usize = 1 + 3 * 8;

/// A message for a replica, with its header decoded.
pub(super) struct Message {
    pub(super) sender: ReplicaId,
    pub(super) body: Bytes,
    /// `None` if no reply is expected.
    pub(super) reply: Option<ReplyToken>,
}

struct Slot {
    replica: ReplicaId,
    messages: mpsc::Sender<Message>,
    lost: Arc<AtomicBool>,
}

/// The receiving end of a replica's message queue.
pub(super) struct Mailbox {
    pub(super) messages: mpsc::Receiver<Message>,
    /// Set when a message was dropped because the queue was full.
    pub(super) lost: Arc<AtomicBool>,
}

/// Demultiplexes the messages of a node's divergent replicas by group. One per node.
pub struct MstRouter {
    links: Arc<Links>,
    slots: RwLock<HashMap<GroupId, Slot>>,
    room: Room,
    /// The nodes whose replicas serve only if no other replica is reachable.
    avoided: RwLock<BTreeSet<NodeId>>,
    /// The replicas that cannot serve: one of a node, or all of them.
    withdrawn: RwLock<BTreeSet<(NodeId, Option<GroupId>)>>,
    /// The nodes that may still run a replica of a group outside its placement.
    former: RwLock<BTreeMap<GroupId, BTreeSet<NodeId>>>,
    /// The status of this node's replica of the cluster's records, if the placements come from those.
    records: RwLock<Option<watch::Receiver<ShardStatus>>>,
    pub(crate) liveness: Arc<Liveness>,
    /// The partitions that this node [holds](super::role), each with the node to hand it over to. They are held only
    /// while a supervisor receives this.
    pub(crate) held: watch::Sender<BTreeMap<GroupId, Option<NodeId>>>,
}

/// The group, target and sender of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) group: GroupId,
    pub(super) target: ReplicaId,
    pub(super) sender: ReplicaId,
}

impl Route {
    fn frame(self, body: &[u8]) -> Bytes {
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + body.len());
        frame.put_u8(MST_MESSAGE);
        frame.put_u64_le(self.group.0);
        frame.put_u64_le(self.target.0);
        frame.put_u64_le(self.sender.0);
        frame.put_slice(body);
        frame.freeze()
    }

    fn read(mut frame: Bytes) -> Option<(Self, Bytes)> {
        if frame.len() < HEADER_BYTES || frame.get_u8() != MST_MESSAGE {
            return None;
        }
        let route = Route {
            group: GroupId(frame.get_u64_le()),
            target: ReplicaId(frame.get_u64_le()),
            sender: ReplicaId(frame.get_u64_le()),
        };
        Some((route, frame))
    }
}

impl MstRouter {
    /// Creates an empty router on this node's links. The caller sets the links' handler and passes messages
    /// that begin with [`MST_MESSAGE`] to [`MstRouter::receive`].
    pub fn new(links: Arc<Links>) -> Arc<Self> {
        MstRouter::with_liveness(Liveness::new(links))
    }

    /// Like [`MstRouter::new`], for a node that shares its [`Liveness`] with other components.
    pub fn with_liveness(liveness: Arc<Liveness>) -> Arc<Self> {
        Arc::new(MstRouter {
            links: liveness.links.clone(),
            slots: RwLock::default(),
            room: Room::default(),
            avoided: RwLock::default(),
            withdrawn: RwLock::default(),
            former: RwLock::default(),
            records: RwLock::default(),
            liveness,
            held: watch::Sender::default(),
        })
    }

    /// Returns the links used for sending.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    /// Returns the disk space budget for incoming values.
    pub fn room(&self) -> &Room {
        &self.room
    }

    /// Sets the nodes whose replicas serve only if no other replica is reachable. All nodes must arrive at
    /// the same set. Returns whether the set changed; each replica must then [update its
    /// role](super::MstShard::update_role).
    pub fn avoid(&self, nodes: BTreeSet<NodeId>) -> bool {
        let mut avoided = self.avoided.write().unpoisoned();
        std::mem::replace(&mut *avoided, nodes) != *avoided
    }

    /// Like [`MstRouter::avoid`], for replicas that have failed and nodes whose disks are stalled.
    pub(crate) fn withdraw(&self, replicas: BTreeSet<(NodeId, Option<GroupId>)>) -> bool {
        let mut withdrawn = self.withdrawn.write().unpoisoned();
        std::mem::replace(&mut *withdrawn, replicas) != *withdrawn
    }

    /// Returns whether writes that waited during a pause of this process may still be unread at this uptime. The
    /// node must not reconnect meanwhile, or it would forward them to the replica that has replaced its own.
    pub fn is_draining(&self, now: Duration) -> bool {
        let has_replicas = self.has_replicas();
        let pauses = self.liveness.pauses.borrow();
        has_replicas && (pauses.is_overdue(now) || pauses.is_stale(now))
    }

    pub(crate) fn has_replicas(&self) -> bool {
        !self.slots.read().unpoisoned().is_empty()
    }

    /// Records that a partition is held, with its successor, or with `None` that it is not.
    pub(super) fn hold(&self, group: GroupId, held: Option<Option<NodeId>>) {
        self.held.send_if_modified(|groups| match held {
            Some(successor) => groups.insert(group, successor) != held,
            None => groups.remove(&group).is_some(),
        });
    }

    pub(super) fn is_withdrawn(&self, node: NodeId, group: GroupId) -> bool {
        let withdrawn = self.withdrawn.read().unpoisoned();
        withdrawn.contains(&(node, None)) || withdrawn.contains(&(node, Some(group)))
    }

    /// Sets the [nodes with former replicas](crate::cluster::former) of each group.
    pub fn set_former(&self, nodes: BTreeMap<GroupId, BTreeSet<NodeId>>) {
        *self.former.write().unpoisoned() = nodes;
    }

    /// Sets the status of this node's replica of the cluster's records. Without a leader, it can miss changes of placements.
    pub fn follow_records(&self, status: watch::Receiver<ShardStatus>) {
        *self.records.write().unpoisoned() = Some(status);
    }

    /// Returns whether a group may have a replica outside the placement that this node knows: a former or a new one.
    pub(super) fn may_have_unplaced(&self, group: GroupId) -> bool {
        let is_behind = |status: &watch::Receiver<ShardStatus>| {
            let ShardStatus { serving, voters, .. } = status.borrow().clone();
            serving.is_none()
                || 2 * voters.iter().filter(|(_, node)| self.sees(*node)).count() <= voters.len()
        };
        self.former.read().unpoisoned().get(&group).is_some_and(|nodes| !nodes.is_empty())
            || self.records.read().unpoisoned().as_ref().is_some_and(is_behind)
    }

    /// Returns how long [`MstRouter::may_have_unplaced`] can lag behind the facts.
    pub(super) fn notice_time(&self) -> Duration {
        if self.records.read().unpoisoned().is_some() { NOTICE_TIME } else { Duration::ZERO }
    }

    /// Returns whether a node with a former replica is unreachable.
    pub(super) fn misses_former(&self, group: GroupId) -> bool {
        self.former.read().unpoisoned().get(&group).into_iter().flatten().any(|node| !self.sees(*node))
    }

    pub(super) fn is_avoided(&self, node: NodeId) -> bool {
        self.avoided.read().unpoisoned().contains(&node)
    }

    /// Accepts a message whose payload begins with [`MST_MESSAGE`]. Never blocks: a message for a full queue,
    /// an unknown group or a different replica is rejected, or dropped if no reply is expected.
    pub fn receive(&self, incoming: Incoming) {
        let Incoming { payload, reply, .. } = incoming;
        let refuse = |reply: Option<ReplyToken>, reason: &str| {
            if let Some(reply) = reply {
                reply.refuse(reason.to_owned());
            }
        };
        let Some((route, body)) = Route::read(payload) else {
            return refuse(reply, "malformed message between replicas");
        };
        let slots = self.slots.read().unpoisoned();
        let Some(slot) = slots.get(&route.group).filter(|slot| slot.replica == route.target) else {
            return refuse(reply, "no such replica on this node");
        };
        let message = Message { sender: route.sender, body, reply };
        if let Err(full) = slot.messages.try_send(message) {
            slot.lost.store(true, Ordering::SeqCst);
            refuse(full.into_inner().reply, "the replica is busy");
        }
    }

    /// Opens the mailbox of a replica; returns `None` if the group already has a replica on this node.
    pub(super) fn register(&self, group: GroupId, replica: ReplicaId) -> Option<Mailbox> {
        let mut slots = self.slots.write().unpoisoned();
        if slots.contains_key(&group) {
            return None;
        }
        let (sender, messages) = mpsc::channel(QUEUE);
        let lost = Arc::new(AtomicBool::new(false));
        slots.insert(group, Slot { replica, messages: sender, lost: lost.clone() });
        Some(Mailbox { messages, lost })
    }

    /// Closes the mailbox of a group, which ends its receiver.
    pub(super) fn unregister(&self, group: GroupId) {
        self.slots.write().unpoisoned().remove(&group);
    }

    /// Returns whether a node is believed to be reachable.
    pub(crate) fn sees(&self, node: NodeId) -> bool {
        self.links.me().0 == node.0 || self.links.peers().contains_key(&PeerId(node.0))
    }

    /// Sends a message without waiting for a response.
    pub(super) fn send(&self, node: NodeId, route: Route, body: &[u8]) -> Result<()> {
        Ok(self.links.send(PeerId(node.0), Class::Log.flow(route.group.0), route.frame(body))?)
    }

    /// Sends a request and waits for the response.
    pub(super) fn request(
        &self,
        node: NodeId,
        route: Route,
        body: &[u8],
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes>> + Send + use<> {
        let asked =
            self.links.request(PeerId(node.0), Class::Log.flow(route.group.0), route.frame(body), timeout);
        async move { asked.await.map_err(Error::from) }
    }
}

impl fmt::Debug for MstRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MstRouter").field("links", &self.links).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_round_trips_and_garbage_is_rejected() {
        let route = Route { group: GroupId(7), target: ReplicaId(1), sender: ReplicaId(2) };
        let frame = route.frame(b"body");
        let (read, body) = Route::read(frame.clone()).unwrap();
        assert_eq!(
            (read.group, read.target, read.sender, &body[..]),
            (GroupId(7), ReplicaId(1), ReplicaId(2), &b"body"[..])
        );
        for end in 0..HEADER_BYTES {
            assert!(Route::read(frame.slice(..end)).is_none());
        }
        assert!(Route::read(Bytes::from_static(&[1; 64])).is_none());
    }
}
