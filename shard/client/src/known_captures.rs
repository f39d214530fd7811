//! The captures of the collections that a client uses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_protocol::model::naming::{Naming, earlier_key, resolve};
use odgm_shard_protocol::object::CollectionName;
use odgm_storage_base::unpoisoned::Unpoisoned;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::names::Resolved;
use super::{Result, Watch};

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

impl Captures {
    /// Returns what an own name means.
    pub(super) fn find(&self, collection: &CollectionName, name: &str) -> Option<Resolved> {
        let key = resolve(collection, &self.namings, name)?;
        Some(Resolved {
            key,
            earlier: earlier_key(collection, &self.namings, name),
            is_series: self.is_series,
        })
    }
}

/// The name that a watch was given, and where it receives its replacement if that is an own name.
pub(super) type Unresolved = (String, oneshot::Sender<Result<Watch>>);

/// The captures of the collections whose metadata was fetched.
#[derive(Debug, Default)]
pub(super) struct KnownCaptures(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: HashMap<CollectionName, Captures>,
    unresolved: HashMap<CollectionName, Vec<Unresolved>>,
}

impl KnownCaptures {
    /// First passes the waiting watches to `resolve`, so that they see the writes to which the captures lead.
    pub(super) fn set(
        &self,
        collection: &CollectionName,
        described: &[Described],
        resolve: impl Fn(&Captures, Unresolved),
    ) {
        let namings = described
            .iter()
            .filter_map(|it| Naming::new(&it.keys, it.strip_prefix == Some(true), it.object_chunks));
        let is_series = described.iter().any(|it| it.series.is_some());
        let captures = Captures { requested: Instant::now(), namings: namings.collect(), is_series };
        let mut state = self.0.lock().unpoisoned();
        state.unresolved.remove(collection).into_iter().flatten().for_each(|watch| resolve(&captures, watch));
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

    /// Returns the captures, or else keeps the watch until they are known.
    pub(super) fn get_or_keep(&self, collection: &CollectionName, watch: Unresolved) -> Option<Captures> {
        let mut state = self.0.lock().unpoisoned();
        let known = state.known.get(collection).cloned();
        if known.is_none() {
            state.unresolved.entry(collection.clone()).or_default().push(watch);
        }
        known
    }

    /// Returns whether a watch still waits for the captures.
    pub(super) fn is_awaited(&self, collection: &CollectionName) -> bool {
        let state = self.0.lock().unpoisoned();
        state.unresolved.get(collection).into_iter().flatten().any(|(_, watch)| !watch.is_closed())
    }

    /// Lets the waiting watches go on with their patterns.
    pub(super) fn release_watches(&self, collection: &CollectionName) {
        self.0.lock().unpoisoned().unresolved.remove(collection);
    }
}
