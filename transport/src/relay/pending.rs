//! Limits the number of handshakes in progress, so that clients that disappear cannot lock others out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::unpoisoned::Unpoisoned;

/// Timeout of the TLS and zenoh handshakes combined.
const DEADLINE: Duration = Duration::from_secs(10);
/// Age at which a handshake can be evicted by a new one when no slot is free. Until then the new one waits;
/// otherwise a burst of connections would evict each other and none would finish.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Pending {
    limit: usize,
    slots: Mutex<Slots>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct Slots {
    next: u64,
    /// Oldest first.
    taken: BTreeMap<u64, (Instant, CancellationToken)>,
}

/// A permit for one handshake.
#[derive(Debug)]
pub(super) struct Slot {
    pending: Arc<Pending>,
    number: u64,
    displaced: CancellationToken,
}

impl Pending {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Pending { limit, slots: Mutex::default(), freed: Notify::new() })
    }

    /// Acquires a slot. With a single caller, waits for at most [`GRACE`].
    pub(super) async fn admit(self: &Arc<Self>) -> Slot {
        loop {
            match self.try_admit() {
                Ok(slot) => return slot,
                Err(until) => drop(tokio::time::timeout_at(until, self.freed.notified()).await),
            }
        }
    }

    /// Aborts all handshakes in progress.
    pub(super) fn displace_all(&self) {
        self.slots.lock().unpoisoned().taken.values().for_each(|(_, displaced)| displaced.cancel());
    }

    /// Acquires a slot, or returns the time at which one can be evicted.
    pub(super) fn try_admit(self: &Arc<Self>) -> Result<Slot, Instant> {
        let (mut slots, now) = (self.slots.lock().unpoisoned(), Instant::now());
        if slots.taken.len() >= self.limit
            && let Some(oldest) = slots.taken.first_entry()
        {
            if now < oldest.get().0 + GRACE {
                return Err(oldest.get().0 + GRACE);
            }
            oldest.remove().1.cancel();
        }
        slots.next += 1;
        let (number, displaced) = (slots.next, CancellationToken::new());
        slots.taken.insert(number, (now, displaced.clone()));
        Ok(Slot { pending: self.clone(), number, displaced })
    }
}

impl Slot {
    /// Runs a handshake. Returns `None` if it times out or is evicted.
    pub(super) async fn run<T>(self, handshake: impl Future<Output = T>) -> Option<T> {
        self.displaced.run_until_cancelled(tokio::time::timeout(DEADLINE, handshake)).await?.ok()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pending.slots.lock().unpoisoned().taken.remove(&self.number);
        self.pending.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn oldest_stalled_handshake_is_evicted() {
        let (pending, begun) = (Pending::new(2), Instant::now());
        let oldest = tokio::spawn(pending.admit().await.run(std::future::pending::<()>()));
        let second = tokio::spawn(pending.admit().await.run(std::future::pending::<()>()));
        assert_eq!(pending.admit().await.run(async { 7 }).await, Some(7));
        assert_eq!((oldest.await.unwrap(), begun.elapsed()), (None, GRACE));
        assert_eq!((second.await.unwrap(), begun.elapsed()), (None, DEADLINE));
    }
}
