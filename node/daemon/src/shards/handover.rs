//! A planned leadership transfer that clients do not notice: the successor declares the partition's keys first, and
//! serves the requests that arrive in between. See `shard/server/src/shard/handover.rs`.

use std::time::Duration;

use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::Departure;
use odgm_transport::link::PeerId;
use tokio::time::Instant;

use crate::member::Member;
use crate::peers::messages::{NodeReply, NodeRequest};

/// Timeout of a request to the successor.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Time for the successor's declarations to reach other nodes and routers, in addition to one round trip.
const PROPAGATION: Duration = Duration::from_millis(50);

/// Like [`RaftShard::transfer_leader_to_any`]. Without a candidate that can stand by, for example on older nodes,
/// requests during the transfer fail as they do during an election.
pub(crate) async fn transfer(
    member: &Member,
    raft: &RaftShard<CoreRuntime>,
    candidates: &[ReplicaId],
) -> odgm_shard_server::Result<ReplicaId> {
    let Some((successor, departure)) = prepare(member, raft, candidates).await else {
        return raft.transfer_leader_to_any(candidates).await;
    };
    let leader = raft.transfer_leader_to_any(&[successor]).await?;
    departure.finish().await;
    Ok(leader)
}

/// Returns a candidate that holds all requests that this replica has not served.
async fn prepare(
    member: &Member,
    raft: &RaftShard<CoreRuntime>,
    candidates: &[ReplicaId],
) -> Option<(ReplicaId, Departure<CoreRuntime>)> {
    let (group, status, progress) = (raft.group(), raft.status().borrow().clone(), raft.progress());
    let (term, peers) = (status.term, member.links.peers());
    let (successor, node) =
        candidates.iter().filter(|_| status.role == Role::Serving).find_map(|candidate| {
            let (_, node) = status.voters.iter().find(|(voter, _)| voter == candidate)?;
            let has_caught_up =
                progress.iter().any(|other| other.replica == *candidate && other.has_caught_up());
            (has_caught_up && peers.contains_key(&PeerId(node.0))).then_some((*candidate, PeerId(node.0)))
        })?;
    let agrees = async |request: NodeRequest| {
        let reply = tokio::time::timeout(TIMEOUT, member.links.ask(node, &request)).await;
        matches!(reply, Ok(Ok(NodeReply::Done))).then_some(())
    };
    let (departure, began) = (member.shards.get(group)?.object.depart()?, Instant::now());
    agrees(NodeRequest::StandBy { group, term }).await?;
    tokio::time::sleep(PROPAGATION + began.elapsed()).await;
    let served = departure.close().await;
    agrees(NodeRequest::Succeed { group, term, served }).await?;
    Some((successor, departure))
}
