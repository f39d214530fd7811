//! Keeps the commands of a shard in the order of their arrival, and behind the captured samples of their keys.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::Refusal;
use tokio::sync::{Mutex, MutexGuard};

use super::capture::inbox::CaptureInbox;
use crate::planted::{Bug, planted};
use crate::state::Operation;
use crate::{Error, Result};

#[derive(Debug, Default)]
pub(super) struct WriteOrder {
    inbox: OnceLock<Arc<CaptureInbox>>,
    /// Held by the oldest command that waits for samples. It is granted in the order of the requests.
    turn: Mutex<()>,
    /// The same for commands and samples that wait for disk space.
    turn_at_disk: Mutex<()>,
    in_flight: AtomicUsize,
}

/// Counts a command as in flight until it is dropped.
pub(super) struct InFlight<'a>(&'a AtomicUsize);

impl WriteOrder {
    pub(super) fn follow(&self, inbox: &Arc<CaptureInbox>) {
        self.inbox.get_or_init(|| inbox.clone());
    }

    pub(super) fn inbox(&self) -> Option<&Arc<CaptureInbox>> {
        self.inbox.get()
    }

    /// Returns whether a command that is not applied yet may make an object claimable.
    pub(super) fn may_bring_work(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// See [`CaptureInbox::dropped_at`].
    pub(super) fn dropped_at(&self, key: &ObjectKey) -> Option<u64> {
        self.inbox.get()?.dropped_at(key)
    }

    /// See [`CaptureInbox::admit_command`].
    pub(super) fn admit(&self, operation: &Operation) -> Result<(), Refusal> {
        self.inbox.get().filter(|inbox| inbox.is_capturing()).map_or(Ok(()), |it| it.admit_command(operation))
    }

    pub(super) async fn turn_at_disk(&self) -> MutexGuard<'_, ()> {
        tokio::task::coop::unconstrained(self.turn_at_disk.lock()).await
    }

    /// Waits until an operation may be proposed, which the caller must do before it yields.
    pub(super) async fn enter(&self, operation: &Operation) -> Result<Option<InFlight<'_>>> {
        let brings_work = match operation {
            Operation::Claim { .. } | Operation::Lock(_) => false,
            Operation::Delete { key, .. } => key.entry.is_some(),
            _ => true,
        };
        let counted = brings_work.then(|| {
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            InFlight(&self.in_flight)
        });
        if let Some(inbox) =
            self.inbox.get().filter(|inbox| inbox.is_capturing() && !planted(Bug::CommandOvertakesSample))
        {
            let stored = inbox.flush(operation.keys());
            // With its budget spent, a task would yield before it takes its place.
            let _turn = tokio::task::coop::unconstrained(self.turn.lock()).await;
            if let Some(stored) = stored {
                stored
                    .await
                    .map_err(|_| Error::Busy("earlier captured samples of the key are not stored yet"))?;
            }
        }
        Ok(counted)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
