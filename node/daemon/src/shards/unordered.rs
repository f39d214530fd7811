//! Passes the captured keys of unknown order from a replica that has ended to one that has their values.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use odgm_shard_protocol::object::{GroupId, ObjectKey};
use odgm_shard_server::cluster::{ClusterMap, ShardRecord};
use odgm_transport::link::PeerId;

use crate::member::Member;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::shards::host::ShardHost;

/// Maximum number of keys in a request, which then has at most about 130 KB.
const BATCH_KEYS: usize = 256;

/// Returns `false` if a retry is needed.
pub(super) async fn pass_on(host: &ShardHost, map: &ClusterMap) -> bool {
    let mut complete = true;
    for (name, keys) in host.captures.orphaned_keys() {
        let Some(record) = map.collections.get(&name).map(|collection| &collection.record) else {
            host.captures.forget_orphaned(&name, &keys);
            continue;
        };
        let mut partitions = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            let partition = record.partition_by.partition(&key.object, record.shards.len() as u32);
            partitions.entry(partition.0 as usize).or_default().push(key);
        }
        for (partition, keys) in partitions {
            for batch in keys.chunks(BATCH_KEYS) {
                if !offer(&host.member, &record.shards[partition], batch).await {
                    complete = false;
                    break;
                }
                host.captures.forget_orphaned(&name, batch);
            }
        }
    }
    complete
}

/// Returns whether the keys were adopted, by a replica on this node or else by all reachable ones. Only one of those may
/// have the values yet, and the others take their arrival for a new write.
async fn offer(member: &Member, shard: &ShardRecord, keys: &[ObjectKey]) -> bool {
    if shard.replicas.iter().any(|replica| replica.node == member.node) {
        return adopt(member, shard.group, keys.to_vec()) == NodeReply::Done;
    }
    let (request, peers) =
        (NodeRequest::AdoptUnordered { group: shard.group, keys: keys.to_vec() }, member.links.peers());
    let reachable =
        shard.replicas.iter().map(|replica| PeerId(replica.node.0)).filter(|peer| peers.contains_key(peer));
    let replies = join_all(reachable.map(|peer| member.links.ask(peer, &request))).await;
    !replies.is_empty() && replies.iter().all(Result::is_ok)
}

/// Has this node's replica of a group report the keys.
pub(crate) fn adopt(member: &Member, group: GroupId, keys: Vec<ObjectKey>) -> NodeReply {
    let Some(running) = member.shards.get(group) else {
        return NodeReply::Refused("this node runs no replica of the group".into());
    };
    running.inbox.adopt_unordered(keys);
    NodeReply::Done
}
