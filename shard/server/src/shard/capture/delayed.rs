//! Ends the delays of `every` before a partition changes hands, because the next replica may not have received the
//! samples.

use std::time::Duration;

use super::inbox::CaptureInbox;
use super::sample::DropReason;
use crate::replication::Role;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;

/// The longest wait, which is well within the time that a transfer may take.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl<R: Runtime> RequestHandler<R> {
    /// See [`ObjectShard::store_delayed_samples`](crate::shard::ObjectShard::store_delayed_samples).
    pub(in crate::shard) async fn store_delayed(&self, inbox: &CaptureInbox) {
        let Some((last, step)) = inbox.lock().backlog.last_delayed() else { return };
        // On a full disk they would be dropped, and the successor may have space.
        if inbox.role() != Role::Serving || self.admit_captured(&step) == Err(DropReason::DiskFull) {
            return;
        }
        inbox.expedite_all();
        let until = R::uptime() + LONGEST_WAIT;
        while inbox.lock().backlog.holds_up_to(last) {
            if R::uptime() >= until {
                let collection = &inbox.collection;
                return tracing::warn!(%collection, "timed out storing delayed samples; they are lost unless the next replica has them");
            }
            R::sleep(POLL_INTERVAL).await;
        }
    }
}
