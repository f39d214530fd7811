//! A simulated node: the state that outlives its process, and the running process, if any.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::Result;
use odgm_shard_server::liveness::Liveness;
use odgm_shard_server::planted::{Bug, planted};
use odgm_shard_server::replication::Role;
use odgm_shard_server::replication::mst::{MST_MESSAGE, MstRouter};
use odgm_shard_server::replication::raft::{RaftRouter, RaftShardOptions};
use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_shard_server::shard::{Budget, CaptureRouter};
use odgm_shard_server::supervision::Request;
use odgm_storage::disk::{Disk, SimDisk};
use odgm_storage::log::{AppendLog, AppendLogOptions, AppendOnlyLogStorage};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::link::{Incoming, IncomingHandler, LinkOptions, Links, PeerId};
use openraft_rt::AsyncRuntime;
use tokio::sync::Notify;

use super::data::{CrashingData, Remains};
use super::disk::ForgivingDisk;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::files::{self, Directories, Files};
use super::host::{Replicas, Supervisor};
use super::life::{self, Life};
use super::plan::Plan;
use super::replica::{Factory, Running, Starting, write_options};
use super::runtime::{LifeTimer, SimulatedRuntime};
use super::surroundings::{Surroundings, name};
use super::{captures, world};

/// How long the committer sleeps when nothing is queued.
const IDLE: Duration = Duration::from_millis(100);

/// A simulated process.
pub(crate) struct Process {
    pub(crate) life: Arc<Life>,
    pub(crate) log: Option<Arc<AppendLog>>,
    pub(super) liveness: Option<Arc<Liveness>>,
    pub(super) captures: Option<Arc<CaptureRouter>>,
    pub(super) factory: Option<Arc<Factory>>,
    pub(super) budget: Arc<Budget>,
    pub(crate) volume: Option<Arc<VolumeGuard>>,
    pub(super) supervisor: Weak<Supervisor>,
    /// Replicas by group, added as they start.
    shards: Arc<Mutex<BTreeMap<u64, Running>>>,
    /// The data layers, which exist before their shards.
    pub(crate) data: Arc<Mutex<BTreeMap<u64, Arc<CrashingData>>>>,
    failure: Arc<Mutex<Option<String>>>,
    directories: Directories,
    /// Additional fsync latency, in microseconds.
    pub(crate) disk_delay: Arc<AtomicU64>,
}

impl Process {
    pub(crate) fn shards(&self) -> BTreeMap<u64, Running> {
        self.shards.lock().unpoisoned().clone()
    }

    /// Returns the reason why the process must exit, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        if let Some(panic) = self.life.take_panics().pop() {
            return Some(format!("a task panicked: {panic}"));
        }
        if let Some(failure) = self.failure.lock().unpoisoned().clone() {
            return Some(failure);
        }
        if let Some(poison) = self.log.as_ref().and_then(|log| log.poisoned()) {
            return Some(format!("the log failed: {poison}"));
        }
        let shards = self.shards.lock().unpoisoned();
        let directories = self.directories.lock().unpoisoned();
        let mut sound = shards
            .iter()
            .filter(|(group, _)| directories.get(group).is_none_or(|directory| directory.damage.is_none()));
        let stopped =
            sound.find(|(_, running)| running.status().role == Role::Stopped && !running.stop.is_cancelled());
        stopped.map(|(group, running)| format!("group {group} stopped: {:?}", running.status().failure))
    }

    /// Issues a read on every replica that believes it is serving, because no client reaches a replica that
    /// is cut off.
    pub(crate) fn probe(&self) {
        if !self.life.is_frozen() {
            let shards = self.shards();
            self.life.enter(|| shards.values().for_each(Running::probe));
        }
    }
}

/// A simulated node.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) disk: SimDisk,
    /// The id of its replicas.
    pub(crate) replica: u64,
    pub(crate) remains: BTreeMap<u64, Remains>,
    pub(crate) directories: Directories,
    pub(crate) process: Option<Process>,
    pub(crate) wall_offset: i64,
    /// Whether a disk fault was injected that may make the process exit.
    pub(crate) tainted: bool,
    /// Whether the disk is full.
    pub(crate) full: bool,
    /// The longest election timeout that the node has run with. A real node stores it in its data directory.
    longest_election: Duration,
}

impl Node {
    pub(crate) fn new(id: u64, plan: &Plan) -> Self {
        let disk = SimDisk::new(plan.seed.wrapping_mul(31).wrapping_add(id));
        Node {
            id,
            disk,
            replica: id,
            remains: BTreeMap::new(),
            directories: Arc::default(),
            process: None,
            wall_offset: 0,
            tainted: false,
            full: false,
            longest_election: Duration::ZERO,
        }
    }

    /// Starts a process on the state that the previous one left.
    pub(crate) fn start(&mut self, around: &Surroundings) {
        assert!(self.process.is_none(), "node already has a running process");
        // A clock drifts by at most 5%, because leases tolerate 10% between two clocks.
        let drifts = around.plan.faults.contains(&Kind::ClockDrift);
        let rate = if drifts { world::between(950_000, 1_050_000) } else { 1_000_000 };
        let life = Life::new(rate, self.wall_offset);
        let mut process = Process {
            life: life.clone(),
            log: None,
            liveness: None,
            captures: None,
            factory: None,
            volume: None,
            supervisor: Weak::new(),
            budget: Budget::new(8 << 20),
            shards: Arc::default(),
            data: Arc::default(),
            failure: Arc::default(),
            directories: self.directories.clone(),
            disk_delay: Arc::default(),
        };
        self.tainted = self.full;
        let started = life.enter(|| self.open(&mut process, around));
        if let Err(error) = started {
            *process.failure.lock().unpoisoned() = Some(format!("process failed to start: {error}"));
        }
        self.process = Some(process);
    }

    fn open(&mut self, process: &mut Process, around: &Surroundings) -> Result<()> {
        let disk: Arc<dyn Disk> = if planted(Bug::IgnoreFailedFsync) {
            Arc::new(ForgivingDisk(self.disk.clone()))
        } else {
            Arc::new(self.disk.clone())
        };
        let options = AppendLogOptions {
            segment_bytes: 64 << 10,
            reserve_segments: 2,
            spare_segments: 2,
            cache_bytes: 32 << 10,
            ..AppendLogOptions::default()
        };
        let log = AppendLog::open_stepped(disk.clone(), Path::new("/log"), options)?;
        process.log = Some(log.clone());
        let wake = Arc::new(Notify::new());
        life::spawn(Life::current(), Box::pin(commit(log.clone(), wake.clone(), process.disk_delay.clone())));

        let timer = Arc::new(LifeTimer(Life::current()));
        let cluster = around.network.session(&name(self.id));
        let front: Arc<dyn Session> = around.front.session(&name(self.id));
        let options = LinkOptions::new("sim", PeerId(self.id), name(self.id), world::random() >> 1);
        let links = Links::open(cluster, timer, options)?;
        let liveness = Liveness::new(links.clone());
        let factory = Arc::new(Factory {
            node: NodeId(self.id),
            raft_router: RaftRouter::new(links.clone()),
            mst_router: MstRouter::with_liveness(liveness.clone()),
            raft: self.raft_options(&around.plan),
            writes: write_options(),
        });
        disk.create_dir_all(Path::new(files::DIR))?;
        let guard = VolumeGuard::open(disk.clone(), Path::new(files::DIR), &factory.raft_router)?;
        let (data, directories) = (process.data.clone(), self.directories.clone());
        let files = Arc::new(Files { node: self.id, around: around.clone(), disk, log, data, directories });
        (1..=around.plan.shards).try_for_each(|group| files.open_data(group, self.remains.get(&group)))?;
        let captures = around
            .plan
            .faults
            .contains(&Kind::SlowTransfer)
            .then(|| captures::subscribe(&front, around, liveness.clone()).map(Arc::new))
            .transpose()?;
        process.captures.clone_from(&captures);
        let starting = Starting {
            replica: self.replica,
            files: files.clone(),
            wake,
            factory: factory.clone(),
            front,
            budget: process.budget.clone(),
            captures,
        };
        let replicas = Arc::new(Replicas {
            starting,
            shards: process.shards.clone(),
            failure: process.failure.clone(),
            resumed: Notify::new(),
        });
        let supervisor = Supervisor::new(replicas.clone(), files, guard.clone(), &factory);
        links.serve(dispatch(
            Arc::downgrade(&liveness),
            Arc::downgrade(&factory),
            Arc::downgrade(&guard),
            Arc::downgrade(&supervisor),
        ));
        process.supervisor = Arc::downgrade(&supervisor);
        life::spawn(Life::current(), Box::pin(replicas.run(supervisor, guard.clone())));
        process.liveness = Some(liveness);
        process.factory = Some(factory);
        process.volume = Some(guard);
        Ok(())
    }

    /// Returns the Raft options for a new process.
    fn raft_options(&mut self, plan: &Plan) -> RaftShardOptions {
        let mut options =
            RaftShardOptions { earlier_election_max: self.longest_election, ..plan.raft.clone() };
        if plan.faults.contains(&Kind::MixedTiming) {
            // A node with long timeouts rarely wins an election, so give them to the first leader.
            let is_first_leader = self.id == 1 && self.longest_election.is_zero();
            let timing = match if is_first_leader { 2 } else { world::below(3) } {
                0 => [50, 200, 300],
                1 => [100, 400, 600],
                _ => [200, 1_600, 2_400],
            };
            [options.heartbeat, options.election_min, options.election_max] =
                timing.map(Duration::from_millis);
        }
        self.longest_election = self.longest_election.max(options.election_max);
        options
    }

    /// Limits further growth of the disk to `bytes`; `None` removes the limit.
    pub(crate) fn set_free_space(&mut self, bytes: Option<u64>) {
        self.full = bytes.is_some();
        self.tainted |= self.full;
        self.disk.set_capacity(bytes.map_or(u64::MAX, |bytes| self.disk.used_bytes() + bytes));
    }

    /// Stops the process. Unsynced data is lost on power loss, but survives a kill.
    pub(crate) fn stop(&mut self, around: &Surroundings, power: Power) {
        let Some(process) = self.process.take() else { return };
        around.network.crash(&name(self.id));
        around.front.crash(&name(self.id));
        let data = process.data.lock().unpoisoned().clone();
        for (group, data) in data {
            let remains = match (around.plan.data_outlives, power) {
                (false, _) => None,
                (true, Power::Lost) => data.after_power_loss().ok(),
                (true, Power::Kept) => data.after_death().ok(),
            };
            match remains {
                Some(remains) => self.remains.insert(group, remains),
                None => self.remains.remove(&group),
            };
        }
        match power {
            Power::Lost => self.disk.crash(),
            // Fork the disk: the copy has the same pages, but not the open files and locks of the dead
            // process.
            Power::Kept => self.disk = self.disk.fork(),
        }
        let life = process.life.clone();
        life.kill();
        life.enter(|| drop(process));
    }

    /// Wipes the disk. The replicas that start afterwards use the id `replica`.
    pub(crate) fn wipe(&mut self, around: &Surroundings, replica: u64) {
        let lost = std::mem::replace(&mut self.disk, SimDisk::new(world::random()));
        files::keep_ledger(&lost, &self.disk).expect("a new disk has no faults");
        self.full = false;
        self.remains.clear();
        self.directories = Arc::default();
        self.replica = replica;
        for group in 1..=around.plan.shards {
            around.oracle.see(Spot { node: self.id, group }, Seen::Wiped);
        }
    }
}

/// Whether power is lost when the process stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    Lost,
    Kept,
}

/// Runs the committer of a log. Each fsync takes time, and writes queued meanwhile share the next one.
async fn commit(log: Arc<AppendLog>, wake: Arc<Notify>, delay: Arc<AtomicU64>) {
    while log.poisoned().is_none() {
        // Check the log after either a wakeup or a timeout.
        let _ = SimulatedRuntime::timeout(IDLE, wake.notified()).await;
        loop {
            let micros = world::between(100, 900) + delay.load(Ordering::Relaxed);
            SimulatedRuntime::sleep(Duration::from_micros(micros)).await;
            life::disk_responds().await;
            if !log.step() {
                break;
            }
        }
    }
}

/// Returns the handler for the messages of the current process.
fn dispatch(
    liveness: Weak<Liveness>,
    factory: Weak<Factory>,
    volume: Weak<VolumeGuard>,
    supervisor: Weak<Supervisor>,
) -> IncomingHandler {
    let deliver = move |incoming: Incoming| {
        let incoming = volume.upgrade()?.admit(incoming)?;
        let incoming = liveness.upgrade()?.receive(incoming)?;
        match (Request::decode(&incoming.payload), incoming.payload.first()) {
            (Some(request), _) => {
                drop(SimulatedRuntime::spawn(supervisor.upgrade()?.answer(request, incoming)))
            }
            (None, Some(&MST_MESSAGE)) => factory.upgrade()?.mst_router.receive(incoming),
            (None, _) => factory.upgrade()?.raft_router.receive(incoming),
        }
        Some(())
    };
    let life = Life::current();
    Arc::new(move |incoming| _ = life::within(life.clone(), || deliver(incoming)))
}
