//! The subscriptions of a node: one per capture, however many of its partitions have a replica here. Each
//! sample goes to the inbox of its partition.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, RwLock};

use odgm_shard_protocol::object::{CollectionName, GroupId, Partition, Value};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::session::{Declaration, Sample};

use super::inbox::{Budgets, CaptureInbox};
use super::publishers::Publishers;
use super::sample::{Arrival, DropReason};
use crate::cluster::capture::Capture;
use crate::containment::contain;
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
    publishers: Arc<Publishers>,
    now: fn() -> Arrival,
    inboxes: Mutex<BTreeMap<GroupId, Arc<CaptureInbox>>>,
    /// By key expression, and whether it is a series.
    subscriptions: Mutex<BTreeMap<(String, bool), Subscription>>,
}

#[derive(Debug)]
struct Subscription {
    /// Replaced without subscribing again, which could lose or repeat samples.
    route: Arc<RwLock<Route>>,
    _declared: Box<dyn Declaration>,
    _publishers: Option<Box<dyn Declaration>>,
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
        let pair = || [bytes; 2].map(Budget::new);
        let budgets = Budgets { serving: pair(), holding: pair() };
        CaptureRouter {
            session,
            budgets,
            counts: Arc::default(),
            publishers: Arc::default(),
            now,
            inboxes: Mutex::default(),
            subscriptions: Mutex::default(),
        }
    }

    /// Returns the counts of stored and dropped samples.
    pub fn write_counts(&self) -> &WriteCounts {
        &self.counts
    }

    /// Returns the inbox of a replica.
    pub fn inbox(&self, group: GroupId, collection: &CollectionName) -> Arc<CaptureInbox> {
        let new = || {
            CaptureInbox::new(
                self.counts.of(collection),
                self.budgets.clone(),
                self.publishers.clone(),
                self.now,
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
        former.values().for_each(|inbox| inbox.set_captures(&[]));
        let mut subscriptions = self.subscriptions.lock().unpoisoned();
        subscriptions.retain(|keys, _| routes.contains_key(keys));
        let mut outcome = Ok(());
        for (keys, route) in routes {
            match subscriptions.get(&keys) {
                Some(subscription) => *subscription.route.write().unpoisoned() = route,
                None => match self.subscribe(route) {
                    Ok(subscription) => drop(subscriptions.insert(keys, subscription)),
                    Err(error) => outcome = Err(error),
                },
            }
        }
        outcome
    }

    fn subscribe(&self, route: Route) -> odgm_transport::Result<Subscription> {
        let keys = route.capture.keys().clone();
        let watch = self.session.watch(&route.capture.caches(), self.publishers.handler());
        let _publishers = watch
            .inspect_err(|error| tracing::warn!(%keys, %error, "failed to watch for advanced publishers"))
            .ok();
        let route = Arc::new(RwLock::new(route));
        let current = route.clone();
        let deliver = Arc::new(move |sample| current.read().unpoisoned().deliver(sample));
        Ok(Subscription { route, _publishers, _declared: self.session.subscribe(&keys, deliver)? })
    }
}

impl Route {
    fn deliver<'a>(&'a self, Sample { key, payload, encoding, attachment, timestamp }: Sample) {
        let value = payload.map(|payload| Value { payload, encoding, attachment });
        if self.capture.series.is_some() && (value.is_none() || key.contains('*')) {
            return;
        }
        let time = timestamp.map(|timestamp| timestamp.time);
        if key.contains('*') {
            let offer = |inbox: &Arc<CaptureInbox>| {
                inbox.offer_wildcard(self.capture.clone(), key.clone(), value.clone());
            };
            return self.layouts.values().flat_map(HashMap::values).for_each(offer);
        }
        let Ok(stored) = contain(|| self.capture.stored_key(&key)) else { return };
        let Some(stored) = stored else {
            // The key has no partition, and only one node should count it.
            let first = self.layouts.values().filter_map(|inboxes| inboxes.get(&Partition(0)));
            let counting = first.filter(|inbox| inbox.role() != Role::Following);
            return counting.for_each(|inbox| DropReason::KeyTooLong.count(&inbox.counts, 1));
        };
        let of_layout = |(partitions, inboxes): (&u32, &'a HashMap<_, _>)| {
            inboxes.get(&self.capture.partitioner.partition(&stored.object, *partitions))
        };
        let mut inboxes = self.layouts.iter().filter_map(of_layout);
        if let Some(first) = inboxes.next() {
            inboxes.for_each(|inbox: &Arc<CaptureInbox>| {
                inbox.offer_sample(&self.capture, stored.clone(), value.clone(), time)
            });
            first.offer_sample(&self.capture, stored, value, time);
        }
    }
}
