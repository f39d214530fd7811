//! The subscriptions of a node: one per capture, however many of its partitions have a replica here. Each
//! sample goes to the inbox of its partition.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, RwLock};

use odgm_shard_protocol::object::{CollectionName, GroupId, ObjectKey, Partition};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, PublisherId, Sample, Source};
use odgm_transport::{KeyExpr, Session};

use super::earlier_names::Earlier;
use super::inbox::advanced::Signal;
use super::inbox::{Budgets, CaptureInbox};
use super::publishers::{Published, Subject};
use super::reports::{OrphanedKeys, UnorderedKeys};
use super::sample::{Arrival, DropReason};
use super::withdrawn::Withdrawal;
use crate::cluster::capture::Capture;
use crate::containment::contain;
use crate::liveness::Liveness;
use crate::replication::Role;
use crate::runtime::{CoreRuntime, Runtime};
use crate::shard::budget::Budget;
use crate::shard::write_counts::WriteCounts;

/// A replica that is assigned to this node.
#[derive(Debug, Clone)]
pub struct CapturingReplica {
    /// The group of the shard.
    pub group: GroupId,
    /// The collection.
    pub collection: CollectionName,
    /// The partition of the collection.
    pub partition: Partition,
    /// The number of partitions in the collection.
    pub partitions: u32,
    /// The captures of the collection; often none.
    pub captures: Vec<Arc<Capture>>,
}

/// Subscribes to the captured keys of a node's replicas.
#[derive(Debug)]
pub struct CaptureRouter {
    session: Arc<dyn Session>,
    budgets: Budgets,
    counts: Arc<WriteCounts>,
    now: fn() -> Arrival,
    liveness: Option<Arc<Liveness>>,
    inboxes: Mutex<BTreeMap<GroupId, Arc<CaptureInbox>>>,
    orphaned: OrphanedKeys,
    /// By key expression, and whether it is a series.
    subscriptions: Mutex<BTreeMap<(String, bool), Subscription>>,
}

#[derive(Debug)]
struct Subscription {
    /// Replaced without subscribing again, which could lose or repeat samples.
    route: Arc<RwLock<Route>>,
    /// The tokens of the advanced publishers, for the inboxes of a later route. Locked before `route`.
    tokens: Arc<Mutex<BTreeSet<String>>>,
    _declared: [Box<dyn Declaration>; 2],
    _watch: Option<Box<dyn Declaration>>,
}

#[derive(Debug)]
struct Route {
    capture: Arc<Capture>,
    /// The inboxes by number of partitions, of which there are two during a repartition.
    layouts: BTreeMap<u32, HashMap<Partition, Arc<CaptureInbox>>>,
}

impl CaptureRouter {
    /// Creates a router whose serving replicas queue `bytes` of samples, and as much again of the last values of keys.
    /// The other replicas hold the same amounts.
    pub fn new(session: Arc<dyn Session>, bytes: u64) -> Self {
        CaptureRouter::on::<CoreRuntime>(session, bytes)
    }

    /// Like [`CaptureRouter::new`], with the clocks of another runtime.
    pub fn on<R: Runtime>(session: Arc<dyn Session>, bytes: u64) -> Self {
        let now = || Arrival { uptime: R::uptime(), wall: R::wall_clock() };
        let three = || [bytes, bytes, bytes / 4].map(Budget::new);
        let budgets = Budgets { serving: three(), holding: three() };
        CaptureRouter {
            session,
            budgets,
            counts: Arc::default(),
            now,
            liveness: None,
            inboxes: Mutex::default(),
            orphaned: OrphanedKeys::default(),
            subscriptions: Mutex::default(),
        }
    }

    /// Also reports the samples that may have waited in a stalled node. Call it before the first inbox is created.
    #[must_use]
    pub fn with_liveness(self, liveness: Arc<Liveness>) -> Self {
        CaptureRouter { liveness: Some(liveness), ..self }
    }

    /// Returns the counts of stored and dropped samples.
    pub fn write_counts(&self) -> &WriteCounts {
        &self.counts
    }

    /// Returns whether a replica of this node captures keys.
    pub fn is_capturing(&self) -> bool {
        self.inboxes.lock().unpoisoned().values().any(|inbox| inbox.is_capturing())
    }

    /// Returns the collections with keys that have no current value, because their newest samples were dropped.
    pub fn withdrawals(&self) -> Vec<Withdrawal> {
        let mut all = BTreeMap::new();
        for inbox in self.inboxes.lock().unpoisoned().values().filter(|inbox| inbox.is_capturing()) {
            let Some((key, reason, keys)) = inbox.withdrawn.first() else { continue };
            let Some((_, name)) = inbox.capture_of(&key) else { continue };
            let collection = inbox.collection.clone();
            let first = Withdrawal { collection, key: name.to_string(), reason: reason.name(), keys: 0 };
            all.entry(inbox.collection.clone()).or_insert(first).keys += keys;
        }
        all.into_values().collect()
    }

    /// Returns the collections with keys whose values may be outdated, because the order of a sample was unknown.
    pub fn unordered(&self) -> Vec<UnorderedKeys> {
        let (now, inboxes) = ((self.now)().uptime, self.inboxes.lock().unpoisoned());
        self.orphaned.list(inboxes.values().filter(|inbox| inbox.is_capturing()), now)
    }

    /// Returns those keys whose replica on this node has ended. Another should [adopt](CaptureInbox::adopt_unordered) them.
    pub fn orphaned_keys(&self) -> Vec<(CollectionName, Vec<ObjectKey>)> {
        self.orphaned.all((self.now)().uptime)
    }

    /// Forgets orphaned keys that were adopted, or whose collection no longer exists.
    pub fn forget_orphaned(&self, collection: &CollectionName, keys: &[ObjectKey]) {
        self.orphaned.forget(collection, keys);
    }

    /// Returns the inbox of a replica.
    pub fn inbox(&self, group: GroupId, collection: &CollectionName) -> Arc<CaptureInbox> {
        let new = || {
            CaptureInbox::new(
                self.counts.of(collection),
                self.budgets.clone(),
                self.now,
                self.liveness.clone(),
            )
        };
        self.inboxes.lock().unpoisoned().entry(group).or_insert_with(new).clone()
    }

    /// Subscribes for exactly these replicas. May block on the network.
    ///
    /// # Errors
    /// Fails if a subscription cannot be declared. The others are in effect; call it again later.
    pub fn route(&self, replicas: &[CapturingReplica]) -> odgm_transport::Result<()> {
        let (mut routes, mut inboxes) = (BTreeMap::<_, Route>::new(), BTreeMap::new());
        for CapturingReplica { group, collection, partition, partitions, captures } in replicas {
            let inbox = self.inbox(*group, collection);
            inbox.set_captures(captures);
            for capture in captures {
                let route = routes
                    .entry((capture.keys().to_string(), capture.series.is_some()))
                    .or_insert_with(|| {
                        // Alerts on the increase of a counter need its initial value.
                        DropReason::ALL.iter().for_each(|reason| reason.count(&inbox.counts, 0));
                        Route { capture: capture.clone(), layouts: BTreeMap::new() }
                    });
                route.layouts.entry(*partitions).or_default().insert(*partition, inbox.clone());
            }
            inboxes.insert(*group, inbox);
        }
        let mut former = std::mem::replace(&mut *self.inboxes.lock().unpoisoned(), inboxes);
        replicas.iter().for_each(|replica| drop(former.remove(&replica.group)));
        for inbox in former.values().filter(|inbox| inbox.is_capturing()) {
            self.orphaned.add(inbox, (self.now)().uptime);
            inbox.set_captures(&[]);
        }
        let mut subscriptions = self.subscriptions.lock().unpoisoned();
        subscriptions.retain(|keys, _| routes.contains_key(keys));
        let mut outcome = Ok(());
        for (keys, route) in routes {
            match subscriptions.get(&keys) {
                Some(subscription) => {
                    let tokens = subscription.tokens.lock().unpoisoned();
                    tokens.iter().for_each(|token| route.signal(token, Signal::Token { is_alive: true }));
                    *subscription.route.write().unpoisoned() = route;
                }
                None => match self.subscribe(route) {
                    Ok(subscription) => drop(subscriptions.insert(keys, subscription)),
                    Err(error) => outcome = Err(error),
                },
            }
        }
        outcome
    }

    fn subscribe(&self, route: Route) -> odgm_transport::Result<Subscription> {
        let (keys, caches) = (route.capture.keys().clone(), route.capture.caches());
        let route = Arc::new(RwLock::new(route));
        let current = route.clone();
        let deliver = Arc::new(move |sample, source| current.read().unpoisoned().deliver(sample, source));
        let samples = self.session.subscribe_with_sources(&keys, deliver)?;
        let current = route.clone();
        let beat = Arc::new(move |Sample { key, payload, .. }| {
            if let Some(number) = payload.and_then(|it| it[..].try_into().ok()).map(u32::from_le_bytes) {
                current.read().unpoisoned().signal(&key, Signal::Heartbeat { number });
            }
        });
        let heartbeats = self.session.subscribe(&caches, beat)?;
        // Last, so that each sample is either in the cache that a token causes to be checked, or is sent here.
        let tokens = Arc::new(Mutex::new(BTreeSet::new()));
        let (current, alive) = (route.clone(), tokens.clone());
        let announce = Arc::new(move |token: KeyExpr<'static>, is_alive| {
            let mut alive = alive.lock().unpoisoned();
            if is_alive {
                alive.insert(token.to_string())
            } else {
                alive.remove(token.as_str())
            };
            current.read().unpoisoned().signal(&token, Signal::Token { is_alive });
        });
        let _watch = (self.session.watch_publishers(&caches, announce))
            .inspect_err(|error| tracing::warn!(%keys, %error, "failed to watch for advanced publishers"))
            .ok();
        Ok(Subscription { route, tokens, _watch, _declared: [heartbeats, samples] })
    }
}

impl Route {
    fn inboxes_of<'a>(&'a self, key: &'a ObjectKey) -> impl Iterator<Item = &'a Arc<CaptureInbox>> {
        self.layouts.iter().filter_map(|(partitions, inboxes)| {
            inboxes.get(&self.capture.partitioner.partition(&key.object, *partitions))
        })
    }

    /// `cache` is the key of the token or heartbeat.
    fn signal(&self, cache: &str, signal: Signal) {
        let Some((name, id)) = PublisherId::of_cache(cache) else { return };
        let Ok(Some(stored)) = contain(|| self.capture.stored_key(name)) else { return };
        let key = Subject { capture: &self.capture, name, stored: &stored };
        self.inboxes_of(&stored).for_each(|inbox| inbox.offer_signal(key, id, signal));
    }

    /// Clients read an earlier key in place of a captured one without a value, so it must not survive a delete.
    fn delete_earlier_key(&self, name: &KeyExpr<'static>, stored: &ObjectKey) {
        let Some(any) = self.layouts.values().flat_map(HashMap::values).next() else { return };
        if let Ok(Some(key)) = contain(|| any.earlier_key(name)) {
            self.inboxes_of(stored).for_each(|inbox| inbox.note_delete(name));
            self.inboxes_of(&key)
                .for_each(|inbox| inbox.offer_sample(&self.capture, key.clone(), Published::default()));
        }
    }

    fn deliver(&self, sample: Sample, source: Option<Source>) {
        let (name, sample) = Published::new(sample, source);
        if name.contains('*') {
            let offer = |inbox: &Arc<CaptureInbox>| {
                let earlier = sample
                    .value
                    .is_none()
                    .then(|| Earlier::of(&inbox.collection, &inbox.captures.borrow(), &name));
                if earlier.as_ref().is_some_and(|spellings| !spellings.is_empty()) {
                    inbox.note_delete(&name);
                }
                for earlier in [None].into_iter().chain(earlier.into_iter().flatten().map(Some)) {
                    inbox.offer_wildcard(self.capture.clone(), name.clone(), sample.clone(), earlier);
                }
            };
            let layouts = self.layouts.values().filter(|_| self.capture.series.is_none());
            return layouts.flat_map(HashMap::values).for_each(offer);
        }
        let Ok(stored) = contain(|| self.capture.stored_key(&name)) else { return };
        let Some(stored) = stored else {
            // The key has no partition, and only one node should count it.
            let first = self.layouts.values().filter_map(|inboxes| inboxes.get(&Partition(0)));
            let counting = first.filter(|inbox| inbox.role() != Role::Following);
            return counting.for_each(|inbox| DropReason::KeyTooLong.count(&inbox.counts, 1));
        };
        let key = Subject { capture: &self.capture, name: &name, stored: &stored };
        if sample.value.is_none() && self.capture.series.is_none() {
            self.delete_earlier_key(&name, &stored);
        }
        let mut inboxes = self.inboxes_of(&stored);
        if let Some(first) = inboxes.next() {
            inboxes.for_each(|inbox| inbox.offer_published(key, sample.clone()));
            first.offer_published(key, sample);
        }
    }
}
