//! Warns of received values that are older than a removed tombstone, which may have covered them.

use odgm_shard_protocol::object::GroupId;

/// The numbers of such values that a replica lacked.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OldValues {
    pub(super) taken: usize,
    pub(super) refused: usize,
}

impl OldValues {
    /// `are_expected` is set if the senders of the taken values had all deletions.
    pub(super) fn report(self, group: GroupId, are_expected: bool) {
        if self.refused > 0 {
            tracing::warn!(%group, values = self.refused, "discarded values of a former replica that are older than the deletions that this replica remembers");
        }
        if self.taken > 0 && !are_expected {
            tracing::warn!(%group, values = self.taken, "received values that are older than tombstones.retain; deleted keys may have returned");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use odgm_shard_protocol::object::{ObjectId, ObjectKey, ReplicaId, Value};
    use odgm_storage::data::Durability::Later;
    use odgm_storage::data::memory::MemoryData;

    use super::*;
    use crate::replication::mst::{Entry, MstTable};
    use crate::state::{Command, Condition, Operation};

    fn write(table: &mut MstTable, object: &str, is_put: bool, now: u64) -> Vec<Entry> {
        let key = ObjectKey { object: ObjectId::parse(object).unwrap(), entry: None };
        let value = Value { payload: "x".into(), encoding: "text/plain".into(), attachment: None };
        let operation = match is_put {
            true => Operation::Put { key, value, ttl_ms: None, condition: Condition::None },
            false => Operation::Delete { key, if_revision: None },
        };
        table.write(vec![Command { rid: None, operation }], now, 0, Later).unwrap().entries
    }

    #[test]
    fn only_the_values_that_a_replica_neither_has_nor_has_deleted_are_counted() {
        let [mut former, mut heir] =
            [1, 2].map(|id| MstTable::open(Arc::new(MemoryData::new(1 << 20)), ReplicaId(id)).unwrap());
        let entries =
            ["kept", "deleted", "forgotten", "unsent"].map(|id| write(&mut former, id, true, 100)).concat();
        heir.take(entries[..3].to_vec(), 200, Later).unwrap();
        write(&mut heir, "forgotten", false, 300);
        write(&mut heir, "deleted", false, 500);
        assert_eq!(heir.collect_tombstones_until(400).unwrap(), 1);
        assert_eq!(heir.old_values(), OldValues::default());

        heir.inherit(entries.clone(), 600, Later).unwrap();
        assert_eq!(heir.old_values(), OldValues { taken: 0, refused: 2 });
        heir.take(entries, 700, Later).unwrap();
        assert_eq!(heir.old_values(), OldValues { taken: 2, refused: 0 });
    }
}
