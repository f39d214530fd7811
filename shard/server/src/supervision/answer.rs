//! Answers the requests of other supervisors.

use std::sync::{Arc, OnceLock};

use futures_util::TryFutureExt;
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Incoming, PeerId};
use odgm_transport::timer::BoxFuture;

use super::condition::{Condition, Source};
use super::messages::{LogEnd, Message, Reply, Request};
use super::reach::{SETTLED, unrouted_clients};
use super::round_trips::{probe_cluster, probe_routers};
use super::supervisor::Supervisor;
use super::transfer::STOPPING;
use crate::cluster::ReplicaRecord;
use crate::liveness::encode;
use crate::replication::Role;
use crate::runtime::Runtime;

impl<R: Runtime> Supervisor<R> {
    /// Handles the request in a message.
    pub fn answer(self: Arc<Self>, Request(message): Request, incoming: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let reply = self.reply(message, incoming.from).await;
            let refused =
                || Reply::Refused("this node has no replica that is ready for the request".to_owned());
            if let Some(token) = incoming.reply {
                token.send(encode(&reply.unwrap_or_else(refused)));
            }
        })
    }

    async fn reply(&self, message: Message, from: PeerId) -> Option<Reply> {
        match message {
            Message::Ping => {}
            Message::Probe { shard } => {
                if let Some(session) = self.host.client_session() {
                    probe_routers::<R>(session, &shard).await;
                }
            }
            Message::Peers => {
                let peers = unrouted_clients::<R>(self.host.client_session()?).await;
                let ids = peers.into_iter().map(|peer| peer.id).collect();
                return Some(Reply::Peers { ids, expects_more: R::uptime() < self.started + SETTLED });
            }
            Message::Successor { group, nodes } => {
                self.host.mst(group).filter(|_| !self.condition(group).needs_source())?;
                if let Some(reason) = self.refusal_to_succeed(group, &nodes) {
                    return Some(Reply::Refused(reason.to_owned()));
                }
            }
            Message::StandBy { group, term } => {
                let object = self.host.object(group).filter(|_| !self.condition(group).needs_source())?;
                if !object.stand_by(term).await {
                    return object.is_retired().then(|| Reply::Refused(STOPPING.to_owned()));
                }
                // Afterwards, every node, peer and router knows that this replica has declared its keys.
                probe_cluster(&object, self.links()).await;
            }
            Message::Succeed { group, term, served } => {
                self.host.object(group)?.succeed(term, &served).then_some(())?;
                self.host.mst(group).is_none_or(|mst| mst.take_over(NodeId(from.0))).then_some(())?;
            }
            Message::Log { group } => return Some(Reply::Log(LogEnd::of(&*self.host.raft(group)?))),
            Message::Source { group } => return self.source(group).map(Reply::Source),
            Message::Export { group, id } | Message::Verify { group, id } => {
                return self.source(group).and_then(|_| self.export(&message, group, from, id));
            }
        }
        Some(Reply::Done)
    }

    fn source(&self, group: GroupId) -> Option<Source> {
        let status = self.status(group).filter(|status| status.role != Role::Stopped)?;
        let replica = self
            .host
            .raft(group)
            .map(|raft| raft.replica())
            .or_else(|| Some(self.host.mst(group)?.replica()))?;
        let streamed_bytes = self
            .host
            .raft(group)
            .filter(|_| group != GroupId::SYSTEM)
            .map_or(0, |raft| raft.streamed_bytes());
        (self.condition(group) == Condition::Sound && self.disk_hangs().is_none()).then(|| Source {
            record: ReplicaRecord { replica, node: NodeId(self.links().me().0) },
            serves: status.role == Role::Serving,
            applied: status.applied.map(|at| at.index),
            voters: status.voters,
            streamed_bytes,
            lacks_space: streamed_bytes > self.raft_router.room().snapshot_bytes(),
        })
    }

    fn export(&self, request: &Message, group: GroupId, to: PeerId, id: u64) -> Option<Reply> {
        let mut exports = self.exports.lock().unpoisoned();
        if let Some((_, reply)) = exports.get(&(group, to)).filter(|(known, _)| *known == id) {
            return Some(reply.get().cloned().unwrap_or(Reply::Exporting));
        }
        let exporting: BoxFuture<'static, _> = match self.host.mst(group) {
            Some(mst) => {
                Box::pin(mst.verify().map_ok(move |()| Reply::Verified { items: mst.digest().items }))
            }
            None if matches!(request, Message::Verify { .. }) => {
                Box::pin(self.host.raft(group)?.verify_snapshot().map_ok(|()| Reply::Done))
            }
            None => Box::pin(self.host.raft(group)?.export().map_ok(|info| Reply::Exported {
                id: info.meta.id,
                stored_bytes: info.stored_bytes,
                position: info.meta.position,
            })),
        };
        let reply = Arc::new(OnceLock::new());
        exports.insert((group, to), (id, reply.clone()));
        drop(R::spawn(async move {
            let _ = reply.set(exporting.await.unwrap_or_else(|error| Reply::Refused(error.to_string())));
        }));
        Some(Reply::Exporting)
    }
}
