//! The requests that the node which serves the system shard answers: they read or change the cluster's records.

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::transaction::{self, renew_incarnation};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, apply, former, moves};
use odgm_shard_server::replication::ShardState;
use odgm_transport::link::{PeerId, RpcError};
use uuid::Uuid;

use crate::member::Member;
use crate::member::system::{ChangeError, SystemShard};
use crate::peers::messages::{NodeReply, NodeRequest};

/// Sends a request to the node that serves the system shard, which may be this one.
///
/// # Errors
/// Fails if no node serves the system shard, there was no reply, or the request was rejected.
pub(crate) async fn ask_system_shard(member: &Member, request: NodeRequest) -> Result<(), RpcError> {
    let reply = match member.system().and_then(|system| system.raft.status().borrow().serving) {
        None => return Err(RpcError::Rejected("no node serves the system shard".into())),
        Some(node) if node == member.node => answer(member, node, request).await.accepted()?,
        Some(node) => member.links.ask(PeerId(node.0), &request).await?,
    };
    if reply == NodeReply::Done { Ok(()) } else { Err(RpcError::Malformed) }
}

pub(crate) async fn answer(member: &Member, from: NodeId, request: NodeRequest) -> NodeReply {
    let Some(system) = member.system().filter(|system| system.serves()) else {
        return NodeReply::Refused("this node does not serve the system shard".into());
    };
    execute(member, &system, from, request)
        .await
        .unwrap_or_else(|error| NodeReply::Refused(error.to_string()))
}

async fn execute(
    member: &Member,
    system: &SystemShard,
    from: NodeId,
    request: NodeRequest,
) -> Result<NodeReply, ChangeError> {
    match request {
        NodeRequest::Records => {
            system.raft.read_barrier().await?;
            return Ok(NodeReply::Records(Box::new(ClusterMap::read(&system.raft.view())?)));
        }
        NodeRequest::CreateCollections { collections } => {
            create_missing(member, system, from, &collections).await?
        }
        NodeRequest::KeepReplica { group, replica } => {
            let kept = ReplicaRecord { replica, node: from };
            system.change_if(|map| Ok((moves::keep_replica(map, group, kept), ()))).await?;
        }
        NodeRequest::PreferReplica { group, replica } => {
            system.change_if(|map| Ok((transaction::prefer_replica(map, group, replica), ()))).await?;
        }
        NodeRequest::Released { collections, revision } => {
            system.change_if(|map| Ok((former::confirm(map, from, &collections, revision), ()))).await?;
        }
        NodeRequest::RenewIncarnation { group, incarnation } => {
            let next = *Uuid::new_v4().as_bytes();
            system.change_if(|map| Ok((renew_incarnation(map, group, &incarnation, next), ()))).await?;
        }
        _ => return Ok(NodeReply::Refused("not a request for the system shard".into())),
    }
    Ok(NodeReply::Done)
}

/// Creates the collections that do not exist and were not deleted.
async fn create_missing(
    member: &Member,
    system: &SystemShard,
    from: NodeId,
    descriptions: &[CollectionDefinition],
) -> Result<(), ChangeError> {
    for description in descriptions {
        let spec = &description.spec;
        let incarnation = *Uuid::new_v4().as_bytes();
        let per_node = member.config.limits.replicas_per_node as usize;
        let created = system.change_if(|map| {
            if map.lacking(std::slice::from_ref(spec)).next().is_none() {
                return Ok((None, false));
            }
            Ok((
                Some(apply::create(map, description, apply::Source::Node(from), incarnation, per_node)?),
                true,
            ))
        });
        if created.await? {
            tracing::info!(collection = spec.name, "created");
        }
    }
    Ok(())
}
