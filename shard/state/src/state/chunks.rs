//! Finds the chunks of a [file](odgm_shard_protocol::model::file) that its manifest does not name.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::model::file::{
    CHUNK_ENCODING, FILE_ENCODING, Manifest, Sha256, chunk_hash, chunk_key, chunk_pattern,
};
use odgm_shard_protocol::model::{Check, CheckKind, Operation, Selection, Step};
use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::counters::read_counters;
use super::view::ObjectView;
use crate::Result;

fn chunks_of(object: &ObjectId) -> Selection {
    Selection::new([chunk_pattern(object).split('/').collect()]).without_payloads()
}

impl ObjectView {
    pub fn has_chunks(&self, object: &ObjectId) -> Result<bool> {
        let selection = chunks_of(object);
        Ok(self.head(object)?.is_some_and(|head| head.entries > 0)
            && self.list(&selection, None).next().transpose()?.is_some())
    }

    /// Returns whether a mirror has taken over the partition, and no other client has written the object since.
    pub fn belongs_to_mirror(&self, object: &ObjectId) -> Result<bool> {
        let mirrored = read_counters(self.healthy()?)?.mirrored();
        Ok(mirrored.zip(self.head(object)?).is_some_and(|(mirrored, head)| !mirrored.protects(&head)))
    }

    /// Returns the unnamed chunks with their commit times.
    pub fn unnamed_chunks(&self, object: &ObjectId) -> Result<BTreeMap<Sha256, u64>> {
        let mut unnamed = BTreeMap::new();
        let entries = self.head(object)?.map_or(0, |head| head.entries);
        let Some((named, _)) = self.named_chunks(object)?.filter(|(named, _)| entries > named.len() as u64)
        else {
            return Ok(unnamed);
        };
        for row in self.list(&chunks_of(object), None) {
            let (key, record) = row?;
            let hash = chunk_hash(&key).filter(|_| record.value.encoding == CHUNK_ENCODING);
            unnamed.extend(hash.filter(|hash| !named.contains(hash)).map(|hash| (hash, record.time)));
        }
        Ok(unnamed)
    }

    /// Returns the unnamed chunks that are older than the manifest, and so belong to no running upload.
    pub fn replaced_chunks(&self, object: &ObjectId) -> Result<Vec<Sha256>> {
        let own = self.describe(&ObjectKey { object: object.clone(), entry: None })?;
        let committed = own.map_or(0, |record| record.time);
        let mut replaced =
            Vec::from_iter(self.unnamed_chunks(object)?.into_iter().filter(|(_, time)| *time < committed));
        // The history then keeps the latest version the longest.
        replaced.sort_by_key(|(_, time)| *time);
        Ok(replaced.into_iter().map(|(hash, _)| hash).collect())
    }

    /// Returns a transaction that deletes those of `chunks` that are unnamed, whenever it is applied.
    pub fn chunk_removal(&self, object: &ObjectId, chunks: &BTreeSet<Sha256>) -> Result<Option<Operation>> {
        Ok(self.named_chunks(object)?.map(|(named, check)| Operation::Txn {
            checks: vec![check],
            then: chunks
                .difference(&named)
                .map(|hash| Step::Delete { key: chunk_key(object, *hash) })
                .collect(),
            otherwise: Vec::new(),
        }))
    }

    /// Returns the named chunks and a check that they are still the same, or `None` if they are unknown.
    fn named_chunks(&self, object: &ObjectId) -> Result<Option<(BTreeSet<Sha256>, Check)>> {
        let Some(head) = self.head(object)? else { return Ok(None) };
        let key = ObjectKey { object: object.clone(), entry: None };
        let value = self.get(&key)?.map(|record| record.value).unwrap_or_default();
        // A manifest that has lost its encoding still protects its chunks.
        Ok(match Manifest::parse(&value.payload) {
            // The revision would never hold in a file that is uploaded continuously.
            Ok(manifest) => Some((manifest.hashes(), Check { key, kind: CheckKind::Value(value.payload) })),
            Err(_) if value.encoding.starts_with(FILE_ENCODING) => None,
            Err(_) => Some((BTreeSet::new(), Check { key, kind: CheckKind::Revision(head.revision) })),
        })
    }
}
