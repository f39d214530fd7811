//! A download takes each chunk from the partial file, the old file or the cluster, in that order. It trusts only
//! hashes, so it needs no record of its progress.

use std::collections::HashMap;
use std::path::PathBuf;

use odgm_shard_protocol::model::file::{Manifest, Sha256};
use odgm_shard_protocol::protocol::Code;

use super::local::{blocking, spans};
use super::remote::{Remote, Version};
use super::report::{FilePhase, Reporter, Transferred};
use super::target::Target;
use crate::{ClientError, Result};

/// The offsets at which the partial file lacks each chunk.
type Missing = HashMap<Sha256, Vec<u64>>;

pub(super) async fn run(remote: Remote, path: PathBuf, mut reporter: Reporter) -> Result<Transferred> {
    remote.check().await?;
    let mut version = remote.version().await?;
    let target = blocking(&path, Target::open).await?;
    loop {
        match assemble(&remote, &version, &target, &mut reporter).await {
            Ok(done) if done.changed => return target.replace(&version).await.map(|()| done),
            done @ (Ok(_) | Err(ClientError::LocalFile(_) | ClientError::DamagedFile(_))) => {
                target.discard().await;
                return done;
            }
            // The version may have been replaced and removed, during a long pause or by a mirror.
            Err(error) if error.code() == Some(Code::NotFound) => {
                let current = remote.version().await?;
                if current.manifest == version.manifest {
                    return Err(error);
                }
                version = current;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Completes and verifies the partial file, unless the old file is this version.
async fn assemble(
    remote: &Remote,
    version: &Version,
    target: &Target,
    reporter: &mut Reporter,
) -> Result<Transferred> {
    let manifest = &version.manifest;
    if let Some(old) = &target.old
        && (!version.executable || old.is_executable().await?)
        && old.equals(manifest.size, manifest.sha256, reporter).await?
    {
        return Ok(reporter.unchanged(manifest));
    }
    target.prepare(manifest.size).await?;
    let missing = &reuse(manifest, target, reporter).await?;
    let mut indexes =
        Vec::from_iter(missing.values().map(|offsets| (offsets[0] / manifest.chunk_size) as usize));
    indexes.sort_unstable();
    let received = remote.for_each((manifest, indexes), reporter, |index| {
        Box::pin(async move {
            let bytes = remote.get_chunk(version, index).await?;
            target.partial.write(missing[&manifest.chunks[index]].clone(), bytes).await?;
            Ok(manifest.span(index).1)
        })
    });
    received.await?;
    if !target.partial.equals(manifest.size, manifest.sha256, reporter).await? {
        return Err(remote.wrong_hash());
    }
    Ok(reporter.changed(manifest))
}

/// Fills the partial file with the chunks that are on this machine.
async fn reuse(manifest: &Manifest, target: &Target, reporter: &mut Reporter) -> Result<Missing> {
    let mut missing = Missing::new();
    let written = target.partial.size().await?;
    reporter.begin(FilePhase::Hashing, manifest.size);
    for (index, wanted) in manifest.chunks.iter().enumerate() {
        let span @ (offset, size) = manifest.span(index);
        if offset >= written || target.partial.chunk(span).await?.0 != *wanted {
            missing.entry(*wanted).or_default().push(offset);
        }
        reporter.advance(size);
    }
    let Some(old) = &target.old else { return Ok(missing) };
    let size = old.size().await?;
    reporter.begin(FilePhase::Hashing, size);
    for span in spans(size, manifest.chunk_size) {
        if missing.is_empty() {
            break;
        }
        let (hash, bytes) = old.chunk(span).await?;
        if let Some(offsets) = missing.remove(&hash) {
            target.partial.write(offsets, bytes).await?;
        }
        reporter.advance(span.1);
    }
    Ok(missing)
}
