//! Answers requests to partitions that a repartition has removed, so that clients with the earlier number of
//! partitions get `WRONG_PARTITION` instead of no reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, Partition, Partitioner};
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::{Keys, Plane, ShardAddress};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::repartition::Phase;
use odgm_transport::session::{Declaration, QueryHandler};

use crate::clients::endpoint::refuse;
use crate::repartition::state::Repartitions;

/// How long removed partitions are answered. Each declaration slows down the routing of all requests.
const LIFETIME: Duration = Duration::from_secs(600);

/// The removed partitions of each collection.
#[derive(Default)]
pub(super) struct FormerPartitions(BTreeMap<CollectionName, Layout>);

struct Layout {
    partitions: u32,
    /// The greatest number of partitions that clients may still assume, and until when.
    former: (u32, Duration),
    declared: Vec<Box<dyn Declaration>>,
}

impl FormerPartitions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// May block on the network.
    pub(super) fn update(&mut self, repartitions: &Repartitions, map: &ClusterMap) {
        self.0.retain(|name, _| map.collections.get(name).is_some_and(|it| it.record.repartition.is_some()));
        for (name, collection) in map.collections.iter().filter(|(_, it)| it.record.repartition.is_some()) {
            let (partitions, now) = (collection.record.spec.partitions, repartitions.member.now());
            let first = || Layout { partitions, former: (partitions, now), declared: Vec::new() };
            let layout = self.0.entry(name.clone()).or_insert_with(first);
            if layout.former.1 < now {
                (layout.former.0, layout.declared) = (layout.partitions, Vec::new());
            }
            if layout.partitions != partitions {
                let former = (layout.former.0.max(layout.partitions), now + LIFETIME);
                *layout = Layout { partitions, former, declared: Vec::new() };
            }
            let old_ones_serve =
                collection.record.repartitioning().is_some_and(|it| it.phase == Phase::Switched);
            if layout.declared.is_empty() && !old_ones_serve {
                let former = (partitions..layout.former.0).map(Partition);
                let address = |partition| ShardAddress { collection: name.clone(), partition, partitions };
                layout.declared = former
                    .flat_map(|partition| {
                        declare(repartitions, &address(partition), collection.record.partition_by)
                    })
                    .collect();
            }
        }
    }
}

fn declare(
    repartitions: &Repartitions,
    former: &ShardAddress,
    partitioner: Partitioner,
) -> Vec<Box<dyn Declaration>> {
    let Ok(keys) = Keys::new(&repartitions.member.config.cluster.root) else { return Vec::new() };
    let serve = |plane| {
        let key = keys.shard(plane, &former.collection, former.partition);
        let (keys, former) = (keys.clone(), former.clone());
        let handler: QueryHandler = Arc::new(move |query| {
            if keys.names_partition(plane, query.key.as_str(), &former) {
                let mut refusal = former_partition(former.partitions);
                if let Some((.., key)) = keys.parse(plane, query.key.as_str()) {
                    refusal =
                        refusal.with("partition", partitioner.partition(&key.object, former.partitions).0);
                }
                refuse(query, refusal);
            }
        });
        // Without the declaration, clients get no reply and read `@meta`.
        repartitions.client.serve(&key, false, handler).ok()
    };
    [Plane::Data, Plane::Command, Plane::Event, Plane::Near].into_iter().filter_map(serve).collect()
}
