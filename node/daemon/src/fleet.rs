//! `ROOT/@fleet`: the reports of the robots that sync with this cluster, or are mirrored into it.
//!
//! The node that serves the system shard answers them from memory. It stores them in that shard in the background,
//! so that its successor also knows the robots that are offline.

mod clones;
mod record;
mod register;
mod roster;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::fleet::{AS_LOGIN, origin};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::map::{FLEET_FORMAT, FLEET_OBJECT};
use odgm_shard_server::cluster::{ClusterMap, formats, records};
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard_server::state::{Command, ObjectView, Operation, Outcome, Selection, Step};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Declaration, Query, QueryHandler, Sample};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) use self::record::Record;
use self::register::{Register, Scope};
pub(crate) use self::roster::Adoption;
use crate::clients::endpoint::{ClientEndpoint, refuse};
use crate::clients::request;
use crate::member::Member;
use crate::member::system::SystemShard;
use crate::reports::fleet::Robot;

/// The intervals at which changes are stored, and mere contact.
const CHANGE_INTERVAL: Duration = Duration::from_secs(60);
const CONTACT_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between two rounds of writes, and between two attempts to start serving.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping node waits for the last write.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of records in a transaction.
const BATCH: usize = 64;

/// This node's view of the robots.
#[derive(Debug)]
pub(crate) struct Fleet {
    member: Arc<Member>,
    /// `None` unless this node serves the system shard.
    register: Mutex<Option<Register>>,
    /// Notified when a sync reports for the first time.
    added: Notify,
    /// Held during each change of the stored records, so that no write in flight undoes a removal.
    pub(crate) writing: tokio::sync::Mutex<()>,
}

/// Accepts reports whenever this node serves the system shard. Runs until it is cancelled.
pub(crate) async fn serve(fleet: Arc<Fleet>, clients: Arc<ClientEndpoint>) {
    let Some(system) = fleet.member.system() else { return };
    let mut status = system.raft.status();
    loop {
        let term = status.wait_for(|now| now.role == Role::Serving).await.map(|now| now.term);
        let Ok(term) = term else { return };
        let deposed =
            async { status.wait_for(|now| now.role != Role::Serving || now.term != term).await.is_ok() };
        let leading = async {
            match fleet.take_over(&system, &clients).await {
                Ok(_declared) => fleet.keep_stored(&system).await,
                Err(error) => tracing::warn!(%error, "failed to serve @fleet; will retry"),
            }
            sleep(PAUSE).await;
        };
        tokio::select! {
            is_running = deposed => if !is_running { return },
            () = leading => {}
        }
        *fleet.register.lock().unpoisoned() = None;
    }
}

impl Fleet {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Fleet {
            member,
            register: Mutex::default(),
            added: Notify::new(),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the robots. Like the next two methods, it fails unless this node serves the system shard.
    pub(crate) fn robots(&self) -> Result<Vec<Robot>, Refusal> {
        let map = self.member.records();
        let find = |wanted: &str| {
            map.collections.iter().find(|(name, _)| name.as_str() == wanted).map(|(_, it)| &it.record)
        };
        self.with(|register| {
            register.forget_outdated_lags(|name| find(name).map(|it| origin(it.origin())));
            register.robots(self.member.now(), |name| {
                find(name).is_some_and(|it| it.role() != CollectionRole::Standby)
            })
        })
    }

    /// Returns the keys in the system shard of the syncs that `robot` lists.
    pub(crate) fn keys_of(&self, robot: &Robot) -> Result<Vec<ObjectKey>, Refusal> {
        self.with(|register| register.keys_of(robot))
    }

    /// Forgets the syncs whose keys the caller has deleted from the system shard.
    pub(crate) fn forget(&self, keys: &[ObjectKey]) -> Result<(), Refusal> {
        self.with(|register| register.remove(keys))
    }

    /// Returns the roster of a collection, unless it still has the tag `known`.
    pub(crate) fn roster(&self, collection: &str, known: Option<&str>) -> Result<serde_json::Value, Refusal> {
        self.with(|register| roster::list(register.records(), collection, known))
    }

    /// Applies and stores changes of the roster of another site.
    pub(crate) async fn adopt(
        &self,
        system: &SystemShard,
        collection: &str,
        Adoption { add, forget }: Adoption,
    ) -> Result<(), Refusal> {
        if !may_store(&self.member.records()) {
            return Err(Refusal::new(
                Code::Unsupported,
                "robots are adopted only once the upgrade is finalized",
            ));
        }
        let turn = self.writing.lock().await;
        let is_forgotten =
            |it: &&Record| it.is_adopted && it.collection == collection && forget.contains(&it.name());
        let keys: Vec<_> =
            self.with(|register| register.records().filter(is_forgotten).map(Record::key).collect())?;
        if !keys.is_empty() {
            write(system, keys.iter().map(|key| Step::Delete { key: key.clone() }).collect()).await?;
            self.forget(&keys)?;
        }
        let (now, unix_ms) = (self.member.now(), unix_ms(CoreRuntime::wall_clock()));
        self.with(|register| add.into_iter().try_for_each(|record| register.adopt(record, now, unix_ms)))??;
        drop(turn);
        self.store(system, Scope::Changed).await
    }

    /// Stores the last reports, for a node that is about to stop.
    pub(crate) async fn flush(&self) {
        if let Some(system) =
            self.member.system().filter(|it| it.serves() && may_store(&self.member.records()))
        {
            let outcome = timeout(STOP_TIMEOUT, self.store(&system, Scope::All)).await;
            if !matches!(outcome, Ok(Ok(()))) {
                tracing::debug!(?outcome, "failed to store the last reports of robots");
            }
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Register) -> T) -> Result<T, Refusal> {
        let done = self.register.lock().unpoisoned().as_mut().map(work);
        done.ok_or_else(|| Refusal::new(Code::Busy, "the list of robots is not loaded yet"))
    }

    /// Loads the stored records, and declares the keys.
    async fn take_over(
        self: &Arc<Self>,
        system: &SystemShard,
        clients: &ClientEndpoint,
    ) -> anyhow::Result<Vec<Box<dyn Declaration>>> {
        system.raft.read_barrier().await?;
        let stored = read(&system.raft.view())?;
        let register = Register::load(stored, self.member.now(), unix_ms(CoreRuntime::wall_clock()));
        *self.register.lock().unpoisoned() = Some(register);
        let plane = format!("{}/@fleet/", self.member.config.cluster.root);
        let keys = [format!("{plane}**"), format!("{plane}**{AS_LOGIN}*")];
        let fleet = self.clone();
        let handler: QueryHandler = Arc::new(move |query: Query| match fleet.accept(&plane, &query) {
            Ok(reply) => query.respond(Ok(reply)),
            Err(refusal) => refuse(query, refusal),
        });
        let declare =
            |keys| request::declare(clients, keys, false, handler.clone()).map_err(anyhow::Error::msg);
        keys.into_iter().map(declare).collect()
    }

    fn accept(&self, plane: &str, query: &Query) -> Result<Sample, Refusal> {
        let path = query.key.as_str().strip_prefix(plane).unwrap_or_default();
        let payload = query.payload.as_deref().unwrap_or_default();
        let record = Record::parse(path, payload, unix_ms(CoreRuntime::wall_clock()))?;
        if !self.member.records().collections.keys().any(|name| name.as_str() == record.collection) {
            let code = if self.member.awaits_collection(&record.collection) {
                Code::Unavailable
            } else {
                Code::NoCollection
            };
            return Err(Refusal::new(code, format!("no collection {:?}", record.collection)));
        }
        if self.with(|register| register.insert(record, self.member.now()))?? {
            self.added.notify_one();
        }
        let payload = Some(Bytes::new());
        Ok(Sample {
            key: query.key.clone(),
            payload,
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        })
    }

    /// Stores the records as they become due. Without robots, it sets no timer.
    async fn keep_stored(&self, system: &SystemShard) {
        if system.map().wait_for(|map| may_store(map)).await.is_err() {
            return;
        }
        let mut changes_due = Instant::now() + CHANGE_INTERVAL;
        let mut contacts_due = Instant::now() + CONTACT_INTERVAL;
        loop {
            let has_robots = self.with(|register| !register.is_empty()).unwrap_or(false);
            let scope = tokio::select! {
                () = self.added.notified() => Scope::New,
                () = sleep_until(changes_due), if has_robots => {
                    changes_due = Instant::now() + CHANGE_INTERVAL;
                    Scope::Changed
                }
                () = sleep_until(contacts_due), if has_robots => {
                    contacts_due = Instant::now() + CONTACT_INTERVAL;
                    Scope::All
                }
            };
            if let Err(error) = self.store(system, scope).await {
                tracing::warn!(%error, "failed to store the reports of robots; will retry");
            }
            sleep(PAUSE).await;
        }
    }

    /// Cancel-safe: a record stays due until its write is acknowledged.
    async fn store(&self, system: &SystemShard, scope: Scope) -> Result<(), Refusal> {
        let _turn = self.writing.lock().await;
        let due = self.with(|register| register.unstored(scope, self.member.now()))?;
        for batch in due.chunks(BATCH) {
            write(system, batch.iter().map(|record| records::put::<Record>(record.key(), record)).collect())
                .await?;
            self.with(|register| register.mark_stored(batch))?;
        }
        Ok(())
    }
}

async fn write(system: &SystemShard, then: Vec<Step>) -> Result<(), Refusal> {
    let operation = Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() };
    match system.raft.write(Command { rid: None, operation }).await? {
        Outcome::Txn(_) => Ok(()),
        outcome => Err(Refusal::new(Code::Internal, format!("unexpected outcome: {outcome:?}"))),
    }
}

/// Returns the roster of a collection, from the records of a stopped node.
pub(crate) fn roster_in(records: &[Record], collection: &str) -> serde_json::Value {
    roster::list(records.iter(), collection, None)
}

fn may_store(map: &ClusterMap) -> bool {
    formats::common_formats(map) >= FLEET_FORMAT
}

/// Skips a record that cannot be parsed: the next report of its robot replaces it.
pub(crate) fn read(view: &ObjectView) -> odgm_shard_server::Result<Vec<Record>> {
    let selection = Selection::new([vec![FLEET_OBJECT, "*"]]);
    let mut found = Vec::new();
    for row in view.list(&selection, None) {
        found.extend(records::parse::<Record>(&row?.1.value.payload));
    }
    Ok(found)
}
