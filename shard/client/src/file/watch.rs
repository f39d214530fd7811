//! Waits for the next version of a file. Events only make that prompt: a poll decides, so it also works without
//! events or the permission for them, and after an upload has overrun the history.

use std::time::Duration;

use odgm_shard_protocol::protocol::Code;
use odgm_transport::session::Timestamp;

use super::remote::Remote;
use crate::{Result, Watch};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A watch of one file.
///
/// ```no_run
/// # async fn example(maps: odgm::Collection<'_>) -> odgm::Result<()> {
/// let mut watch = maps.watch_file("floor2")?;
/// loop {
///     watch.changed().await?;
///     maps.get_file("floor2", "floor2.pgm").await?;
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct FileWatch {
    remote: Remote,
    events: Watch,
    /// The commit time of the manifest. The revision also changes with each chunk.
    seen: Option<Timestamp>,
}

impl FileWatch {
    pub(super) fn new(remote: Remote) -> Result<Self> {
        let events = remote.client.watch_keys(&remote.collection, remote.key.object.as_str())?;
        Ok(FileWatch { remote, events, seen: None })
    }

    /// Returns when the file exists, and may have changed since the last return. Waits out outages, and for a
    /// missing collection. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the login may not read the file.
    pub async fn changed(&mut self) -> Result<()> {
        loop {
            match self.remote.stamp().await {
                Ok(Some(found)) if found.timestamp != self.seen => {
                    self.seen = found.timestamp;
                    return Ok(());
                }
                Err(error) if error.code() == Some(Code::NoCollection) || error.is_misdirected() => {}
                Err(error) if !error.is_temporary() => return Err(error),
                _ => {}
            }
            if let Ok(Ok(None) | Err(_)) = tokio::time::timeout(POLL_INTERVAL, self.events.next()).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
