//! The partitions that a node serves, so that one of them can pass on the other requests of a batch.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, RwLock};

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::{Plane, ShardAddress};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, Query};

/// Accepts requests of a batch, or returns them if its partition is being handed over.
pub(super) type Receiver = Arc<dyn Fn(Plane, Vec<Query>) -> Result<(), Vec<Query>> + Send + Sync>;

/// The collection, its number of partitions, and the partition.
type Address = (CollectionName, u32, Partition);

#[derive(Default)]
pub(super) struct ServingPartitions(RwLock<HashMap<Address, Receiver>>);

/// While this exists, the partition receives requests.
struct Registration {
    partitions: Arc<ServingPartitions>,
    address: Address,
    receiver: Receiver,
}

impl ServingPartitions {
    pub(super) fn add(self: &Arc<Self>, shard: &ShardAddress, receiver: Receiver) -> Box<dyn Declaration> {
        let address = (shard.collection.clone(), shard.partitions, shard.partition);
        self.0.write().unpoisoned().insert(address.clone(), receiver.clone());
        Box::new(Registration { partitions: self.clone(), address, receiver })
    }

    /// Passes requests to another partition of the same collection, or returns them if it is not served here.
    pub(super) fn pass(
        &self,
        from: &ShardAddress,
        to: Partition,
        plane: Plane,
        requests: Vec<Query>,
    ) -> Result<(), Vec<Query>> {
        let receiver =
            self.0.read().unpoisoned().get(&(from.collection.clone(), from.partitions, to)).cloned();
        match receiver {
            Some(receiver) => receiver(plane, requests),
            None => Err(requests),
        }
    }
}

impl Declaration for Registration {}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut partitions = self.partitions.0.write().unpoisoned();
        // A replica may start before its predecessor has stopped.
        if partitions.get(&self.address).is_some_and(|current| Arc::ptr_eq(current, &self.receiver)) {
            partitions.remove(&self.address);
        }
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registration").field(&self.address).finish()
    }
}

impl fmt::Debug for ServingPartitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServingPartitions").finish_non_exhaustive()
    }
}
