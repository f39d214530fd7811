//! Keeps the files of the target whole: a manifest is written after its chunks, and old chunks are deleted after it.

use odgm_shard_client::copy::{Loader, Write};
use odgm_shard_client::{Consistency, Listed};
use odgm_shard_protocol::model::file::{FILE_ENCODING, Manifest, chunk_hash, chunk_key};

use crate::end::End;
use crate::problem::{At, Problem, Side};

/// Reorders the writes of a comparison, which finds the own value of an object before its entries.
#[derive(Debug, Default)]
pub(super) struct ManifestLast(Vec<Write>);

impl ManifestLast {
    /// Takes the next write, and appends those that are due to `writes`.
    pub(super) fn pass(&mut self, write: Option<Write>, writes: &mut Vec<Write>) {
        let Some(write) = write else { return };
        if self.0.first().is_some_and(|held| held.key.object != write.key.object) {
            self.finish(writes);
        }
        let is_held = match &write.value {
            Some(value) => write.key.entry.is_none() && value.encoding == FILE_ENCODING,
            None => chunk_hash(&write.key).is_some(),
        };
        if is_held { self.0.push(write) } else { writes.push(write) }
    }

    pub(super) fn finish(&mut self, writes: &mut Vec<Write>) {
        writes.append(&mut self.0);
    }
}

/// Writes to the target. Without a fence, it neither applies the writes in order nor knows that it is a copy, so it
/// may have removed the chunks that arrived before a long outage.
pub(super) async fn write(
    loader: &mut Loader,
    [source, target]: [&End; 2],
    writes: Vec<Write>,
) -> Result<(), Problem> {
    let mut pending = Vec::with_capacity(writes.len());
    for write in writes {
        let value = write.value.as_ref().filter(|_| target.fence.is_none());
        let Some(manifest) = value.and_then(|value| Manifest::of(&write.key, value)) else {
            pending.push(write);
            continue;
        };
        store(loader, std::mem::take(&mut pending)).await?;
        let object = &write.key.object;
        for hash in target.client.missing_chunks(&target.name, object, &manifest).await.at(Side::Target)? {
            let key = chunk_key(object, hash);
            let found = Box::pin(source.client.find(&source.name, &key, Consistency::Strongest)).await;
            // If the source has removed this version, the change that replaced it follows.
            let Some(found) = found.at(Side::Source)? else { break };
            store(loader, vec![Listed { key, found }.into()]).await?;
        }
        store(loader, vec![write]).await?;
    }
    loader.write(pending).await.at(Side::Target)
}

async fn store(loader: &mut Loader, writes: Vec<Write>) -> Result<(), Problem> {
    loader.write(writes).await.at(Side::Target)?;
    loader.flush().await.at(Side::Target)
}
