//! The captures of the collections that a client uses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use odgm_shard_protocol::model::naming::Naming;
use odgm_shard_protocol::object::CollectionName;
use odgm_storage_base::unpoisoned::Unpoisoned;
use serde::Deserialize;

/// The age at which captures are fetched again.
const MAX_AGE: Duration = Duration::from_secs(5);

/// The part of a capture in `@meta` that decides on names.
#[derive(Deserialize)]
pub(super) struct Described {
    keys: String,
    strip_prefix: Option<bool>,
    object_chunks: Option<u32>,
    series: Option<serde::de::IgnoredAny>,
}

#[derive(Debug, Clone)]
pub(super) struct Captures {
    requested: Instant,
    pub(super) namings: Arc<[Naming]>,
    pub(super) is_series: bool,
}

/// Waits for the captures of a collection.
pub(super) type Waiter = dyn Fn(&Captures) + Send + Sync;

/// The captures of the collections whose metadata was fetched.
#[derive(Debug, Default)]
pub(super) struct KnownCaptures(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: HashMap<CollectionName, Captures>,
    waiters: Vec<(CollectionName, Weak<Waiter>)>,
}

impl KnownCaptures {
    /// Tells the waiters before anything else can use the captures.
    pub(super) fn set(&self, collection: &CollectionName, described: &[Described]) {
        let namings = described
            .iter()
            .filter_map(|it| Naming::new(&it.keys, it.strip_prefix == Some(true), it.object_chunks));
        let is_series = described.iter().any(|it| it.series.is_some());
        let captures = Captures { requested: Instant::now(), namings: namings.collect(), is_series };
        let mut state = self.0.lock().unpoisoned();
        let waiters = state.waiters.extract_if(.., |(name, _)| name == collection);
        waiters.filter_map(|(_, waiter)| waiter.upgrade()).for_each(|waiter| waiter(&captures));
        state.known.insert(collection.clone(), captures);
    }

    pub(super) fn forget(&self, collection: &CollectionName) {
        self.0.lock().unpoisoned().known.remove(collection);
    }

    /// Also returns whether the caller must fetch them again.
    pub(super) fn get(&self, collection: &CollectionName) -> Option<(Captures, bool)> {
        let mut state = self.0.lock().unpoisoned();
        let known = state.known.get_mut(collection)?;
        let is_due = known.requested.elapsed() >= MAX_AGE;
        if is_due {
            known.requested = Instant::now();
        }
        Some((known.clone(), is_due))
    }

    /// Returns the captures, or else tells the waiter once they are known, unless it has been dropped.
    pub(super) fn get_or_wait(&self, collection: &CollectionName, waiter: &Arc<Waiter>) -> Option<Captures> {
        let mut state = self.0.lock().unpoisoned();
        let known = state.known.get(collection).cloned();
        if known.is_none() {
            state.waiters.retain(|(_, waiter)| waiter.strong_count() > 0);
            state.waiters.push((collection.clone(), Arc::downgrade(waiter)));
        }
        known
    }
}
