//! A connected majority has a leader, both after the leader of hibernating groups loses its links one by one
//! and while responses are slow. Runs in virtual time.
//!
//! `ODGM_CUT_SEEDS` sets the number of schedules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, ObjectId, ObjectKey, ReplicaId, Value};
use odgm_shard_server::cluster::{ReplicaRecord, Replication, ShardRecord};
use odgm_shard_server::replication::mst::MstRouter;
use odgm_shard_server::replication::raft::{RaftRouter, RaftShard, RaftShardOptions, ReadMode, ReplicaData};
use odgm_shard_server::replication::{
    ReplicaParts, Role, ShardFactory, ShardState, ShardStatus, WriteOptions,
};
use odgm_shard_server::state::{Command, Condition, Operation};
use odgm_shard_sim::SimulatedRuntime as Sim;
use odgm_storage::data::memory::MemoryData;
use odgm_storage::disk::RealDisk;
use odgm_storage::log::{AppendOnlyLogStorage, MemoryLog};
use odgm_storage::snapshot::file::FileSnapshots;
use odgm_storage::snapshot::{RetainPolicy, SnapshotStoreOptions};
use odgm_transport::link::{Incoming, LinkOptions, Links, PeerId};
use odgm_transport::sim::{Faults, SimNetwork};
use openraft_rt::{AsyncRuntime, Instant};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

/// Several groups, because they share the node heartbeats.
const GROUPS: u64 = 3;
const NODES: [u64; 3] = [1, 2, 3];
/// Maximum time without a leader: a few election timeouts.
const LIMIT: Duration = Duration::from_secs(8);

type Shard = RaftShard<Sim>;
/// The replicas of a group, by node.
type Group = BTreeMap<u64, Arc<Shard>>;

struct Cluster {
    network: Arc<SimNetwork>,
    links: Vec<Arc<Links>>,
    groups: Vec<Group>,
    _dir: TempDir,
}

impl Cluster {
    async fn start(seed: u64) -> Self {
        Cluster::with_groups(seed, GROUPS).await
    }

    async fn with_groups(seed: u64, groups: u64) -> Self {
        Cluster::with_options(seed, groups, RaftShardOptions::default()).await
    }

    async fn with_options(seed: u64, groups: u64, options: RaftShardOptions) -> Self {
        let timer = Sim::timer();
        let (network, dir) = (SimNetwork::new(seed, timer.clone()), tempfile::tempdir().unwrap());
        let (mut all_links, mut groups) = (Vec::new(), vec![Group::new(); groups as usize]);
        for node in NODES {
            let link = LinkOptions::new("test", PeerId(node), name(node), 1);
            let links = Links::open(network.session(&name(node)), timer.clone(), link).unwrap();
            let router = RaftRouter::<Sim>::new(links.clone());
            let receiving = router.clone();
            links.serve(Arc::new(move |incoming: Incoming| receiving.receive(incoming)));
            let factory = ShardFactory {
                node: NodeId(node),
                raft_router: router,
                mst_router: MstRouter::new(links.clone()),
                raft: options.clone(),
                writes: WriteOptions::default(),
            };
            all_links.push(links);
            let log = MemoryLog::new(1 << 20);
            for (number, group) in (1..).zip(&mut groups) {
                let path = dir.path().join(format!("{node}-{number}"));
                let snapshots =
                    FileSnapshots::open(Arc::new(RealDisk), &path, SnapshotStoreOptions::default());
                let parts = ReplicaParts {
                    group: GroupId(number),
                    replica: ReplicaId(node),
                    log: log.group(odgm_storage::log::GroupId(number)).unwrap(),
                    snapshots: snapshots.unwrap(),
                    retain: RetainPolicy::Latest { count: 1 },
                    data: ReplicaData::Exported(Arc::new(MemoryData::new(1 << 30))),
                    dir: path.with_extension("checkpoints"),
                    sink: Arc::new(|_| {}),
                    tombstones: Duration::ZERO,
                };
                let mut replicas =
                    NODES.map(|node| ReplicaRecord { replica: ReplicaId(node), node: NodeId(node) }).to_vec();
                replicas.rotate_left(usize::from(number % 3 == 0));
                let shard = ShardRecord { group: GroupId(number), founders: replicas.clone(), replicas };
                let opened = Sim::open_replica(&factory, Replication::Raft, parts, shard).await.unwrap();
                group.insert(node, opened.raft.unwrap());
            }
        }
        Cluster { network, links: all_links, groups, _dir: dir }
    }

    async fn stop(self) {
        for shard in self.groups.iter().flat_map(Group::values) {
            shard.close().await;
        }
        self.links.iter().for_each(|links| links.close());
    }
}

fn name(node: u64) -> String {
    format!("n{node}")
}

fn status(shard: &Shard) -> ShardStatus {
    shard.status().borrow().clone()
}

fn put(object: &str, payload: &'static str) -> Command {
    let key = ObjectKey { object: ObjectId::parse(object).unwrap(), entry: None };
    let value = Value { payload: payload.into(), ..Value::default() };
    Command { rid: None, operation: Operation::Put { key, value, ttl_ms: None, condition: Condition::None } }
}

fn leader<'a>(group: &'a Group, among: &[u64]) -> Option<&'a Arc<Shard>> {
    let serving = among.iter().map(|node| &group[node]).filter(|shard| status(shard).role == Role::Serving);
    serving.max_by_key(|shard| status(shard).term)
}

/// Waits until one of these nodes acknowledges a write; returns how long that took.
async fn await_write(group: &Group, among: &[u64], seed: u64) -> Duration {
    let start = <Sim as AsyncRuntime>::Instant::now();
    loop {
        if let Some(leader) = leader(group, among)
            && leader.write(put("alice", "1")).await.is_ok()
        {
            return start.elapsed();
        }
        let replicas = || group.values().map(|shard| (shard.hibernates(), status(shard))).collect::<Vec<_>>();
        assert!(start.elapsed() < LIMIT, "seed {seed}: no leader among {among:?}: {:#?}", replicas());
        Sim::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the longest time that a group took to acknowledge a write after the second link was cut.
async fn lose_both_links(seed: u64) -> Duration {
    let (cluster, mut random) = (Cluster::start(seed).await, StdRng::seed_from_u64(seed));
    for group in &cluster.groups {
        await_write(group, &NODES, seed).await;
    }
    while !cluster.groups.iter().flat_map(Group::values).all(|shard| shard.hibernates()) {
        Sim::sleep(Duration::from_millis(100)).await;
    }
    let isolated = leader(&cluster.groups[0], &NODES).unwrap().replica().0;
    let mut others: Vec<u64> = NODES.into_iter().filter(|node| *node != isolated).collect();
    others.rotate_left(random.random_range(0..2));
    for other in &others {
        // Short pauses coincide with the first election, long ones with the next hibernation.
        let longest = if random.random() { 3_000 } else { 14_000 };
        for _ in 0..2 {
            Sim::sleep(Duration::from_millis(random.random_range(0..longest / 2))).await;
            // A write makes the replica that was disconnected first fall behind.
            let group = &cluster.groups[random.random_range(0..cluster.groups.len())];
            if let Some(leader) = leader(group, &NODES).filter(|_| random.random_ratio(1, 3)).cloned() {
                Sim::spawn(async move { leader.write(put("bob", "1")).await });
            }
        }
        let (isolated, other) = (name(isolated), name(*other));
        match random.random_range(0..4) {
            0 => cluster.network.block(&isolated, &other),
            1 => cluster.network.block(&other, &isolated),
            _ => cluster.network.partition(&[&isolated], &[&other]),
        }
    }
    let writes = cluster.groups.iter().map(|group| await_write(group, &others, seed));
    let longest = futures_util::future::join_all(writes).await.into_iter().max().unwrap();
    cluster.stop().await;
    longest
}

#[test]
fn majority_elects_a_leader_after_a_hibernating_leader_loses_its_links_one_by_one() {
    Sim::with_seed(0).block_on(async {
        let seeds = std::env::var("ODGM_CUT_SEEDS").map_or(5, |seeds| seeds.parse().unwrap());
        let mut longest = Duration::ZERO;
        for seed in 0..seeds {
            longest = longest.max(lose_both_links(seed).await);
        }
        eprintln!("{seeds} schedules: writes were acknowledged at most {longest:?} after the second cut");
    });
}

#[test]
fn leader_keeps_serving_reads_while_responses_take_longer_than_the_heartbeat_interval() {
    Sim::with_seed(0).block_on(async {
        let cluster = Cluster::start(0).await;
        let group = &cluster.groups[0];
        await_write(group, &NODES, 0).await;
        let leader = leader(group, &NODES).unwrap();
        let term = status(leader).term;
        let latency = Duration::from_millis(70)..=Duration::from_millis(130);
        cluster.network.set_faults(Faults { latency, ..Faults::default() });
        for _ in 0..40 {
            leader.read_barrier().await.unwrap();
            Sim::sleep(Duration::from_millis(100)).await;
        }
        leader.write(put("alice", "2")).await.unwrap();
        assert_eq!(status(leader).term, term);
        cluster.stop().await;
    });
}

#[test]
fn the_messages_between_nodes_do_not_grow_with_the_groups_that_serve_reads() {
    Sim::with_seed(0).block_on(async {
        const INTERVALS: u64 = 50;
        let cluster = Cluster::with_groups(0, 40).await;
        for group in &cluster.groups {
            await_write(group, &NODES, 0).await;
        }
        Sim::sleep(Duration::from_secs(1)).await;
        let sent = || cluster.links.iter().map(|links| links.stats().messages_sent).sum::<u64>();
        let before = sent();
        for _ in 0..INTERVALS {
            for group in &cluster.groups {
                leader(group, &NODES).unwrap().read_barrier().await.unwrap();
            }
            Sim::sleep(RaftShardOptions::default().heartbeat).await;
        }
        // A request and a reply for each of the six ordered pairs of nodes.
        assert!(sent() - before <= (INTERVALS + 1) * 12, "{} messages", sent() - before);
        cluster.stop().await;
    });
}

#[test]
fn a_group_elects_a_leader_when_its_leader_stops_on_a_node_that_leads_other_groups() {
    Sim::with_seed(0).block_on(async {
        let mut cluster = Cluster::with_groups(0, 9).await;
        for group in &cluster.groups {
            await_write(group, &NODES, 0).await;
        }
        let leaders: Vec<u64> =
            cluster.groups.iter().map(|group| leader(group, &NODES).unwrap().replica().0).collect();
        let at = leaders
            .iter()
            .position(|node| leaders.iter().filter(|other| *other == node).count() > 1)
            .unwrap();
        Sim::sleep(Duration::from_secs(10)).await;
        cluster.groups[at].remove(&leaders[at]).unwrap().close().await;
        let others: Vec<u64> = cluster.groups[at].keys().copied().collect();
        let waited = await_write(&cluster.groups[at], &others, 0).await;
        assert!(waited < Duration::from_millis(1_300), "{waited:?}");
        cluster.stop().await;
    });
}

#[test]
fn first_listed_replica_becomes_the_leader_of_a_new_raft_group() {
    Sim::with_seed(0).block_on(async {
        for seed in 0..10 {
            let cluster = Cluster::with_groups(seed, 1).await;
            await_write(&cluster.groups[0], &NODES, seed).await;
            assert_eq!(leader(&cluster.groups[0], &NODES).unwrap().replica().0, 1);
            cluster.stop().await;
        }
    });
}

#[test]
fn overlapping_reads_and_writes_succeed_with_the_longest_supported_round_trip() {
    for reads in [ReadMode::Lease, ReadMode::Index] {
        Sim::with_seed(0).block_on(async {
            let cluster =
                Cluster::with_options(0, 1, RaftShardOptions { reads, ..RaftShardOptions::default() }).await;
            await_write(&cluster.groups[0], &NODES, 0).await;
            let leader = leader(&cluster.groups[0], &NODES).unwrap();
            let latency = Duration::from_millis(185)..=Duration::from_millis(195);
            cluster.network.set_faults(Faults { latency, ..Faults::default() });
            let requests = (0..400).map(|number| async move {
                Sim::sleep(Duration::from_millis(37 * number)).await;
                leader.read_barrier().await.unwrap();
                if number % 100 == 99 {
                    leader.write(put("alice", "2")).await.unwrap();
                }
            });
            futures_util::future::join_all(requests).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn idle_groups_run_no_task_of_their_own() {
    Sim::with_seed(0).block_on(async {
        let polls_in_a_minute = async |groups| {
            let cluster = Cluster::with_groups(0, groups).await;
            for group in &cluster.groups {
                await_write(group, &NODES, 0).await;
            }
            Sim::sleep(Duration::from_secs(20)).await;
            let before = Sim::polls();
            Sim::sleep(Duration::from_secs(60)).await;
            let polls = Sim::polls() - before;
            cluster.stop().await;
            polls
        };
        let few = polls_in_a_minute(3).await;
        let many = polls_in_a_minute(30).await;
        assert!(many <= few + few / 10, "{few} polls with 3 groups, {many} with 30");
    });
}
