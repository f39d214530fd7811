//! Keeps the files of the target whole: a manifest is written after its chunks, and old chunks are deleted after it.

use std::collections::BTreeSet;

use odgm_shard_client::copy::{Rejected, Write};
use odgm_shard_client::{Consistency, Found, Listed};
use odgm_shard_protocol::model::file::{FILE_ENCODING, Manifest, Sha256, chunk_hash, chunk_key};
use odgm_shard_protocol::object::ObjectKey;

use super::writer::Writer;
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

/// Writes to the target, except for what would damage a file there: a manifest without all its chunks, and the delete
/// of a chunk that is in use. Either side may have removed chunks during a long copy or an outage.
pub(super) async fn write(writer: &mut Writer<'_>, source: &End, writes: Vec<Write>) -> Result<(), Problem> {
    let target = writer.target;
    let mut pending = Vec::with_capacity(writes.len());
    let is_chunk_delete = |write: &Write| write.value.is_none() && chunk_hash(&write.key).is_some();
    let mut writes = writes.into_iter().peekable();
    while let Some(write) = writes.next() {
        if let Some(manifest) = write.value.as_ref().and_then(|value| Manifest::of(&write.key, value)) {
            store(writer, std::mem::take(&mut pending)).await?;
            if Box::pin(complete(writer, source, &write.key, &manifest)).await? {
                store(writer, vec![write]).await?;
            }
        } else if is_chunk_delete(&write) {
            store(writer, std::mem::take(&mut pending)).await?;
            let own = ObjectKey { object: write.key.object.clone(), entry: None };
            let found = Box::pin(target.client.find(&target.name, &own, Consistency::Strongest)).await;
            let used = found.at(Side::Target)?.as_ref().map(used_chunks).unwrap_or_default();
            let more = || writes.next_if(|next| next.key.object == own.object && is_chunk_delete(next));
            let deletes = std::iter::once(write).chain(std::iter::from_fn(more));
            pending.extend(deletes.filter(|delete| is_unused(&delete.key, &used)));
        } else if target.subset.is_whole() || chunk_hash(&write.key).is_none() {
            // A subset's chunks follow from the manifest, so that none crosses the link twice.
            pending.push(write);
        }
    }
    writer.write(pending).await
}

/// Returns the chunks that the own value of an object names.
pub(super) fn used_chunks(own: &Found) -> BTreeSet<Sha256> {
    let manifest = (own.encoding == FILE_ENCODING).then(|| Manifest::parse(&own.value).ok());
    manifest.flatten().map(|manifest| manifest.hashes()).unwrap_or_default()
}

pub(super) fn is_unused(key: &ObjectKey, used: &BTreeSet<Sha256>) -> bool {
    chunk_hash(key).is_some_and(|hash| !used.contains(&hash))
}

/// Copies the chunks that the target lacks. Returns false if the source has removed this version, in which case the
/// change that replaced it follows, or if the file is postponed.
async fn complete(
    writer: &mut Writer<'_>,
    source: &End,
    own: &ObjectKey,
    manifest: &Manifest,
) -> Result<bool, Problem> {
    let target = writer.target;
    writer.refused_chunk = None;
    for hash in target.client.missing_chunks(&target.name, &own.object, manifest).await.at(Side::Target)? {
        let key = chunk_key(&own.object, hash);
        let found = source.client.find(&source.name, &key, Consistency::Strongest).await;
        let Some(found) = found.at(Side::Source)? else { return Ok(false) };
        store(writer, vec![Listed { key, found }.into()]).await?;
        if let Some(refusal) = writer.refused_chunk.take() {
            writer.postpone(Rejected { key: own.clone(), is_delete: false, refusal, early: None })?;
            return Ok(false);
        }
    }
    Ok(true)
}

async fn store(writer: &mut Writer<'_>, writes: Vec<Write>) -> Result<(), Problem> {
    writer.write(writes).await?;
    writer.flush().await
}
