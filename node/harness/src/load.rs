//! Clients that put load on a cluster, record every reply, and check all of them.
//!
//! Workers read and change a few objects for some seconds, then move on to others. The history of each object
//! must be linearizable. The watchers of each partition must see every change once and in order. At the end,
//! every node must return the final state of the histories.

mod audit;
mod connection;
mod coordinator;
mod fill;
mod keeper;
mod record;
mod versions;
mod watcher;
mod worker;
mod workload;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odgm_checker::coordination;
use odgm_shard_client::{Cache, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_transport::login::Login;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

pub use connection::Connection;
pub use coordinator::{COORDINATION_COLLECTIONS, SAMPLES};
pub use fill::fill;
pub use record::Record;
pub use worker::Shared;
pub use workload::Workload;

use self::coordinator::{Coordinator, ROLES};
use self::watcher::Sight;
use self::worker::Worker;
use crate::eventually;

/// Number of watchers per partition.
const WATCHERS: u32 = 2;
/// How long a healthy cluster may take to answer all outstanding requests.
const ENDING: Duration = Duration::from_secs(300);

/// The parameters of a load.
#[derive(Debug, Clone)]
pub struct LoadOptions {
    /// The collection to use. It must be of kind `raft` and empty.
    pub collection: CollectionName,
    /// Number of partitions of the collection.
    pub partitions: u32,
    /// Number of clients that write and read.
    pub clients: usize,
    /// The seed for the clients' random choices.
    pub seed: u64,
    /// Maximum pause between two operations of a client.
    pub pause: Duration,
    /// The login of the clients.
    pub login: Login,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    endpoints: Vec<String>,
    login: Login,
    shared: Arc<Shared>,
    workers: JoinSet<()>,
    /// Whether some of the workers use locks, work queues and merges.
    coordinates: bool,
    closing: JoinHandle<()>,
    watchers: JoinSet<()>,
    sights: Vec<(u32, Arc<Sight>)>,
    end: watch::Sender<bool>,
    /// The watcher of a collection that is repartitioned, with its client.
    cache: Option<(GridClient, Cache)>,
}

/// The statistics of a finished load. Violations are in the [`Record`].
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// Number of operations by kind and outcome.
    pub operations: BTreeMap<String, BTreeMap<&'static str, u64>>,
    /// Number of objects whose history was checked, and of their operations.
    pub checked: (u64, u64),
    /// Number of objects that exist at the end.
    pub objects: usize,
    /// Number of changes per partition.
    pub revisions: Vec<u64>,
    /// Number of grants, finished items and merged fields.
    pub coordination: BTreeMap<&'static str, u64>,
    /// Statistics of the watchers.
    pub events: Events,
}

/// Statistics of the watchers.
#[derive(Debug, Default, Serialize)]
pub struct Events {
    /// Number of watchers.
    pub watchers: usize,
    /// Number of events received live.
    pub live: u64,
    /// Number of events replayed from the history.
    pub replayed: u64,
    /// Number of times a watcher resumed.
    pub resumed: u64,
}

impl Load {
    /// Starts the clients against the nodes at these endpoints. The history is written to `dir`.
    ///
    /// # Errors
    /// Fails if the history file cannot be created.
    pub fn start(endpoints: Vec<String>, dir: &Path, options: LoadOptions) -> std::io::Result<Self> {
        let LoadOptions { collection, partitions, clients, seed, pause, login } = options;
        let shared = Arc::new(Shared {
            workload: Workload::new(collection, partitions, clients),
            record: Record::create(dir, partitions)?,
            stop: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            closed: watch::Sender::new(0),
        });
        let connection = |first: usize| Connection::new(&endpoints, &login, first);
        let (mut workers, mut watchers, mut sights) = (JoinSet::new(), JoinSet::new(), Vec::new());
        for number in 0..clients {
            workers.spawn(Worker::new(number, connection(number), shared.clone(), seed, pause).run());
        }
        let end = watch::Sender::new(false);
        for number in 0..WATCHERS * partitions {
            let (partition, sight) = (number / WATCHERS, Arc::new(Sight::default()));
            let drawn = (partition, seed.wrapping_add(1 + u64::from(number)));
            let connection = connection(number as usize);
            watchers.spawn(watcher::run(drawn, connection, shared.clone(), sight.clone(), end.subscribe()));
            sights.push((partition, sight));
        }
        let closing = tokio::spawn(audit::close_generations(shared.clone(), connection(0)));
        Ok(Load {
            endpoints,
            login,
            shared,
            workers,
            coordinates: false,
            closing,
            watchers,
            sights,
            end,
            cache: None,
        })
    }

    /// Adds clients that use locks, work queues and merges in the [`COORDINATION_COLLECTIONS`].
    pub fn coordinate(&mut self, seed: u64) {
        self.coordinates = true;
        keeper::spawn(&mut self.workers, &self.endpoints, &self.login, &self.shared);
        for (number, role) in ROLES.into_iter().enumerate() {
            let connection = Connection::new(&self.endpoints, &self.login, number);
            self.workers.spawn(Coordinator::new(number, connection, self.shared.clone(), seed).run(role));
        }
    }

    /// Prepares for changes of the number of partitions. A cache replaces the watchers of single partitions.
    pub async fn expect_repartitions(&mut self) {
        self.watchers.shutdown().await;
        self.sights.clear();
        self.shared.record.expect_repartitions();
        let mut connection = Connection::new(&self.endpoints, &self.login, 0);
        let client = connection.client().await.expect("the nodes are running").clone();
        let cache =
            client.collection(self.shared.workload.collection.as_str()).unwrap().cache("*").await.unwrap();
        self.cache = Some((client, cache));
    }

    /// Returns the state shared by the clients, including their record.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns the number of acknowledged changes.
    pub fn acknowledged(&self) -> u64 {
        let outcomes = self.shared.record.outcomes();
        outcomes.iter().filter(|((_, outcome), _)| *outcome == "acknowledged").map(|(_, count)| count).sum()
    }

    /// Waits until `more` additional changes are acknowledged.
    pub async fn await_changes(&self, more: u64) {
        let wanted = self.acknowledged() + more;
        eventually("clients make progress", async || self.acknowledged() >= wanted).await;
    }

    /// Waits until all objects used so far have been read again and checked.
    pub async fn await_checked(&self) {
        let (present, mut closed) = (self.shared.workload.present(), self.shared.closed.subscribe());
        let checked = tokio::time::timeout(ENDING, closed.wait_for(|closed| *closed > present)).await;
        assert!(checked.is_ok(), "timed out reading the clients' objects");
    }

    /// Stops the clients and checks the contents of the cluster.
    pub async fn finish(mut self) -> Summary {
        let shared = self.shared.clone();
        let record = &shared.record;
        shared.stop.store(true, Ordering::SeqCst);
        let ending = async {
            while let Some(worker) = self.workers.join_next().await {
                if let Err(error) = worker {
                    record.violated(format!("a client failed: {error}"));
                }
            }
            shared.gone.store(true, Ordering::SeqCst);
            (&mut self.closing).await
        };
        match tokio::time::timeout(ENDING, ending).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => record.violated(format!("failed to check the histories: {error}")),
            Err(_) => {
                record.violated(format!("clients still had no reply {ENDING:?} after the load stopped"))
            }
        }
        let mut summary = self.read_all().await;
        match &self.cache {
            None => self.compare_events(&mut summary).await,
            Some((client, cache)) => {
                if let Err(error) = audit::compare_cache(&shared, client, cache, ENDING).await {
                    record.violated(format!("the cache differs: {error:#}"));
                }
            }
        }
        if self.coordinates {
            self.check_coordination(&mut summary).await;
        }
        self.end.send_replace(true);
        while self.watchers.join_next().await.is_some() {}
        summary.checked = record.checked();
        for ((kind, outcome), count) in record.outcomes() {
            summary.operations.entry(kind.to_owned()).or_insert_with(BTreeMap::new).insert(outcome, count);
        }
        if let Err(error) = record.flush() {
            record.violated(format!("failed to write the history: {error}"));
        }
        summary
    }

    /// Reads everything through each node; all nodes must return the same result.
    async fn read_all(&self) -> Summary {
        let mut summary = Summary::default();
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            let mut connection = Connection::new(std::slice::from_ref(endpoint), &self.login, 0);
            match audit::read_all(&self.shared, &mut connection, ENDING).await {
                Ok(told) if number == 0 => (summary.revisions, summary.objects) = told,
                Ok(told) if told == (summary.revisions.clone(), summary.objects) => {}
                Ok((revisions, objects)) => {
                    let told = format!("{endpoint} reports {objects} objects at {revisions:?}");
                    let before = (summary.objects, &summary.revisions);
                    self.shared.record.violated(format!("{told}, expected {before:?}"));
                }
                Err(error) => {
                    self.shared
                        .record
                        .violated(format!("failed to read all objects at {endpoint}: {error:#}"));
                }
            }
            connection.close().await;
        }
        summary
    }

    async fn check_coordination(&self, summary: &mut Summary) {
        let (record, connection) = (&self.shared.record, Connection::new(&self.endpoints, &self.login, 0));
        let auditor = Coordinator::new(ROLES.len(), connection, self.shared.clone(), 0);
        if tokio::time::timeout(ENDING, auditor.audit()).await.is_err() {
            record.violated(format!("a lock, queue or document was still unusable after {ENDING:?}"));
        }
        let observations = record.observations();
        coordination::check(&observations).into_iter().for_each(|wrong| record.violated(wrong));
        summary.coordination = coordination::count(&observations);
    }

    async fn compare_events(&self, summary: &mut Summary) {
        let record = &self.shared.record;
        summary.revisions.resize(self.shared.workload.partitions as usize, 0);
        // On timeout, the comparison below reports the missing events.
        audit::await_sights(&self.sights, &summary.revisions, ENDING).await;
        let (acknowledged, possible) = record.changes();
        summary.events = Events { watchers: self.sights.len(), ..Events::default() };
        for (partition, sight) in &self.sights {
            let at = *partition as usize;
            let wrong = audit::compare(&acknowledged[at], &possible, &sight.told(), summary.revisions[at]);
            for wrong in wrong {
                record.violated(format!("a watcher of partition {partition}: {wrong}"));
            }
            let counted = sight.counted();
            summary.events.live += counted.live;
            summary.events.replayed += counted.replayed;
            summary.events.resumed += counted.resumed;
        }
    }
}
