//! An object or prefix in S3, and the requests that list, read and delete it. Each outlasts an outage.

use std::fmt;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};

use super::http::{Connector, REPLY_TIMEOUT};
use super::retry::{retry, transient};

/// Default limit on a whole request. [`Connector`] applies the tighter timeouts.
const TIMEOUT: &str = "1h";

/// An object or, if the key is empty or ends with `/`, a prefix.
#[derive(Clone)]
pub struct Address {
    bucket: String,
    key: String,
    /// The objects of a prefix share connections and credentials.
    store: Arc<OnceLock<Result<AmazonS3, String>>>,
}

impl Address {
    /// Parses `BUCKET[/KEY]`.
    pub(in crate::backup) fn parse(text: &str) -> Result<Self, String> {
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        if bucket.is_empty()
            || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        {
            return Err("expected s3://BUCKET/KEY or s3://BUCKET/PREFIX/".to_owned());
        }
        Path::parse(key).map_err(|error| error.to_string())?;
        Ok(Address { bucket: bucket.to_owned(), key: key.to_owned(), store: Arc::default() })
    }

    pub(in crate::backup) fn is_prefix(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    pub(in crate::backup) fn join(&self, name: &str) -> Self {
        Address { key: format!("{}{name}", self.key), ..self.clone() }
    }

    /// Returns the names of the objects directly below this prefix.
    pub(in crate::backup) async fn names(&self) -> io::Result<Vec<String>> {
        let (store, path) = self.open()?;
        let listed = retry(async || store.list_with_delimiter(Some(&path)).await).await?;
        Ok(listed.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    pub(in crate::backup) async fn delete(&self) -> io::Result<()> {
        let (store, path) = self.open()?;
        retry(async || store.delete(&path).await).await
    }

    /// Downloads up to `limit` bytes. After an outage, continues behind the last byte received.
    pub(in crate::backup) async fn download(&self, limit: u64, output: &mut impl Write) -> io::Result<()> {
        let (store, path) = self.open()?;
        let end = retry(async || store.head(&path).await).await?.size.min(limit);
        let (mut offset, mut open_body) = (0, None);
        while offset < end {
            let chunk = retry(async || {
                let mut body = match open_body.take() {
                    Some(body) => body,
                    None => {
                        let options =
                            GetOptions { range: Some((offset..end).into()), ..GetOptions::default() };
                        store.get_opts(&path, options).await?.into_stream()
                    }
                };
                next_chunk(&mut body).await.inspect(|_| open_body = Some(body))
            });
            let chunk = chunk.await?;
            output.write_all(&chunk)?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    pub(super) fn open(&self) -> io::Result<(&AmazonS3, Path)> {
        let store = self.store.get_or_init(|| {
            // This fails if a provider is already installed, which is then used.
            let _ = odgm_transport::crypto::provider().install_default();
            let mut builder = AmazonS3Builder::from_env()
                .with_bucket_name(&self.bucket)
                .with_http_connector(Connector)
                .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
            if std::env::var_os("AWS_TIMEOUT").is_none() {
                builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), TIMEOUT);
            }
            builder.build().map_err(|error| error.to_string())
        });
        let store = store.as_ref().map_err(|problem| io::Error::other(problem.clone()))?;
        Ok((store, Path::parse(&self.key).map_err(io::Error::other)?))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.key)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        (&self.bucket, &self.key) == (&other.bucket, &other.key)
    }
}

impl Eq for Address {}

async fn next_chunk(body: &mut BoxStream<'_, object_store::Result<Bytes>>) -> object_store::Result<Bytes> {
    let chunk = tokio::time::timeout(REPLY_TIMEOUT, body.next()).await.map_err(transient)?;
    chunk.ok_or_else(|| transient("the reply is incomplete"))?
}
