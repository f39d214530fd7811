//! Collects writes for one transaction, which may change each key only once.

use std::collections::BTreeMap;

use odgm_shard_protocol::model::file::FILE_ENCODING;
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::{ObjectKey, Partition, Partitioner};
use odgm_shard_protocol::protocol::bulk::Write;

/// Writes whose effect equals that of all added writes in order.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The last write of each key, with its sequence number.
    writes: BTreeMap<ObjectKey, (usize, Write)>,
    /// The number of added writes, including those that later ones replaced.
    added: usize,
    /// Their total size.
    bytes: usize,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.added
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a series might drop one of the writes.
    pub(super) fn has_samples(&self) -> bool {
        self.writes.values().any(|(_, write)| write.value.is_some() && time_of(&write.key).is_some())
    }

    /// Returns the puts with a deadline of their own. That of a sample follows from its time.
    pub(super) fn with_deadlines(&self) -> Batch {
        let has_deadline =
            |write: &Write| write.expiry_ms > 0 && write.value.is_some() && time_of(&write.key).is_none();
        let writes = self.writes.iter().filter(|(_, (_, write))| has_deadline(write));
        let writes: BTreeMap<_, _> = writes.map(|(key, write)| (key.clone(), write.clone())).collect();
        Batch { added: writes.len(), bytes: writes.values().map(|(_, write)| write.size()).sum(), writes }
    }

    /// Returns whether a write can be added. It cannot follow the delete of its object.
    pub(super) fn accepts(&self, write: &Write) -> bool {
        let own = ObjectKey { object: write.key.object.clone(), entry: None };
        deletes_object(write) || !self.writes.get(&own).is_some_and(|(_, earlier)| deletes_object(earlier))
    }

    pub(super) fn add(&mut self, write: Write) {
        if deletes_object(&write) {
            let of_object =
                self.writes.range(&write.key..).take_while(|(key, _)| key.object == write.key.object);
            for key in Vec::from_iter(of_object.map(|(key, _)| key.clone())) {
                self.writes.remove(&key);
            }
        }
        self.added += 1;
        self.bytes += write.size();
        // The first put of an object decides its place in a work queue. The manifest of a file must follow its chunks.
        let keeps_place =
            write.key.entry.is_none() && write.value.as_ref().is_some_and(|it| it.encoding != FILE_ENCODING);
        let number =
            self.writes.get(&write.key).filter(|_| keeps_place).map_or(self.added, |(first, _)| *first);
        self.writes.insert(write.key.clone(), (number, write));
    }

    /// Returns the writes of each partition of a layout.
    pub(super) fn split(&self, partitioner: Partitioner, partitions: u32) -> BTreeMap<Partition, Batch> {
        let mut parts: BTreeMap<Partition, Batch> = BTreeMap::new();
        for (key, (number, write)) in &self.writes {
            let part = parts.entry(partitioner.partition(&key.object, partitions)).or_default();
            part.writes.insert(key.clone(), (*number, write.clone()));
            (part.added, part.bytes) = (part.added + 1, part.bytes + write.size());
        }
        parts
    }

    /// Returns the writes in order, with deadlines converted to times to live. An expired key is deleted
    /// instead, and so is the whole object if its own value has expired.
    pub(super) fn writes_at(&self, now_unix_ms: u64) -> Vec<Write> {
        let (mut writes, mut expired_object) = (Vec::with_capacity(self.writes.len()), None);
        for (key, (number, write)) in &self.writes {
            let ttl_ms = write.expiry_ms.saturating_sub(now_unix_ms);
            let value = write.value.clone().filter(|_| write.expiry_ms == 0 || ttl_ms > 0);
            if expired_object != Some(&key.object) {
                expired_object = (key.entry.is_none() && value.is_none()).then_some(&key.object);
                writes.push((*number, Write { key: key.clone(), value, expiry_ms: ttl_ms }));
            }
        }
        writes.sort_unstable_by_key(|(number, _)| *number);
        writes.into_iter().map(|(_, write)| write).collect()
    }
}

fn deletes_object(write: &Write) -> bool {
    write.key.entry.is_none() && write.value.is_none()
}
