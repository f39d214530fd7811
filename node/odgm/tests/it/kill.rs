//! Three nodes under load: the leader is killed at a random moment, then all three at once. Every
//! acknowledged write survives, nothing appears that was not written, and every retried operation completes.
//!
//! Small by default. `ODGM_ROUNDS`, `ODGM_CLIENTS` and `ODGM_CHANGES` scale the test up, and `ODGM_SEED`
//! selects another seed.

use std::time::{Duration, Instant};

use odgm_harness::load::{Load, LoadOptions};
use odgm_harness::{Cluster, Setup, collection};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::plain_client::sized;

#[test]
fn acknowledged_writes_survive_killing_the_leader_and_then_all_nodes() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let (rounds, seed) = (sized("ODGM_ROUNDS", 1), sized("ODGM_SEED", 1));
    for seed in seed..seed + rounds {
        eprintln!("seed {seed}");
        runtime.block_on(kill_under_load(seed));
    }
}

async fn kill_under_load(seed: u64) {
    let changes = sized("ODGM_CHANGES", 800);
    let setup = Setup::default();
    let mut cluster = Cluster::start(&setup);
    let load = LoadOptions {
        login: Default::default(),
        collection: collection("default"),
        partitions: setup.partitions,
        clients: usize::try_from(sized("ODGM_CLIENTS", 8)).unwrap(),
        seed,
        pause: Duration::from_millis(5),
    };
    let load = Load::start(cluster.endpoints(), cluster.dir(), load).unwrap();
    let mut random = StdRng::seed_from_u64(seed);
    let mut moment = || random.random_range(changes / 10..changes / 2);

    load.await_changes(moment()).await;
    let leader = (0..cluster.len()).max_by_key(|node| cluster[*node].served("default")).unwrap();
    let at = Instant::now();
    cluster[leader].kill();
    // The others serve for a while.
    load.await_changes(moment()).await;
    cluster[leader].restart();
    report("the leader was killed", &load, at);
    load.await_checked().await;

    load.await_changes(moment()).await;
    let at = Instant::now();
    cluster.kill_all();
    cluster.restart();
    eprintln!("ready {:?} after all were killed", at.elapsed());
    load.await_changes(moment()).await;
    report("all were killed", &load, at);

    let shared = load.shared().clone();
    let summary = load.finish().await;
    eprintln!("{summary:?}");
    assert_eq!(shared.record.violations(), (0, Vec::new()));
    assert!(summary.checked.0 > 0 && summary.revisions.iter().all(|revision| *revision > 0));
    for (kind, outcomes) in &summary.operations {
        let undecided = ["unknown", "refused"].iter().find(|outcome| outcomes.contains_key(*outcome));
        assert_eq!(undecided, None, "a {kind} that was repeated has no answer");
    }
}

/// Prints the longest time without an acknowledgement, overall and for the worst partition.
fn report(what: &str, load: &Load, at: Instant) {
    let (record, partitions) = (&load.shared().record, load.shared().workload.partitions);
    let worst = (0..partitions).map(|partition| record.longest_gap(partition, at)).max().unwrap();
    eprintln!(
        "{what}: nothing acknowledged for {:?}, in a partition for {worst:?}",
        record.longest_silence(at)
    );
}
