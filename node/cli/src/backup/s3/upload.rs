//! Uploads a complete file in parts. The object appears at the end, and an upload that fails or is stopped is aborted.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStoreExt};
use tokio_util::sync::CancellationToken;

use super::address::Address;
use super::retry::{retry, transient};
use crate::backup::spool::blocking;
use crate::output;

/// The limits of S3: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>.
const MAX_PARTS: u64 = 10_000;
const MIN_PART_BYTES: u64 = 5 << 20;
const MAX_PART_BYTES: u64 = 5 << 30;
/// Total size of the parts in flight on a fast link. A slow link carries one part, so that an outage wastes little.
const IN_FLIGHT_BYTES: u64 = 32 << 20;
/// A link is fast if the first part takes less than this.
const FAST: Duration = Duration::from_secs(2);
/// Timeout of each of the two steps of a cleanup. Kubernetes kills a pod 30 s after SIGTERM.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The last bytes of a backup identify it: they are a chained checksum, or an authentication tag.
const TAIL_BYTES: u64 = 16;

/// Fails if the object is known to exist.
pub(in crate::backup) async fn check_absent(address: &Address) -> io::Result<()> {
    let (store, path) = address.open()?;
    retry(async || visible_size(store, &path).await).await?.map_or(Ok(()), |_| Err(exists()))
}

/// Uploads a file. `progress` receives the size of each stored part.
pub(in crate::backup) async fn upload(
    address: &Address,
    file: File,
    stop: &CancellationToken,
    progress: impl Fn(u64),
) -> io::Result<()> {
    let ((store, path), size) = (address.open()?, file.metadata()?.len());
    let part_bytes = part_bytes(size).ok_or_else(|| io::Error::other("the backup is too large for S3"))?;
    let interrupted = || io::Error::other("interrupted");
    // Only an upload whose id has arrived can be aborted.
    let overdue = async {
        stop.cancelled().await;
        tokio::time::sleep(CLEANUP_TIMEOUT).await;
    };
    let id = tokio::select! {
        id = retry(async || store.create_multipart(&path).await) => id?,
        () = overdue => return Err(interrupted()),
    };
    let upload = Upload { store, path, id, file: Arc::new(file), size };
    let sending = async { upload.complete(upload.send_parts(part_bytes, progress).await?).await };
    let sent = stop.run_until_cancelled(Box::pin(sending)).await.unwrap_or_else(|| Err(interrupted()));
    if sent.is_err() && !upload.abort().await {
        output::say(&format!(
            "failed to abort upload {} of {address}; its parts remain in the bucket",
            upload.id
        ));
    }
    sent
}

/// Returns the smallest size of parts that S3 accepts for a file.
fn part_bytes(size: u64) -> Option<u64> {
    Some(size.div_ceil(MAX_PARTS).max(MIN_PART_BYTES)).filter(|bytes| *bytes <= MAX_PART_BYTES)
}

struct Upload<'a> {
    store: &'a AmazonS3,
    path: Path,
    id: MultipartId,
    file: Arc<File>,
    size: u64,
}

impl Upload<'_> {
    async fn send_parts(&self, part_bytes: u64, progress: impl Fn(u64)) -> io::Result<Vec<PartId>> {
        let send = async |number: u64| {
            let bytes = self.read(number * part_bytes..self.size.min((number + 1) * part_bytes)).await?;
            let put = async || {
                self.store.put_part(&self.path, &self.id, number as usize, bytes.clone().into()).await
            };
            retry(put).await.inspect(|_| progress(bytes.len() as u64))
        };
        let started = Instant::now();
        let mut parts = vec![send(0).await?];
        let concurrency = if started.elapsed() < FAST { IN_FLIGHT_BYTES.div_ceil(part_bytes) } else { 1 };
        let others = futures_util::stream::iter(1..self.size.div_ceil(part_bytes)).map(&send);
        parts.extend(others.buffered(concurrency as usize).try_collect::<Vec<_>>().await?);
        Ok(parts)
    }

    /// Each attempt first inspects the object: the reply to the previous attempt may have been lost, and a server may
    /// ignore the condition of the request.
    async fn complete(&self, parts: Vec<PartId>) -> io::Result<()> {
        let Upload { store, path, id, size, .. } = self;
        let range = size.saturating_sub(TAIL_BYTES)..*size;
        let tail = self.read(range.clone()).await?;
        let is_stored = retry(async || {
            if let Some(found) = visible_size(store, path).await? {
                return Ok(found == *size && store.get_range(path, range.clone()).await? == tail);
            }
            match store.complete_multipart(path, id, parts.clone()).await {
                Ok(_) => Ok(true),
                Err(Error::Precondition { .. }) => Ok(false),
                // S3 may report an internal error in the body of a reply with status 200.
                Err(Error::Generic { source, .. }) => Err(transient(source)),
                Err(error) => Err(error),
            }
        });
        if is_stored.await? { Ok(()) } else { Err(exists()) }
    }

    /// Returns whether the parts are gone.
    async fn abort(&self) -> bool {
        let abort = retry(async || self.store.abort_multipart(&self.path, &self.id).await);
        let aborted = tokio::time::timeout(CLEANUP_TIMEOUT, abort).await;
        aborted.is_ok_and(|reply| reply.err().is_none_or(|error| error.kind() == ErrorKind::NotFound))
    }

    async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let (file, mut bytes) = (self.file.clone(), vec![0; (range.end - range.start) as usize]);
        blocking(move || file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())).await
    }
}

/// Returns the size of an object, unless it is absent or the credentials may only write.
async fn visible_size(store: &AmazonS3, path: &Path) -> object_store::Result<Option<u64>> {
    match store.head(path).await {
        Ok(object) => Ok(Some(object.size)),
        Err(Error::NotFound { .. } | Error::PermissionDenied { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn exists() -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, "the object already exists")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_grow_so_that_their_number_stays_within_the_limit() {
        for (size, bytes) in [
            (1, Some(5 << 20)),
            (50_000 << 20, Some(5 << 20)),
            ((50_000 << 20) + 1, Some((5 << 20) + 1)),
            (50_000 << 30, Some(5 << 30)),
            ((50_000 << 30) + 1, None),
        ] {
            assert_eq!(part_bytes(size), bytes, "{size}");
        }
    }
}
