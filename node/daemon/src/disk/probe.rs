//! Detects an unresponsive disk. A write to a hung disk returns after minutes or never, without an error. The
//! probe therefore makes a small write every second, and considers the disk hung when the write takes too
//! long.

use std::sync::Arc;
use std::time::Duration;

use crate::disk::local::LocalDisk;
use crate::disk::state::HANG_TIMEOUT;
use crate::shards::leadership;

/// Interval between probe writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Probes the disk until the node stops. If the disk hangs, transfers leadership to other nodes.
pub(crate) async fn watch(disk: Arc<LocalDisk>) {
    while disk.member.stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await.is_some() {
        disk.state.note_probe(Some(disk.member.now()));
        let stores = disk.stores.clone();
        let mut writing = tokio::task::spawn_blocking(move || stores.probe_write());
        let written = tokio::select! {
            written = &mut writing => written,
            () = tokio::time::sleep(HANG_TIMEOUT) => {
                tracing::error!(dir = %disk.stores.dir.display(), "the disk is not responding: a probe write has not completed");
                leadership::transfer_all_leadership(&disk.member).await;
                tokio::select! {
                    written = writing => {
                        tracing::info!("the disk is responding again");
                        written
                    }
                    () = disk.member.stop.cancelled() => return,
                }
            }
        };
        disk.state.note_probe(None);
        // A disk that fails a write is still responsive. The storage layers report write failures.
        match written {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(error = format!("{error:#}"), "disk probe write failed"),
            Err(error) => tracing::error!(%error, "disk probe task failed"),
        }
    }
}
