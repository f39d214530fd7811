//! The recent requests and events of this node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_server::shard::traffic::Interval;
use odgm_storage::unpoisoned::Unpoisoned;

use crate::reports::mirrors::Mirror;
use crate::reports::report::WriteTotals;
use crate::reports::timeline::Timeline;
use crate::reports::writes::RecentWrites;

/// The length of an interval.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// Number of intervals that are kept: five minutes.
pub(crate) const INTERVALS: usize = 150;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Newest first.
    intervals: Mutex<VecDeque<(Interval, WriteTotals)>>,
    pub(crate) writes: Mutex<RecentWrites>,
    pub(crate) timeline: Mutex<Timeline>,
    /// The syncs and mirrors that run inside this node, by collection, prefix and peer.
    pub(crate) syncs: Mutex<BTreeMap<[Option<String>; 3], Mirror>>,
    /// Held while the replicas are read for a report or a scrape, so that a hanging disk blocks only one thread.
    pub(crate) reading: Arc<tokio::sync::Mutex<()>>,
}

impl Activity {
    pub(crate) fn push(&self, interval: Interval, writes: WriteTotals) {
        let mut intervals = self.intervals.lock().unpoisoned();
        intervals.truncate(INTERVALS - 1);
        intervals.push_front((interval, writes));
    }

    pub(crate) fn report_sync(&self, sync: Mirror) {
        self.syncs
            .lock()
            .unpoisoned()
            .insert([Some(sync.collection.clone()), sync.objects.clone(), sync.peer.clone()], sync);
    }

    /// Returns up to `count` intervals, newest first.
    pub(crate) fn last(&self, count: usize) -> (Vec<Interval>, Vec<WriteTotals>) {
        self.intervals.lock().unpoisoned().iter().take(count).cloned().collect()
    }
}
