//! Deterministic simulation of an entire cluster in one thread, from one seed.
//!
//! The simulation runs the node's real code: openraft and its adapter, the log, the snapshots, the links, the
//! object shard and its protocol. It simulates time and scheduling (`scheduler`), processes (`life`), disks
//! (`odgm_storage::disk::SimDisk`), networks (`odgm_transport::sim`), and the data layer, which is the
//! in-memory store with a model of what survives a crash (`data`). [`run`] runs clients while injecting
//! `faults`, then heals the cluster, after which every group must serve again. The `oracle` checks every
//! `invariant` at every step. The same seed produces the same run, as the run's hash verifies.

mod captures;
mod client;
mod clock_faults;
mod cluster;
mod coordinator;
mod coverage;
mod damage;
mod data;
mod disk;
mod disk_watch;
mod facts;
mod fault_kind;
mod faults;
mod files;
mod host;
mod invariant;
mod lasting;
mod lease_faults;
mod life;
mod log;
mod node;
mod oracle;
mod plan;
mod replica;
mod report;
mod restore;
mod runtime;
mod samples;
mod scenarios;
mod scheduler;
mod state;
mod surroundings;
mod transfers;
mod watch;
mod world;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_transport::sim::SimNetwork;
use openraft_rt::AsyncRuntime;

pub use fault_kind::Kind;
#[doc(hidden)]
pub use odgm_checker::{coordination, history, linearize};
pub use oracle::Violation;
pub use plan::{Plan, Workload};
pub use report::{Report, Totals};
pub use runtime::SimulatedRuntime;
pub use scenarios::Scenario;

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::planted;

use self::client::Client;
use self::cluster::Cluster;
use self::coordinator::Coordinator;
use self::facts::{Seen, Spot};
use self::oracle::Oracle;
use self::replica::Standing;
use self::runtime::LifeTimer;
use self::surroundings::Surroundings;

/// Time allowed for a healed cluster to serve all groups and for all replicas to converge.
const HEALING: Duration = Duration::from_secs(40);
/// How long clients continue after the faults have ended.
const AFTERWARDS: Duration = Duration::from_secs(1);

/// Runs a plan to completion or to its first violation. `verbose` records a trace and has no other effect.
pub fn run(plan: &Plan, verbose: bool) -> Report {
    run_with(plan, None, verbose)
}

/// Like [`run`], with a scenario after the faults of the plan.
pub fn run_with(plan: &Plan, scenario: Option<Scenario>, verbose: bool) -> Report {
    planted::plant(plan.bug);
    let mut runtime = SimulatedRuntime::with_seed(plan.seed);
    let oracle = Arc::new(Oracle::new(plan, verbose));
    let (seen, wanted) = (oracle.clone(), plan.clone());
    let fired = runtime.block_on(async move { simulate(wanted, scenario, seen).await });
    let (trace_hash, steps) = world::trace();
    drop(runtime);
    planted::plant(None);
    Report {
        seed: plan.seed,
        violation: oracle.violation(),
        virtual_time: fired.virtual_time,
        trace_hash,
        steps,
        fired: fired.faults,
        commits: oracle.with_facts(|facts| facts.changes),
        observations: oracle.with_facts(|facts| coordination::count(facts.observations.values().flatten())),
        coverage: oracle.coverage(plan),
        trace: oracle.take_trace(),
    }
}

struct Outcome {
    faults: BTreeMap<Kind, u64>,
    virtual_time: Duration,
}

async fn simulate(plan: Plan, scenario: Option<Scenario>, oracle: Arc<Oracle>) -> Outcome {
    let timer = Arc::new(LifeTimer(None));
    let around = Surroundings {
        network: SimNetwork::new(plan.seed ^ 1, timer.clone()),
        front: SimNetwork::new(plan.seed ^ 2, timer),
        collection: CollectionName::parse("sim").expect("lower-case letters"),
        oracle: oracle.clone(),
        plan: Arc::new(plan),
    };
    let cluster = Cluster::new(around);
    cluster.bootstrap().await;

    let until = world::now() + cluster.around.plan.unsafe_for;
    let (mut clients, mut coordinators, mut subscriptions) = (Vec::new(), Vec::new(), Vec::new());
    for group in 1..=cluster.around.plan.shards {
        if cluster.around.plan.workload == Workload::Coordination {
            subscriptions.extend(Client::new(cluster.clone(), group, group * 100).watch_events());
            let run = Coordinator::run_group(cluster.clone(), group, until + AFTERWARDS);
            coordinators.push(SimulatedRuntime::spawn(run));
            continue;
        }
        for number in 1..=cluster.around.plan.clients {
            let client = Client::new(cluster.clone(), group, group * 100 + number);
            if number == 1 {
                subscriptions.extend(client.watch_events());
            }
            clients.push(SimulatedRuntime::spawn(client.run(until + AFTERWARDS)));
        }
    }
    let captures = cluster.around.plan.workload == Workload::Values
        && cluster.around.plan.faults.contains(&Kind::SlowTransfer);
    let sampler =
        captures.then(|| SimulatedRuntime::spawn(samples::Sampler::under_faults(cluster.clone(), until)));
    faults::run(cluster.clone(), until).await;
    SimulatedRuntime::sleep(until.saturating_sub(world::now())).await;
    oracle.note(|| "everything is healed".to_owned());
    cluster.heal();
    let lasts = cluster.around.plan.faults.contains(&Kind::ClockSet);
    if lasts {
        (1..=cluster.around.plan.nodes).for_each(|node| cluster.set_clock(node, 0));
    }
    let mut back = Vec::new();
    for client in clients {
        if oracle.violation().is_some() {
            break;
        }
        if let Ok(client) = client.await {
            back.push(client);
        }
    }
    let mut auditors = Vec::new();
    for coordinator in coordinators {
        auditors.extend(coordinator.await);
    }
    if oracle.violation().is_none() {
        settle(&cluster).await;
        for auditor in auditors {
            auditor.audit().await;
        }
        // One client per group.
        for client in back.iter_mut().filter(|client| lasts && client.number % 100 == 1) {
            client.check_ttl().await;
        }
        for client in &mut back {
            client.read_all().await;
        }
        if let Some(sampler) = sampler
            && let Ok(mut sampler) = sampler.await
        {
            sampler.through_changes_of_leader().await;
        }
        after_healing(&cluster).await;
        if let Some(scenario) = scenario {
            scenarios::run(&cluster, scenario).await;
        }
        // The upkeep may have written in the meantime.
        settle(&cluster).await;
        report_states(&cluster);
        oracle.end();
    }
    let faults = cluster.all_fired();
    let virtual_time = world::now();
    drop(subscriptions);
    cluster.finish();
    Outcome { faults, virtual_time }
}

/// Injects the faults whose effect is defined only for a cluster that was healthy before.
async fn after_healing(cluster: &Arc<Cluster>) {
    let plan = &cluster.around.plan;
    let has = |kind| {
        plan.workload == Workload::Values
            && plan.faults.contains(&kind)
            && cluster.around.oracle.violation().is_none()
    };
    if has(Kind::SlowTransfer) {
        transfers::over_slow_link(cluster).await;
    }
    if has(Kind::Lasting) {
        settle(cluster).await;
        lasting::run(cluster).await;
    }
}

/// Waits until every group is serving and its replicas are equal. The convergence check reports any that are
/// not.
async fn settle(cluster: &Arc<Cluster>) {
    let plan = &cluster.around.plan;
    let deadline = world::now() + HEALING;
    while world::now() < deadline && cluster.around.oracle.violation().is_none() {
        SimulatedRuntime::sleep(Duration::from_millis(100)).await;
        if cluster.is_rebuilding() || damage::remains(cluster) {
            continue;
        }
        let mut states: BTreeMap<u64, Vec<Option<Standing>>> = BTreeMap::new();
        for (at, running) in cluster.all_running() {
            states.entry(at.group).or_default().push(running.standing());
        }
        let equal = |states: &Vec<Option<Standing>>| {
            states.len() as u64 == plan.nodes && states.iter().all(|state| *state == states[0])
        };
        let serve = (1..=plan.shards).all(|group| cluster.serving(group).is_some());
        if serve && states.len() as u64 == plan.shards && states.values().all(equal) {
            return;
        }
    }
}

fn report_states(cluster: &Arc<Cluster>) {
    if damage::remains(cluster) {
        cluster
            .around
            .oracle
            .see(Spot { node: 0, group: 0 }, Seen::Stuck { what: "a replica stayed damaged".to_owned() });
    }
    for (at, running) in cluster.all_running() {
        if let Some((applied, state)) = running.standing() {
            cluster.around.oracle.see(at, Seen::Settled { applied, state });
        }
    }
}
