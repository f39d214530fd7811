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

use crate::state::{Change, ChangeKind, ClaimEntry, Done};

/// The waiting requests of one shard.
#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    is_serving: bool,
    last_number: u64,
    /// The requests by event, and then in order of arrival.
    waiting: BTreeMap<(Awaited, u64), Request>,
}

#[derive(Debug)]
struct Request {
    rid: Option<Bytes>,
    wake: oneshot::Sender<Wake>,
}

/// Why a request stops waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Wake {
    Work,
    Granted(Done),
    /// The caller has repeated the request without a wait.
    Withdrawn,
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
    woken: oneshot::Receiver<Wake>,
}

impl Waiters {
    /// Registers a request. Call it before proposing the command, so that no change is missed.
    pub(super) fn register(self: &Arc<Self>, awaited: Awaited, rid: Option<Bytes>) -> Waiting {
        let (wake, woken) = oneshot::channel();
        let mut registry = self.0.lock().unpoisoned();
        registry.last_number += 1;
        let key = (awaited, registry.last_number);
        if registry.is_serving {
            registry.waiting.insert(key.clone(), Request { rid, wake });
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

    /// Ends the requests with this id.
    pub(super) fn withdraw(&self, awaited: &Awaited, rid: &Bytes) {
        let (mut registry, all) =
            (self.0.lock().unpoisoned(), (awaited.clone(), 0)..=(awaited.clone(), u64::MAX));
        for (_, request) in registry.waiting.extract_if(all, |_, request| request.rid.as_ref() == Some(rid)) {
            // The request may just have ended.
            let _ = request.wake.send(Wake::Withdrawn);
        }
    }

    /// Makes one request check for work.
    pub(super) fn offer_work(&self) {
        self.0.lock().unpoisoned().wake_first(&Awaited::Work, || Wake::Work);
    }

    /// Wakes the requests that applied changes concern.
    pub(super) fn notify(&self, changes: &[Change]) {
        let mut registry = self.0.lock().unpoisoned();
        for change in changes {
            if registry.waiting.is_empty() {
                return;
            }
            let object = &change.key.object;
            match (&change.key.entry, &change.kind) {
                (None, ChangeKind::Put(value)) => {
                    if let Some(ticket) = &value.attachment {
                        let grant = Awaited::Grant(object.clone(), ticket.clone());
                        while registry.wake_first(&grant, || Wake::Granted(granted(change))) {}
                    }
                    registry.wake_first(&Awaited::Work, || Wake::Work);
                }
                (Some(_), ChangeKind::Delete) if ClaimEntry::of(&change.key).is_some() => {
                    registry.wake_first(&Awaited::Work, || Wake::Work);
                }
                _ => {}
            }
        }
    }
}

fn granted(change: &Change) -> Done {
    let Change { revision, created_revision, version, expires_unix_ms, time, .. } = *change;
    let token = Bytes::from(created_revision.to_string());
    Done { revision, created_revision, version, expires_unix_ms, time, value: Some(token) }
}

impl Registry {
    /// Wakes the earliest request that waits for an event. Returns whether there was one.
    fn wake_first(&mut self, awaited: &Awaited, reason: impl FnOnce() -> Wake) -> bool {
        let first = self.waiting.range((awaited.clone(), 0)..).next().map(|(key, _)| key.clone());
        let request = first.filter(|(first, _)| first == awaited).and_then(|key| self.waiting.remove(&key));
        request.is_some_and(|request| request.wake.send(reason()).is_ok())
    }
}

impl Waiting {
    /// Waits for the change. Returns `None` if the replica stops serving. Cancel-safe.
    pub(super) async fn woken(&mut self) -> Option<Wake> {
        (&mut self.woken).await.ok()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut registry = self.waiters.0.lock().unpoisoned();
        registry.waiting.remove(&self.key);
        // Pass on a wake-up that this request did not use.
        if self.woken.try_recv() == Ok(Wake::Work) {
            registry.wake_first(&Awaited::Work, || Wake::Work);
        }
    }
}
