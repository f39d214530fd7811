//! Notes which keys of a replica change while it is being copied.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;

use crate::replication::ChangeSink;
use crate::state::Change;
use crate::{Error, Result};

/// Maximum number of changed keys that wait to be sent.
const MAX_KEYS: usize = 1 << 20;

/// The changed keys of one replica. Notes nothing unless a [`Source`](super::Source) exists.
#[derive(Debug, Default)]
pub struct ChangeTracker(Mutex<Option<Tracked>>);

#[derive(Debug)]
struct Tracked {
    session: u64,
    /// All changes up to this revision are noted, or precede the session.
    revision: u64,
    /// The keys, or why they are not known.
    keys: std::result::Result<BTreeSet<ObjectKey>, &'static str>,
}

impl ChangeTracker {
    /// Returns a sink that shows the replica's changes to this tracker, and passes them on to `next`.
    pub fn sink(self: &Arc<Self>, next: ChangeSink) -> ChangeSink {
        let tracker = self.clone();
        Arc::new(move |changes| {
            if let Some(tracked) = &mut *tracker.0.lock().unpoisoned() {
                changes.iter().for_each(|change| tracked.note(change));
            }
            next(changes);
        })
    }

    /// Replaces any earlier session. `revision` is read under the lock, so that no later change is missed.
    pub(super) fn start(&self, session: u64, revision: impl FnOnce() -> u64) {
        let mut tracked = self.0.lock().unpoisoned();
        *tracked = Some(Tracked { session, revision: revision(), keys: Ok(BTreeSet::new()) });
    }

    pub(super) fn stop(&self, session: u64) {
        self.0.lock().unpoisoned().take_if(|tracked| tracked.session == session);
    }

    /// Removes and returns the changed keys, with the revision up to which they are complete.
    pub(super) fn take(&self, session: u64) -> Result<(BTreeSet<ObjectKey>, u64)> {
        match &mut *self.0.lock().unpoisoned() {
            Some(Tracked { session: own, revision, keys }) if *own == session => {
                Ok((std::mem::take(keys.as_mut().map_err(|reason| Error::Busy(reason))?), *revision))
            }
            _ => Err(Error::Busy("another copy of the partition has started")),
        }
    }

    pub(super) fn put_back(&self, session: u64, mut unsent: BTreeSet<ObjectKey>) {
        self.with_keys(session, |keys| {
            // Usually the larger set, which is not copied.
            std::mem::swap(keys, &mut unsent);
            keys.extend(unsent);
        });
    }

    pub(super) fn add(&self, session: u64, key: ObjectKey) {
        self.with_keys(session, |keys| keys.extend([key]));
    }

    fn with_keys(&self, session: u64, change: impl FnOnce(&mut BTreeSet<ObjectKey>)) {
        if let Some(Tracked { session: own, keys: Ok(keys), .. }) = &mut *self.0.lock().unpoisoned()
            && *own == session
        {
            change(keys);
        }
    }
}

impl Tracked {
    fn note(&mut self, change: &Change) {
        match &mut self.keys {
            _ if change.revision <= self.revision => return,
            Ok(_) if change.revision > self.revision + 1 => {
                self.keys = Err("the replica installed a snapshot")
            }
            Ok(keys) if keys.len() >= MAX_KEYS => self.keys = Err("keys change faster than they are copied"),
            Ok(keys) => keys.extend([change.key.clone()]),
            Err(_) => {}
        }
        self.revision = change.revision;
    }
}
