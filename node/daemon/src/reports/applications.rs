//! What applications do in the cluster, as each node reports it and as the console reads the sum.
//!
//! Reports contain ids and values. [`Applications::redact`] is the one place that removes them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::state::census::Census;
use serde::{Deserialize, Serialize};

use super::mirrors::{MIRROR_STATE, Mirror};
use super::timeline::{self, Event};
use super::writes::Writes;
use crate::config::SYNC_STATE;

/// Maximum number of mirrors, and of slow requests, that are listed.
const LISTED: usize = 100;

/// What is read from the partitions that a node serves.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    /// The uptime to which the durations of the censuses refer.
    pub(crate) taken: Duration,
    pub(crate) collections: BTreeMap<CollectionName, Census>,
    pub(crate) mirrors: Vec<Mirror>,
}

/// The report of one or more nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Applications {
    /// The nodes whose partitions are included.
    pub(crate) nodes: Vec<String>,
    pub(crate) collections: BTreeMap<CollectionName, Census>,
    pub(crate) writes: BTreeMap<CollectionName, Writes>,
    /// Those that lag most come first.
    pub(crate) mirrors: Vec<Mirror>,
    pub(crate) unlisted_mirrors: usize,
    /// Newest first, like the events.
    pub(crate) slow: Vec<SlowRequest>,
    pub(crate) events: Vec<Event>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowRequest {
    pub(crate) node: String,
    pub(crate) age_ms: u64,
    pub(crate) kind: odgm_shard_server::shard::traffic::Kind,
    /// May be a wildcard.
    pub(crate) collection: String,
    /// The part of the key after the collection.
    pub(crate) path: Option<String>,
    /// The time that it was queued, syncing, replicating and applying.
    pub(crate) phases_us: [u64; 4],
}

impl Applications {
    /// Adds up reports, and bounds the lists.
    pub(crate) fn sum(reports: impl IntoIterator<Item = Applications>) -> Self {
        let mut sum = Applications::default();
        for report in reports {
            sum.nodes.extend(report.nodes);
            report
                .collections
                .into_iter()
                .for_each(|(name, it)| sum.collections.entry(name).or_default().add(it));
            report.writes.into_iter().for_each(|(name, it)| sum.writes.entry(name).or_default().add(it));
            sum.mirrors.extend(report.mirrors);
            sum.unlisted_mirrors = sum.unlisted_mirrors.saturating_add(report.unlisted_mirrors);
            sum.slow.extend(report.slow);
            sum.events.extend(report.events);
        }
        // Several nodes may be configured with a sync, of which one runs it.
        let (lag, mut seen) = (|mirror: &Mirror| mirror.lag_ms.unwrap_or(u64::MAX), BTreeSet::new());
        sum.mirrors.sort_by_key(lag);
        sum.mirrors.retain(|it| {
            seen.insert((
                it.is_sync,
                it.collection.clone(),
                it.objects.clone(),
                it.peer.clone().filter(|_| !it.is_sync),
            ))
        });
        sum.mirrors.sort_by_key(|mirror| Reverse(lag(mirror)));
        sum.unlisted_mirrors = sum.unlisted_mirrors.saturating_add(sum.mirrors.len().saturating_sub(LISTED));
        sum.mirrors.truncate(LISTED);
        sum.slow.sort_by_key(|request| request.age_ms);
        sum.slow.truncate(LISTED);
        Applications { events: timeline::merge(sum.events), ..sum }
    }

    /// Removes the ids and values of the collections that a visitor may not read. The figures stay.
    pub(crate) fn redact(&mut self, may_read: impl Fn(&str) -> bool) {
        for (_, census) in self.collections.iter_mut().filter(|(name, _)| !may_read(name.as_str())) {
            (census.locks.named, census.queue.oldest, census.queue.failures) = Default::default();
            census.queue.claims.clear();
        }
        for mirror in &mut self.mirrors {
            if !may_read(&mirror.collection)
                || !may_read(if mirror.is_sync { SYNC_STATE } else { MIRROR_STATE })
            {
                (mirror.objects, mirror.peer, mirror.problem) = (None, None, None);
            }
        }
        for request in self.slow.iter_mut().filter(|request| !may_read(&request.collection)) {
            request.path = None;
        }
    }
}
