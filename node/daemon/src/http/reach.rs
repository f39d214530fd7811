//! Which partitions of an event stream respond to this node. Silence alone does not tell an idle partition from an
//! unavailable one, so each watched partition is probed, once for all of its streams.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::error::HttpError;

/// A partition is unavailable if it does not respond for this long, which exceeds an election. Together with the pause,
/// it is less than the deadline of a watch, so a stream knows the cause when its watch fails.
const DEADLINE: Duration = Duration::from_secs(6);
/// The timeout of one attempt, which may have gone to a frozen node.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The range of the pause between two probes, in milliseconds.
const PAUSE_MS: Range<u64> = 2_000..3_500;

/// The probes of all streams of a node.
#[derive(Debug)]
pub(super) struct Probes {
    client: GridClient,
    running: Mutex<HashMap<(CollectionName, Partition), Weak<Probe>>>,
}

/// The probes of one stream.
pub(super) struct Probed(BTreeMap<Partition, Arc<Probe>>);

/// The result of the probes of one stream.
#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) available: Vec<Partition>,
    pub(super) unavailable: Vec<Partition>,
}

/// Probes one partition until it is dropped.
#[derive(Debug)]
struct Probe {
    /// `None` until the first result.
    responds: watch::Receiver<Option<bool>>,
    _task: JoinSet<()>,
}

impl Probes {
    pub(super) fn new(client: &GridClient) -> Self {
        Probes { client: client.with_timeouts(DEADLINE, ATTEMPT), running: Mutex::default() }
    }

    /// Returns once each partition has a result.
    pub(super) async fn of(&self, collection: &CollectionName, partitions: Vec<Partition>) -> Probed {
        self.running.lock().unpoisoned().retain(|_, probe| probe.strong_count() > 0);
        let probes: BTreeMap<_, _> =
            partitions.into_iter().map(|it| (it, self.share(collection, it))).collect();
        for probe in probes.values() {
            // Fails only when the runtime shuts down.
            let _ = probe.responds.clone().wait_for(Option::is_some).await;
        }
        Probed(probes)
    }

    fn share(&self, collection: &CollectionName, partition: Partition) -> Arc<Probe> {
        let mut running = self.running.lock().unpoisoned();
        let shared = running.entry((collection.clone(), partition)).or_default();
        shared.upgrade().unwrap_or_else(|| {
            let (results, responds) = watch::channel(None);
            let mut task = JoinSet::new();
            task.spawn(keep_probing(self.client.clone(), collection.clone(), partition, results));
            let probe = Arc::new(Probe { responds, _task: task });
            *shared = Arc::downgrade(&probe);
            probe
        })
    }
}

async fn keep_probing(
    client: GridClient,
    collection: CollectionName,
    partition: Partition,
    results: watch::Sender<Option<bool>>,
) {
    let position = BTreeMap::from([("from".to_owned(), "now".to_owned())]);
    loop {
        let reply = client.replay_raw((&collection, partition), "**", &position).await;
        // A final refusal is a response too, and the watch reports it.
        let has_failed = reply.is_err_and(|error| HttpError::from(error).refusal.code.retry());
        results.send_replace(Some(!has_failed));
        tokio::time::sleep(Duration::from_millis(rand::random_range(PAUSE_MS))).await;
    }
}

impl Probed {
    pub(super) fn reach(&self) -> Reach {
        let responds = |partition: &Partition| *self.0[partition].responds.borrow() == Some(true);
        let (available, unavailable) = self.0.keys().copied().partition(responds);
        Reach { available, unavailable }
    }
}

impl Reach {
    /// Returns whether some partitions respond and others do not.
    pub(super) fn is_partial(&self) -> bool {
        !self.available.is_empty() && !self.unavailable.is_empty()
    }

    /// Describes the unavailable partitions, if there are any.
    pub(super) fn outage(&self) -> Option<Refusal> {
        let message = match (self.unavailable.as_slice(), self.available.len()) {
            ([], _) => return None,
            ([partition], _) => format!("the node cannot reach partition {partition}"),
            (_, 0) => "the node cannot reach the collection".to_owned(),
            (some, others) => {
                format!("the node cannot reach {} of {} partitions", some.len(), some.len() + others)
            }
        };
        let numbers = |partitions: &[Partition]| partitions.iter().map(|it| it.0).collect::<Vec<_>>();
        let refusal = Refusal::new(Code::Unavailable, message);
        Some(
            refusal
                .with("unavailable", numbers(&self.unavailable))
                .with("available", numbers(&self.available)),
        )
    }
}
