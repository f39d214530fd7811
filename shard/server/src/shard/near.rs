//! The `@near` queryables of a node's replicas.
//!
//! zenoh compares each query with every queryable of the session. A node that has a replica of every partition of a
//! collection therefore declares one queryable for all of them. Otherwise each replica has its own, so that zenoh
//! routes a query to a node that can answer it.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::{Keys, Plane, ShardAddress};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, QueryHandler};
use odgm_transport::{KeyExpr, Session};

/// The address of the session, the key of the whole collection, and the number of partitions.
type CollectionId = (usize, String, u32);
/// The partition, and a serial number, because a replica may start before its predecessor has stopped.
type ReplicaKey = (Partition, u64);

#[derive(Default)]
pub(super) struct NearQueryables(Mutex<HashMap<CollectionId, Collection>>);

struct Collection {
    session: Arc<dyn Session>,
    keys: Keys,
    key: KeyExpr<'static>,
    partitions: u32,
    replicas: BTreeMap<ReplicaKey, Replica>,
    joined: u64,
    shared: Option<Box<dyn Declaration>>,
}

struct Replica {
    shard: ShardAddress,
    key: KeyExpr<'static>,
    handler: QueryHandler,
    own: Option<Box<dyn Declaration>>,
}

/// While this exists, the replica receives its queries.
#[derive(Debug)]
struct Registration {
    queryables: Arc<NearQueryables>,
    collection: CollectionId,
    replica: ReplicaKey,
}

impl NearQueryables {
    /// Passes the `@near` queries of a shard to `handler`. This call and dropping its result may block on the
    /// network.
    pub(super) fn serve(
        self: &Arc<Self>,
        session: &Arc<dyn Session>,
        keys: &Keys,
        shard: &ShardAddress,
        handler: QueryHandler,
    ) -> odgm_transport::Result<Box<dyn Declaration>> {
        let key = keys.partitions(Plane::Near, &shard.collection);
        let id = (Arc::as_ptr(session).addr(), key.to_string(), shard.partitions);
        let mut collections = self.0.lock().unpoisoned();
        let collection = collections.entry(id.clone()).or_insert_with(|| Collection {
            session: session.clone(),
            keys: keys.clone(),
            key,
            partitions: shard.partitions,
            replicas: BTreeMap::new(),
            joined: 0,
            shared: None,
        });
        collection.joined += 1;
        let replica = (shard.partition, collection.joined);
        let key = keys.shard(Plane::Near, &shard.collection, shard.partition);
        collection.replicas.insert(replica, Replica { shard: shard.clone(), key, handler, own: None });
        let declared = collection.declare();
        drop(collections);
        let registration = Registration { queryables: self.clone(), collection: id, replica };
        declared.map(|()| Box::new(registration) as _)
    }
}

impl Collection {
    /// Brings the queryables in line with the replicas. The new ones are declared first, so that no query is missed.
    fn declare(&mut self) -> odgm_transport::Result<()> {
        if self.replicas.keys().map(|(partition, _)| partition.0).eq(0..self.partitions) {
            self.shared = Some(self.session.serve(&self.key, true, self.dispatcher())?);
            self.replicas.values_mut().for_each(|replica| replica.own = None);
            return Ok(());
        }
        let _shared = self.shared.take();
        for replica in self.replicas.values_mut().filter(|replica| replica.own.is_none()) {
            replica.own = Some(self.session.serve(&replica.key, true, replica.handler.clone())?);
        }
        Ok(())
    }

    /// Returns a handler that passes a query to the replica whose own queryable would have answered it. A query for
    /// several partitions is invalid, so one replica is enough to refuse it: the owner of the object, if it names one.
    fn dispatcher(&self) -> QueryHandler {
        let replicas: Vec<_> =
            self.replicas.values().map(|it| (it.key.clone(), it.shard.clone(), it.handler.clone())).collect();
        // The key ends with the partition and `**`.
        let (keys, partition_chunk) = (self.keys.clone(), self.key.split('/').count() - 2);
        Arc::new(move |query| {
            let mut head = query.key.split('/').take_while(|chunk| !chunk.contains('*'));
            let matches = |own: &KeyExpr<'_>| odgm_transport::intersects(own, &query.key);
            let replica = match head.nth(partition_chunk).map(str::parse::<usize>) {
                Some(named) => named.ok().and_then(|at| replicas.get(at)).filter(|(own, ..)| matches(own)),
                None => replicas.iter().find(|(own, shard, _)| {
                    matches(own) && !matches!(keys.data_query(Plane::Near, &query.key, shard), Ok(None))
                }),
            };
            if let Some((.., handler)) = replica {
                handler(query);
            }
        })
    }
}

impl Declaration for Registration {}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut collections = self.queryables.0.lock().unpoisoned();
        let Some(collection) = collections.get_mut(&self.collection) else { return };
        collection.replicas.remove(&self.replica);
        if collection.replicas.is_empty() {
            collections.remove(&self.collection);
        } else if let Err(error) = collection.declare() {
            tracing::warn!(key = %collection.key, %error, "failed to declare shard keys");
        }
    }
}

impl fmt::Debug for NearQueryables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NearQueryables").finish_non_exhaustive()
    }
}
