//! The requests that wait on the serving replica: for a lock to be granted, or for an object to claim.
//!
//! Applied changes wake exactly the requests that they concern. Nothing here is durable: the order of a lock's
//! waiters is in the state, and a caller repeats its request when another replica starts serving.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectId;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::oneshot;

use crate::state::{CLAIM_ENTRY, Change, ChangeKind};

/// The waiting requests of one shard.
#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    is_serving: bool,
    last_number: u64,
    /// The requests by event, and then in order of arrival.
    waiting: BTreeMap<(Awaited, u64), oneshot::Sender<Change>>,
}

/// The event that a request waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    /// An object may have become claimable. Each such change wakes one request.
    Work,
    /// The lock is granted to this ticket.
    Grant(ObjectId, Bytes),
}

/// The registration of one request, removed on drop.
#[derive(Debug)]
pub(super) struct Waiting {
    waiters: Arc<Waiters>,
    key: (Awaited, u64),
    woken: oneshot::Receiver<Change>,
}

impl Waiters {
    /// Registers a request. Call it before proposing the command, so that no change is missed.
    pub(super) fn register(self: &Arc<Self>, awaited: Awaited) -> Waiting {
        let (wake, woken) = oneshot::channel();
        let mut registry = self.0.lock().unpoisoned();
        registry.last_number += 1;
        let key = (awaited, registry.last_number);
        if registry.is_serving {
            registry.waiting.insert(key.clone(), wake);
        }
        Waiting { waiters: self.clone(), key, woken }
    }

    /// Dismisses all requests when the replica stops serving.
    pub(super) fn set_serving(&self, is_serving: bool) {
        let mut registry = self.0.lock().unpoisoned();
        registry.is_serving = is_serving;
        if !is_serving {
            registry.waiting.clear();
        }
    }

    /// Wakes the requests that applied changes concern.
    pub(super) fn notify(&self, changes: &[Change]) {
        let mut registry = self.0.lock().unpoisoned();
        for (number, change) in changes.iter().enumerate() {
            if registry.waiting.is_empty() {
                return;
            }
            let object = &change.key.object;
            match (&change.key.entry, &change.kind) {
                (None, ChangeKind::Put(value)) => {
                    if let Some(ticket) = &value.attachment {
                        let grant = Awaited::Grant(object.clone(), ticket.clone());
                        while registry.wake_first(&grant, change) {}
                    }
                    registry.wake_first(&Awaited::Work, change);
                }
                (Some(entry), ChangeKind::Delete) if entry.as_str() == CLAIM_ENTRY => {
                    // Deleting a finished object deletes its claim first.
                    let is_finished = changes.get(number + 1).is_some_and(|next| {
                        next.key.object == *object
                            && next.key.entry.is_none()
                            && next.kind == ChangeKind::Delete
                    });
                    if !is_finished {
                        registry.wake_first(&Awaited::Work, change);
                    }
                }
                _ => {}
            }
        }
    }
}

impl Registry {
    /// Wakes the earliest request that waits for an event. Returns whether there was one.
    fn wake_first(&mut self, awaited: &Awaited, change: &Change) -> bool {
        let first = self.waiting.range((awaited.clone(), 0)..).next().map(|(key, _)| key.clone());
        let wake = first.filter(|(first, _)| first == awaited).and_then(|key| self.waiting.remove(&key));
        wake.is_some_and(|wake| wake.send(change.clone()).is_ok())
    }
}

impl Waiting {
    /// Waits for the change. Returns `None` if the replica stops serving. Cancel-safe.
    pub(super) async fn woken(&mut self) -> Option<Change> {
        (&mut self.woken).await.ok()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut registry = self.waiters.0.lock().unpoisoned();
        registry.waiting.remove(&self.key);
        // Pass on a wake-up that this request did not use.
        if let Ok(change) = self.woken.try_recv() {
            registry.wake_first(&self.key.0, &change);
        }
    }
}
