//! The locks, queues and mirrors in the partitions that this node serves. They are read only when somebody asks, within
//! one budget for all partitions, and the result is shared by all who ask soon after.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_node_mirror::board::Board;
use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::replication::{MaintainedBy, Role};
use odgm_shard_server::state::census::Census;
use odgm_storage::unpoisoned::Unpoisoned;

use crate::member::Member;
use crate::member::table::RunningReplica;
use crate::reports::applications::Inventory;
use crate::reports::mirrors;

/// The number of objects that each step of a census may read in all partitions, and at least in each.
const OBJECTS: usize = 10_000;
const MIN_OBJECTS: usize = 20;
/// Maximum number of locks, of claims, and of failed items, that are named in all collections.
const NAMED: usize = 500;
/// A result is reused for this multiple of the time that it took, within these bounds.
const REUSE_FACTOR: u32 = 20;
const REUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));
/// Maximum age of a result that stands in for a reading that is not complete yet.
const MAX_AGE: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub(crate) struct InventoryCache {
    /// Held during a reading, so that a hanging disk blocks only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
    last: Mutex<Option<Reading>>,
    /// The running syncs, which store their status only when their state changes.
    pub(crate) board: Mutex<Board>,
}

#[derive(Debug, Clone)]
struct Reading {
    /// The result is valid only for these, or two nodes would count a partition that has moved.
    groups: Vec<GroupId>,
    ended: Instant,
    reused_for: Duration,
    inventory: Arc<Inventory>,
}

impl InventoryCache {
    /// Returns `None` if there is no result within the timeout. The reading then continues for the next caller.
    pub(crate) async fn get(self: &Arc<Self>, member: &Member, timeout: Duration) -> Option<Arc<Inventory>> {
        let served = member.shards.visible().into_iter();
        let (groups, replicas): (Vec<_>, Vec<_>) = served
            .filter(|(_, running)| running.replica.state.status().borrow().role == Role::Serving)
            .unzip();
        let last = || self.last.lock().unpoisoned().clone().filter(|last| last.groups == groups);
        let refresh = async {
            let turn = self.reading.clone().lock_owned().await;
            if last().is_some_and(|last| last.ended.elapsed() < last.reused_for) {
                return;
            }
            let (cache, groups, records) = (self.clone(), groups.clone(), member.records());
            let reading = tokio::task::spawn_blocking(move || {
                let (_turn, began) = (turn, Instant::now());
                let mut inventory = read(&replicas, &records);
                mirrors::refresh(
                    &mut inventory.mirrors,
                    &cache.board.lock().unpoisoned(),
                    odgm_transport::uptime::now(),
                );
                let reused_for = (began.elapsed() * REUSE_FACTOR).clamp(REUSE.0, REUSE.1);
                *cache.last.lock().unpoisoned() = Some(Reading {
                    groups,
                    ended: Instant::now(),
                    reused_for,
                    inventory: Arc::new(inventory),
                });
            });
            let _ = reading.await;
        };
        let _ = tokio::time::timeout(timeout, refresh).await;
        last().filter(|last| last.ended.elapsed() < MAX_AGE).map(|last| last.inventory)
    }
}

/// Reads the small partitions first, so that the large ones share what those leave of the budget.
fn read(replicas: &[Arc<RunningReplica>], records: &ClusterMap) -> Inventory {
    let ordered = replicas
        .iter()
        .filter(|it| it.replica.state.capabilities().maintained_by == MaintainedBy::ServingReplica);
    let mut sized: Vec<_> = ordered
        .map(|it| (it.replica.state.view().usage().map_or(u64::MAX, |usage| usage.keys), it))
        .collect();
    sized.retain(|(keys, running)| *keys > 0 || running.replica.state.view().revision() > 0);
    sized.sort_by_key(|(keys, _)| *keys);
    let (mut collections, mut found, mut budget) = (BTreeMap::<_, Census>::new(), Vec::new(), OBJECTS);
    for (done, (keys, running)) in sized.iter().enumerate() {
        let limit = (budget / (sized.len() - done)).max(MIN_OBJECTS);
        budget = budget.saturating_sub((*keys).min(limit as u64) as usize);
        let (view, time) = (running.replica.state.view(), running.replica.state.log_time());
        let sum = collections.entry(running.collection.clone()).or_default();
        // The storage layer reports its own failures.
        match Census::take(&view, &time.horizon(0), limit) {
            Ok(census) => sum.add(census),
            Err(_) => (sum.locks.is_partial, sum.queue.is_partial) = (true, true),
        }
        let (now_ms, limit) =
            (time.unix_ms.saturating_sub(time.ahead_ms), OBJECTS.saturating_sub(found.len()));
        found.extend(mirrors::read(&running.collection, &view, records, now_ms, limit).unwrap_or_default());
    }
    let naming = collections
        .values()
        .filter(|census| census.locks.held + census.queue.claimed + census.queue.failed > 0)
        .count();
    for census in collections.values_mut() {
        census.locks.named.truncate(NAMED.div_ceil(naming.max(1)));
        census.queue.claims.truncate(NAMED.div_ceil(naming.max(1)));
        census.queue.failures.truncate(NAMED.div_ceil(naming.max(1)));
    }
    Inventory { taken: odgm_transport::uptime::now(), collections, mirrors: found }
}
