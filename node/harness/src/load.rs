//! Clients that keep a cluster busy, write down every answer, and check all of them.
//!
//! Workers read and change a few objects for some seconds, then others; each object's history must then have an order that
//! explains it. Watchers of each partition must see every change once and in order. At the end everything that there is must
//! be as the histories ended, through every node.

mod audit;
mod connection;
mod fill;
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

use odgm_shard::object::CollectionName;
use odgm_transport::login::Login;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

pub use connection::Connection;
pub use fill::fill;
pub use record::Record;
pub use worker::Shared;
pub use workload::Workload;

use self::watcher::Sight;
use self::worker::Worker;
use crate::eventually;

/// Watchers of each partition.
const WATCHERS: u32 = 2;
/// How long a healthy cluster may take to answer all that clients still wait for.
const ENDING: Duration = Duration::from_secs(300);

/// How much the clients do.
#[derive(Debug, Clone)]
pub struct LoadOptions {
    /// The collection that they use: of kind `raft`, and empty.
    pub collection: CollectionName,
    /// How many partitions it has.
    pub partitions: u32,
    /// How many clients write and read.
    pub clients: usize,
    /// What they do is drawn from this.
    pub seed: u64,
    /// Between two operations of a client, at most.
    pub pause: Duration,
    /// How the clients log in.
    pub login: Login,
}

/// Clients at work.
#[derive(Debug)]
pub struct Load {
    endpoints: Vec<String>,
    login: Login,
    shared: Arc<Shared>,
    workers: JoinSet<()>,
    closing: JoinHandle<()>,
    watchers: JoinSet<()>,
    sights: Vec<(u32, Arc<Sight>)>,
    end: watch::Sender<bool>,
}

/// The figures of a load that has ended. Violations are in the [`Record`].
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// How often operations of a kind ended how.
    pub operations: BTreeMap<String, BTreeMap<&'static str, u64>>,
    /// Objects whose history was checked, and their operations.
    pub checked: (u64, u64),
    /// Objects that are there at the end.
    pub objects: usize,
    /// Changes of each partition.
    pub revisions: Vec<u64>,
    /// What the watchers saw.
    pub events: Events,
}

/// What watchers saw.
#[derive(Debug, Default, Serialize)]
pub struct Events {
    /// How many there were.
    pub watchers: usize,
    /// Events that came as they happened.
    pub live: u64,
    /// Events that came out of the history.
    pub replayed: u64,
    /// How often a watcher came back.
    pub resumed: u64,
}

impl Load {
    /// Starts the clients of a cluster whose nodes are at these endpoints. The history goes into `dir`.
    ///
    /// # Errors
    /// When the file can't be made.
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
        Ok(Load { endpoints, login, shared, workers, closing, watchers, sights, end })
    }

    /// What the clients share, with their record.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// How many changes were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        let outcomes = self.shared.record.outcomes();
        outcomes.iter().filter(|((_, outcome), _)| *outcome == "acknowledged").map(|(_, count)| count).sum()
    }

    /// Waits until so many more changes are acknowledged.
    pub async fn await_changes(&self, more: u64) {
        let wanted = self.acknowledged() + more;
        eventually("clients get on", async || self.acknowledged() >= wanted).await;
    }

    /// Waits until all that was done so far is read again and checked.
    pub async fn await_checked(&self) {
        let (present, mut closed) = (self.shared.workload.present(), self.shared.closed.subscribe());
        let checked = tokio::time::timeout(ENDING, closed.wait_for(|closed| *closed > present)).await;
        assert!(checked.is_ok(), "the objects of the clients can't be read");
    }

    /// Stops the clients, and checks what the cluster holds.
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
            Ok(Err(error)) => record.violated(format!("the check of the histories failed: {error}")),
            Err(_) => record.violated(format!("clients are not answered {ENDING:?} after the end")),
        }
        let mut summary = self.read_all().await;
        self.compare_events(&mut summary).await;
        self.end.send_replace(true);
        while self.watchers.join_next().await.is_some() {}
        summary.checked = record.checked();
        for ((kind, outcome), count) in record.outcomes() {
            summary.operations.entry(kind.to_owned()).or_insert_with(BTreeMap::new).insert(outcome, count);
        }
        if let Err(error) = record.flush() {
            record.violated(format!("the history can't be written: {error}"));
        }
        summary
    }

    /// Reads everything through each node: all must give the same.
    async fn read_all(&self) -> Summary {
        let mut summary = Summary::default();
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            let mut connection = Connection::new(std::slice::from_ref(endpoint), &self.login, 0);
            match audit::read_all(&self.shared, &mut connection, ENDING).await {
                Ok(told) if number == 0 => (summary.revisions, summary.objects) = told,
                Ok(told) if told == (summary.revisions.clone(), summary.objects) => {}
                Ok((revisions, objects)) => {
                    let told = format!("{endpoint} tells of {objects} objects at {revisions:?}");
                    let before = (summary.objects, &summary.revisions);
                    self.shared.record.violated(format!("{told}, not of {before:?}"));
                }
                Err(error) => {
                    self.shared
                        .record
                        .violated(format!("what there is can't be read at {endpoint}: {error:#}"));
                }
            }
            connection.close().await;
        }
        summary
    }

    async fn compare_events(&self, summary: &mut Summary) {
        let record = &self.shared.record;
        summary.revisions.resize(self.shared.workload.partitions as usize, 0);
        // The comparison below reports the events that are missing then.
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
