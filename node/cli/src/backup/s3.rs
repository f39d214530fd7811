//! Backups in S3-compatible storage, configured by the `AWS_*` environment variables. All calls block, and
//! must run on a thread of the runtime.

use std::fmt;
use std::io::{self, ErrorKind, Write};

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, WriteMultipart};
use tokio::runtime::Handle;

/// Size of the parts of an upload. S3 allows 10,000 parts, so a backup may have 156 GiB.
const PART_BYTES: usize = 16 << 20;
/// Number of parts that are uploaded concurrently.
const PARTS: usize = 2;
/// Size of the ranges of a download. Each is a request with its own timeout and retries.
const RANGE_BYTES: u64 = 16 << 20;
/// Default timeout of a request: a part at 1 Mbit/s, with a margin.
const TIMEOUT: &str = "10m";

/// An object or, if the key is empty or ends with `/`, a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    bucket: String,
    key: String,
}

impl Address {
    /// Parses `BUCKET[/KEY]`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        if bucket.is_empty()
            || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        {
            return Err("expected s3://BUCKET/KEY or s3://BUCKET/PREFIX/".to_owned());
        }
        Path::parse(key).map_err(|error| error.to_string())?;
        Ok(Address { bucket: bucket.to_owned(), key: key.to_owned() })
    }

    pub(super) fn is_prefix(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    pub(super) fn join(&self, name: &str) -> Self {
        Address { bucket: self.bucket.clone(), key: format!("{}{name}", self.key) }
    }

    /// Returns the names of the objects directly below this prefix.
    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let (store, path) = self.open()?;
        let listed = wait(store.list_with_delimiter(Some(&path)))?;
        Ok(listed.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        let (store, path) = self.open()?;
        wait(store.delete(&path))
    }

    pub(super) fn download(&self, output: &mut impl Write) -> io::Result<()> {
        let (store, path) = self.open()?;
        let size = wait(store.head(&path))?.size;
        for start in (0..size).step_by(RANGE_BYTES as usize) {
            output.write_all(&wait(store.get_range(&path, start..size.min(start + RANGE_BYTES)))?)?;
        }
        Ok(())
    }

    /// Begins an upload, unless the object exists. Credentials that may only write cannot check that.
    pub(super) fn upload(&self) -> io::Result<Upload> {
        let (store, path) = self.open()?;
        match Handle::current().block_on(store.head(&path)) {
            Ok(_) => return Err(io::Error::new(ErrorKind::AlreadyExists, "the object already exists")),
            Err(object_store::Error::NotFound { .. } | object_store::Error::PermissionDenied { .. }) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(Upload(Some(WriteMultipart::new_with_chunk_size(wait(store.put_multipart(&path))?, PART_BYTES))))
    }

    fn open(&self) -> io::Result<(AmazonS3, Path)> {
        // This fails if a provider is already installed, which is then used.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(&self.bucket);
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), TIMEOUT);
        }
        Ok((builder.build().map_err(io::Error::other)?, Path::parse(&self.key).map_err(io::Error::other)?))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.key)
    }
}

/// A multipart upload. The object appears when it is finished; dropping it aborts the upload.
pub(crate) struct Upload(Option<WriteMultipart>);

impl Upload {
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.0.take().map_or(Ok(()), |upload| wait(upload.finish()).map(drop))
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let upload = self.0.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        wait(upload.wait_for_capacity(PARTS))?;
        upload.write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(upload) = self.0.take()
            && let Err(error) = tokio::task::block_in_place(|| wait(upload.abort()))
        {
            tracing::warn!(%error, "failed to abort the upload; its parts remain in the bucket");
        }
    }
}

fn wait<T>(request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
    Handle::current().block_on(request).map_err(io::Error::other)
}
