//! An upload sends the missing chunks, and then puts the manifest on the condition that the object has not changed
//! since a list showed all of them. A transaction would need the permission for the whole partition, and its checks
//! would read every chunk while other writes wait.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::FutureExt;
use odgm_shard_protocol::model::file::{
    FILE_ENCODING, MAX_VALUE_BYTES, Manifest, UPLOAD_ENCODING, UPLOAD_REVISION, chunk_key,
};
use odgm_shard_protocol::protocol::Code;

use super::description::Description;
use super::local::{Hasher, Local, blocking, failure, hash, spans};
use super::remote::{Remote, list_chunks, refused};
use super::report::{FilePhase, Reporter, Transferred};
use crate::{ClientError, Condition, Edit, Found, Put, Result, wire};

const CHUNK_BYTES: u64 = 256 << 10;
/// The size of a manifest without chunks, at most, and of each hash in it.
const MANIFEST_BYTES: u64 = 140;
const HASH_BYTES: u64 = 67;
const EXECUTABLE_BYTES: u64 = 18;
/// Number of rounds without more chunks than ever, after which an object is changing too often.
const ROUNDS: u32 = 10;
const CONFLICT_PAUSE: Duration = Duration::from_millis(500);
const CHANGED: &str = "the file changed during the upload";

pub(super) async fn run(remote: Remote, path: PathBuf, mut reporter: Reporter) -> Result<Transferred> {
    let source = blocking(&path, Local::open).await?;
    remote.check().await?;
    let mut limit = MAX_VALUE_BYTES;
    loop {
        let description = describe(&source, limit, &mut reporter).await?;
        match store(&remote, &source, &description, &mut reporter).await {
            // Only a refusal tells the limit of the collection and its node.
            Err(ClientError::Refused(refusal)) if refusal.code == Code::TooLarge => {
                let lower = refusal.facts.get("limit").and_then(|it| it.as_u64()).filter(|it| *it < limit);
                limit = lower.ok_or(ClientError::Refused(refusal))?;
            }
            Err(error) if error.code() == Some(Code::Quota) => {
                // What remains is removed after the grace period.
                let _ = withdraw(&remote, &description.manifest).boxed().await;
                return Err(error);
            }
            done => return done,
        }
    }
}

/// Hashes a file, for values of up to `limit` bytes.
async fn describe(source: &Local, limit: u64, reporter: &mut Reporter) -> Result<Description> {
    let state = || source.run(|file| file.metadata().map(|it| (it.len(), it.modified().ok())));
    let before @ (size, _) = state().await?;
    let chunk_size = CHUNK_BYTES.min(limit);
    let executable = source.is_executable().await?;
    let overhead = MANIFEST_BYTES + if executable { EXECUTABLE_BYTES } else { 0 };
    let largest = limit.saturating_sub(overhead) / HASH_BYTES * chunk_size;
    if size > largest || largest == 0 {
        let message =
            format!("the file has {size} bytes; with limits.value_bytes of {limit}, the limit is {largest}");
        return Err(refused(Code::TooLarge, message));
    }
    reporter.begin(FilePhase::Hashing, size);
    let mut whole = Hasher::new();
    let mut chunks = Vec::new();
    for span in spans(size, chunk_size) {
        let (chunk, so_far) = source.read(span, move |bytes| (hash(&bytes), whole.with(&bytes))).await?;
        whole = so_far;
        chunks.push(chunk);
        reporter.advance(span.1);
    }
    // The files of /proc report a size of 0.
    if state().await? != before || source.read((size, 1), |rest| !rest.is_empty()).await? {
        return Err(failure(&source.path, CHANGED));
    }
    Ok(Description { manifest: Manifest { size, sha256: whole.finish(), chunk_size, chunks }, executable })
}

async fn store(
    remote: &Remote,
    source: &Local,
    description: &Description,
    reporter: &mut Reporter,
) -> Result<Transferred> {
    let manifest = &description.manifest;
    let mut most_chunks = 0;
    let mut rounds = 0;
    let mut has_written = false;
    while rounds < ROUNDS {
        let own = remote.own_value().await?;
        if own.as_ref().is_some_and(|own| own.encoding != FILE_ENCODING) {
            return Err(refused(
                Code::Exists,
                format!("{remote} is not a file, but an ordinary value; delete it first"),
            ));
        }
        let list = |client| {
            async move { list_chunks(&client, &remote.collection, &remote.key.object).await }.boxed()
        };
        let ((stored, first), took) = remote.repeat(list).await?;
        // Another upload is waited for, because it ends.
        rounds += u32::from(stored.len() <= most_chunks);
        most_chunks = most_chunks.max(stored.len());
        let mut lacking: BTreeSet<_> = &manifest.hashes() - &stored;
        let missing = Vec::from_iter(
            (0..manifest.chunks.len()).filter(|index| lacking.remove(&manifest.chunks[*index])),
        );
        let is_current =
            own.as_ref().is_some_and(|own| Description::parse(&own.value).as_ref() == Ok(description));
        if missing.len() > 1 {
            announce(remote, missing.iter().map(|index| manifest.span(*index).1).sum()).boxed().await?;
        }
        if !missing.is_empty() {
            remote
                .for_each((manifest, missing), reporter, |index| {
                    send(remote, source, manifest, index).boxed()
                })
                .await?;
        } else if is_current && !has_written {
            return Ok(reporter.unchanged(manifest));
        } else if commit(remote, description, own.or(first).as_ref()).await? {
            return Ok(reporter.changed(manifest));
        } else {
            tokio::time::sleep(took + CONFLICT_PAUSE.mul_f64(rand::random())).await;
        }
        has_written = true;
    }
    Err(refused(Code::Conflict, format!("other clients change {remote} or its entries too often")))
}

/// Fails if the disk or the quota has no space for the chunks.
async fn announce(remote: &Remote, bytes: u64) -> Result<()> {
    let Remote { collection, key, .. } = remote;
    let put = &Edit::Put(Put { encoding: UPLOAD_ENCODING.to_owned(), ..Put::value(bytes.to_string()) });
    let asked = remote.repeat(|client| {
        async move {
                client.edit(collection, key, put.clone(), Condition::Revision(UPLOAD_REVISION), None).await
            }
            .boxed()
    });
    match asked.await {
        Err(error) if error.code() != Some(Code::Conflict) => Err(error),
        _ => Ok(()),
    }
}

async fn send(remote: &Remote, source: &Local, manifest: &Manifest, index: usize) -> Result<u64> {
    let span @ (_, size) = manifest.span(index);
    let (hash, bytes) = source.chunk(span).await?;
    if hash != manifest.chunks[index] || bytes.len() as u64 != size {
        return Err(failure(&source.path, CHANGED));
    }
    remote.put_chunk(hash, bytes).await.map(|()| size)
}

/// Returns false if the object has changed since `seen`.
async fn commit(remote: &Remote, description: &Description, seen: Option<&Found>) -> Result<bool> {
    let Remote { collection, key, .. } = remote;
    let put = &Edit::Put(Put { encoding: FILE_ENCODING.to_owned(), ..Put::value(description.encode()) });
    let rid = &wire::generated_rid();
    let done = remote.repeat(|client| {
        Box::pin(async move {
            let Some(seen) = seen else {
                return client.edit(collection, key, put.clone(), Condition::Absent, Some(rid)).await;
            };
            let condition = Condition::Revision(seen.revision);
            client.edit_in((collection, seen.incarnation), key, put.clone(), condition, rid.clone()).await
        })
    });
    match done.await {
        Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Exists | Code::Compacted)) => {
            Ok(false)
        }
        done => done.map(|_| true),
    }
}

/// Deletes the chunks of a refused version, which would keep the quota full. Stops if another client changes the object.
async fn withdraw(remote: &Remote, manifest: &Manifest) -> Result<()> {
    let Remote { client, collection, key, .. } = remote;
    let (stored, Some(first)) = list_chunks(client, collection, &key.object).await? else { return Ok(()) };
    let mut unused = &stored & &manifest.hashes();
    if remote.stamp().await?.is_some() {
        unused = &unused - &remote.version().await?.manifest.hashes();
    }
    let mut revision = first.revision;
    for hash in unused {
        let chunk = chunk_key(&key.object, hash);
        let place = (collection, first.incarnation);
        let done =
            client.edit_in(place, &chunk, Edit::Delete, Condition::Revision(revision), wire::generated_rid());
        revision = done.await?.revision;
    }
    Ok(())
}
