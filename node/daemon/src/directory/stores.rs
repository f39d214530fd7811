//! This node's on-disk state: its [`CompositeStorage`] and its [`Identity`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::cluster::program::ONE_JOURNAL;
use odgm_shard_server::cluster::tombstones::TombstonesSpec;
use odgm_shard_server::replication::raft::{RaftRouter, ReplicaData};
use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_shard_server::replication::{ChangeSink, ReplicaParts};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::state::ObjectTable;
use odgm_storage::composite::{CompositeStorage, DataBackend, Health};
use odgm_storage::disk::{Disk, RealDisk};
use odgm_storage::log::AppendOnlyLogStorage;

use super::attempt::Attempt;
use super::losses::Losses;
use crate::config::{Configuration, LogBackend, MemoryLimit};
use crate::directory::identity::Identity;
use crate::directory::{installation, succession};

/// The marker file with which an operator indicates that the data directory was restored from an earlier
/// copy.
pub(crate) const RESTORED: &str = "restored";

/// The storage of one node.
#[derive(Debug)]
pub(crate) struct Stores {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) log: Arc<dyn AppendOnlyLogStorage>,
    pub(crate) storage: Arc<CompositeStorage>,
    /// The directory of the replicas that existed when the storage was opened; `None` if there were none.
    pub(crate) old_data: Option<PathBuf>,
    pub(crate) losses: Losses,
    pub(crate) salvage: Attempt,
    /// Whether versions before 0.4 can no longer start on this directory.
    has_one_journal: AtomicBool,
    opened: Instant,
}

impl Stores {
    /// Opens the data directory of a node, creating it if necessary. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if another process uses the directory, different backends wrote it, or a layer cannot be opened.
    pub(crate) fn open(config: &Configuration) -> anyhow::Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let dir = config.node.data_dir.clone();
        let opened = Instant::now();
        let clock = Arc::new(move || opened.elapsed());
        let storage = CompositeStorage::open(disk.clone(), &dir, config.storage_options(), clock)
            .with_context(|| format!("data directory {} (node.data_dir)", dir.display()))?;
        check_may_start(&dir)?;
        installation::reset_if_scheduled(&disk, &dir, &storage)?;
        let log = storage.log().clone();
        storage.memory().set_limit(config.memory_budget(MemoryLimit::of_this_process().as_ref()));
        let losses = Losses::open(disk.clone(), &dir).context("reading the losses")?;
        let (salvage, has_one_journal) = Default::default();
        let mut stores =
            Stores { disk, dir, log, storage, old_data: None, losses, salvage, has_one_journal, opened };
        stores.check_log_is_complete(config)?;
        stores.old_data = stores.find_replicas()?;
        if let Ok(Some(identity)) = Identity::read(&stores.dir) {
            stores.allow_formats(identity.format);
        }
        Ok(stores)
    }

    /// Lets the storage use these formats, which the identity of the directory must require already. Returns whether
    /// the replicas may now be journaled in the log, and could not before.
    pub(crate) fn allow_formats(&self, formats: u32) -> bool {
        if formats >= ONE_JOURNAL {
            self.storage.exclude_earlier_versions(odgm_shard_server::state::payloads);
        }
        formats >= ONE_JOURNAL && !self.has_one_journal.swap(true, Ordering::Relaxed)
    }

    /// Makes the log of the node the only journal of a replica, if the formats allow it. Blocks on disk I/O.
    pub(crate) fn journal_in_log(
        &self,
        group: GroupId,
        replica: ReplicaId,
        kind: Replication,
    ) -> odgm_storage::Result<()> {
        let group = odgm_storage::log::GroupId(group.0);
        match kind {
            _ if !self.has_one_journal.load(Ordering::Relaxed) => Ok(()),
            Replication::Raft => {
                self.storage.shard(group, replica.0).map(|shard| shard.data().write_behind())
            }
            _ => self.storage.journal_in_log(group, replica.0),
        }
    }

    /// Prevents replicas from voting if they may have lost acknowledged entries.
    ///
    /// With the `memory_log` backend, the log is lost at every restart, so the node gets a new identity and
    /// new replicas. With `sync: none`, a machine crash may lose the tail of the log, so the replicas are
    /// marked as incomplete and do not vote until they have caught up. Those without a Raft log are marked as
    /// renumbered.
    fn check_log_is_complete(&self, config: &Configuration) -> anyhow::Result<()> {
        if config.storage.log.backend == LogBackend::MemoryLog {
            Identity::forget(&self.disk, &self.dir)?;
            self.storage.give_up_replicas()?;
            return Ok(());
        }
        let boot = boot_id();
        if !self.storage.log_kept(&boot)? {
            let replicas = self.storage.mark_incomplete()?;
            tracing::warn!(
                replicas,
                "the machine stopped before all writes had reached the disk (storage.log.sync: none): \
                 missing entries will be recovered from other replicas; without another replica, the last \
                 writes may be lost"
            );
        }
        let durability = config.write_options().durability;
        let replicas = self.storage.note_durability(durability, &boot).context("recording the boot id")?;
        if replicas > 0 {
            tracing::warn!(
                replicas,
                "the machine stopped before all writes had reached the disk (storage.data.sync: none): the last \
 writes may be lost, and their collections get a new incarnation"
            );
        }
        self.storage.note_boot(&boot).context("recording the boot id")
    }

    /// Opens the guard against restored data directories, and consumes the operator's marker file. Blocks on
    /// disk I/O.
    pub(crate) fn volume_guard(&self, router: &RaftRouter<CoreRuntime>) -> anyhow::Result<Arc<VolumeGuard>> {
        let guard = VolumeGuard::open(self.disk.clone(), &self.dir, router)
            .with_context(|| format!("reading the generation of {}", self.dir.display()))?;
        let mark = self.dir.join(RESTORED);
        if mark.is_file() {
            guard.declare_restored();
            guard.save().context("saving the recovery state")?;
            let removed = self.disk.remove(&mark).and_then(|()| self.disk.sync_dir(&self.dir));
            removed.with_context(|| format!("removing {}", mark.display()))?;
        }
        Ok(guard)
    }

    /// Returns the directory that holds replicas, whether in use or set aside. Their presence prevents
    /// bootstrapping a new cluster.
    fn find_replicas(&self) -> anyhow::Result<Option<PathBuf>> {
        for holder in [self.dir.join("shards"), self.dir.join("damaged").join("shards")] {
            let replicas = match self.disk.list(&holder) {
                Err(odgm_storage::Error::NotFound { .. }) => continue,
                listed => listed.with_context(|| format!("listing {}", holder.display()))?,
            };
            if !replicas.is_empty() {
                return Ok(Some(holder));
            }
        }
        Ok(None)
    }

    /// Fails if the node has replicas and its system shard has never voted. A node without peers would start a new
    /// cluster around them. Blocks on disk I/O.
    pub(crate) fn check_log_exists(&self) -> odgm_storage::Result<()> {
        let system = odgm_storage::log::GroupId(GroupId::SYSTEM.0);
        if self.storage.replicas()?.iter().all(|(group, _)| *group == system)
            || self.log.group(system)?.vote().is_some()
        {
            return Ok(());
        }
        Err(odgm_storage::Error::Corrupt {
            path: self.dir.join("log"),
            offset: 0,
            what: "log: files are missing".to_owned(),
        })
    }

    /// Opens the storage of one replica, creating it if necessary. Blocks on disk I/O.
    pub(crate) fn replica(
        &self,
        group: GroupId,
        replica: ReplicaId,
        sink: ChangeSink,
    ) -> anyhow::Result<ReplicaParts> {
        let shard = self
            .storage
            .shard(odgm_storage::log::GroupId(group.0), replica.0)
            .with_context(|| format!("replica {replica} of group {group}"))?;
        let data = shard.data().clone();
        // A replica stores a vote before it applies anything, and all groups share the files of the log.
        let has_lost_log = group == GroupId::SYSTEM
            && shard.log().vote().is_none()
            && ObjectTable::open(data.clone())?.applied().is_some();
        anyhow::ensure!(
            !has_lost_log,
            "files of the log in {} are missing: put them back, or start the node with an empty directory and run \
             `odgm node replace`",
            self.dir.display()
        );
        Ok(ReplicaParts {
            group,
            replica,
            log: shard.log().clone(),
            snapshots: shard.snapshots().clone(),
            retain: self.storage.options().snapshot.retain,
            data: match shard.backend() {
                DataBackend::Fjall => ReplicaData::Checkpointed(data),
                DataBackend::Memory => ReplicaData::Exported(data),
            },
            dir: shard.checkpoints().to_owned(),
            sink,
            tombstones: TombstonesSpec::default().retain.duration(),
        })
    }

    /// Whether entries that a replica acknowledged may be missing. Blocks on disk I/O.
    pub(crate) fn is_incomplete(&self, group: GroupId, replica: ReplicaId) -> anyhow::Result<bool> {
        let marked = self.storage.is_incomplete(odgm_storage::log::GroupId(group.0), replica.0);
        marked.with_context(|| format!("replica {replica} of group {group}"))
    }

    /// Clears the incomplete flag of a replica that has caught up, or whose group continues without the
    /// missing entries. Blocks on disk I/O.
    pub(crate) fn set_complete(&self, group: GroupId, replica: ReplicaId) -> anyhow::Result<()> {
        let unmarked = self.storage.set_complete(odgm_storage::log::GroupId(group.0), replica.0);
        unmarked.with_context(|| format!("replica {replica} of group {group}"))
    }

    /// Deletes a replica. Returns `false` if its files are still open. Blocks on disk I/O.
    pub(crate) fn remove_replica(&self, group: GroupId, replica: ReplicaId) -> anyhow::Result<bool> {
        match self.storage.remove_shard(odgm_storage::log::GroupId(group.0), replica.0) {
            Ok(()) => Ok(true),
            Err(odgm_storage::Error::Locked { .. }) => Ok(false),
            Err(error) => Err(error).with_context(|| format!("removing replica {replica} of group {group}")),
        }
    }

    /// Lists the replicas on disk, whether open or not. Blocks on disk I/O.
    pub(crate) fn replicas(&self) -> anyhow::Result<Vec<(GroupId, ReplicaId)>> {
        let found = self.storage.replicas().context("listing the replicas on disk")?;
        Ok(found.into_iter().map(|(group, replica)| (GroupId(group.0), ReplicaId(replica))).collect())
    }

    /// Checks every layer. Blocks on disk I/O.
    pub(crate) fn check(&self) -> Health {
        self.storage.check(self.opened.elapsed())
    }
}

/// Refuses a directory whose recovery is unfinished, or whose cluster was recovered without it.
fn check_may_start(dir: &Path) -> anyhow::Result<()> {
    // `Identity::open` reports a damaged file, unless the node discards its identity first.
    let Ok(Some(identity)) = Identity::read(dir) else { return Ok(()) };
    anyhow::ensure!(
        !identity.recovering,
        "the recovery of {0} was interrupted: run `odgm recover --data {0} --yes` again",
        dir.display()
    );
    match identity.membership.and_then(|membership| succession::recorded(dir, membership.cluster)) {
        Some(successor) => Err(anyhow::Error::msg(succession::refusal(dir, successor))),
        None => Ok(()),
    }
}

/// Identifies the current boot of the operating system. If the boot id is unavailable, each node start counts
/// as a new boot.
fn boot_id() -> String {
    odgm_transport::platform::boot_id()
        .map_or_else(|| uuid::Uuid::new_v4().to_string(), |id| id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SyncPolicy;
    use odgm_storage::log::{EntryKind, LogEntry, LogPosition, wait_durable};

    const GROUP: GroupId = GroupId(7);

    fn config(dir: &std::path::Path) -> Configuration {
        let mut config = Configuration::default();
        config.node.data_dir = dir.to_owned();
        config.storage.log.sync = SyncPolicy::None;
        config.storage.log.segment_bytes = crate::config::Size::mib(1);
        config
    }

    /// Writes an entry and simulates a machine crash: the log is not closed, and a different boot id is
    /// recorded.
    fn stop_with_the_machine(stores: &Stores) {
        Identity::open(&stores.disk, &stores.dir).unwrap();
        let shard = stores.storage.shard(odgm_storage::log::GroupId(GROUP.0), 1).unwrap();
        let position = LogPosition { term: 1, index: 1 };
        let entry = LogEntry { position, kind: EntryKind::Normal, payload: "x".into() };
        wait_durable(|durable| shard.log().append(vec![entry], durable)).unwrap();
        stores.storage.note_boot("an earlier one").unwrap();
    }

    fn is_incomplete(stores: &Stores) -> bool {
        stores.is_incomplete(GROUP, ReplicaId(1)).unwrap()
    }

    #[test]
    fn node_keeps_its_identity_after_a_machine_crash_and_flags_incomplete_replicas() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let stores = Stores::open(&config).unwrap();
        assert_eq!(stores.old_data, None);
        stop_with_the_machine(&stores);
        let identity = Identity::read(dir.path()).unwrap();
        drop(stores);
        for _ in 0..2 {
            // The second start is in the same boot, and the flag still applies.
            let stores = Stores::open(&config).unwrap();
            let log = stores.log.group(odgm_storage::log::GroupId(GROUP.0)).unwrap();
            assert_eq!(log.state().last.map(|last| last.index), Some(1));
            assert_eq!(Identity::read(dir.path()).unwrap(), identity);
            assert!(is_incomplete(&stores));
        }
        let stores = Stores::open(&config).unwrap();
        stores.set_complete(GROUP, ReplicaId(1)).unwrap();
        drop(stores);
        assert!(!is_incomplete(&Stores::open(&config).unwrap()));
    }

    #[test]
    fn process_exit_loses_no_data_passed_to_the_operating_system() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let stores = Stores::open(&config).unwrap();
        stop_with_the_machine(&stores);
        stores.storage.note_boot(&boot_id()).unwrap();
        drop(stores);
        assert!(!is_incomplete(&Stores::open(&config).unwrap()));
    }

    #[test]
    fn a_volume_that_moves_to_another_machine_after_a_clean_stop_has_lost_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let stores = Stores::open(&config).unwrap();
        stop_with_the_machine(&stores);
        stores.storage.close().unwrap();
        drop(stores);
        assert!(!is_incomplete(&Stores::open(&config).unwrap()));
    }

    #[test]
    fn machine_crash_after_a_clean_restart_may_lose_data() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let stores = Stores::open(&config).unwrap();
        stop_with_the_machine(&stores);
        stores.storage.close().unwrap();
        drop(stores);
        let stores = Stores::open(&config).unwrap();
        stores.storage.note_boot("an earlier one").unwrap();
        drop(stores);
        assert!(is_incomplete(&Stores::open(&config).unwrap()));
    }

    #[test]
    fn node_that_syncs_its_log_loses_nothing_in_a_machine_crash() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        config.storage.log.sync = SyncPolicy::Batch;
        stop_with_the_machine(&Stores::open(&config).unwrap());
        assert!(!is_incomplete(&Stores::open(&config).unwrap()));
    }

    #[test]
    fn existing_data_is_detected_whether_in_use_or_set_aside() {
        for below in ["shards/7-1", "damaged/shards/7-1"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(dir.path().join(below)).unwrap();
            assert!(Stores::open(&config(dir.path())).unwrap().old_data.is_some(), "{below}");
        }
    }
}
