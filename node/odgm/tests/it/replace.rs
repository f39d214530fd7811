//! A follower that is behind a purged log, and an empty node that replaces a lost one: both catch up from a
//! streamed snapshot while writes continue.
//!
//! `ODGM_WRITES` sets how many writes the follower misses (default 1,500), `ODGM_BULK_MIB` the additional
//! size of the shard (default 4), and `ODGM_GROWTH_MIB` how much the memory of a process may grow meanwhile
//! (default 256).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_harness::load::fill;
use odgm_harness::{Cluster, Setup, within};
use serde_json::Value;

use crate::counter::Counter;
use crate::plain_client::{Answer, Client, sized};

/// Longer than the timeouts of other tests, because this test streams a lot of data.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns a pseudo-random value derived from `n`, so that values are incompressible.
fn value(n: u64, bytes: usize) -> Bytes {
    let mut state = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.take(bytes.div_ceil(8)).flatten().take(bytes).collect::<Vec<u8>>().into()
}

/// Waits until `node` has reached the current revision of `leader`. Returns the peak memory growth of either
/// process, in MiB.
fn await_caught_up(cluster: &Cluster, node: usize, leader: usize, done: impl Fn(&Value) -> bool) -> u64 {
    let start = Instant::now();
    let revision =
        |n: usize| cluster[n].shard("default").map_or(0, |shard| shard["revision"].as_u64().unwrap());
    let wanted = revision(leader);
    let before: Vec<u64> = [node, leader].iter().map(|n| cluster[*n].resident_kib()).collect();
    let mut growth = 0;
    within(TIMEOUT, &format!("odgm-{node} catches up"), || {
        for (n, before) in [node, leader].iter().zip(&before) {
            growth = growth.max(cluster[*n].resident_kib().saturating_sub(*before) / 1024);
        }
        revision(node) >= wanted && cluster[leader].shard("default").is_some_and(|shard| done(&shard))
    });
    eprintln!("odgm-{node} caught up in {:?}, grew by at most {growth} MiB", start.elapsed());
    growth
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_behind_a_purged_log_and_an_empty_node_catch_up_from_a_snapshot_during_writes() {
    let (writes, bulk) = (sized("ODGM_WRITES", 1_500), sized("ODGM_BULK_MIB", 4));
    let most_growth = sized("ODGM_GROWTH_MIB", 256);
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let (behind, lost) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster[leader].client().await;
    // Pin the leader: another leader with a complete log would not send a snapshot.
    cluster[leader].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{leader}")]);
    cluster[behind].kill();
    let log = || cluster[leader].shard("default").unwrap()["log"].clone();
    // A purge may end within the entries that the follower has.
    let reached = log()["last"].as_u64().unwrap();
    let is_behind_the_log = || log()["purged"].as_u64() > Some(reached);
    fill(&client, "default", (0..bulk).map(|n| (format!("bulk{n}"), value(n, 1 << 20)))).await;
    // On a busy machine, many writes share one log entry, and the log is retained for a follower that is only
    // a few entries behind.
    for _ in 0..10 {
        fill(&client, "default", (0..writes).map(|n| (format!("small{n}"), value(n, 256)))).await;
        cluster[leader].done(&["shard", "snapshot", "default/0"]);
        // The log is purged a moment later.
        let begun = Instant::now();
        while !is_behind_the_log() && begun.elapsed() < Duration::from_secs(5) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        if is_behind_the_log() {
            break;
        }
    }
    assert!(is_behind_the_log(), "the log was not purged: {}", log());

    let counter = Arc::new(Counter::default());
    let writer = counter.write(Client::connect(cluster[leader].endpoint()).await);
    cluster[behind].restart();
    let grown = await_caught_up(&cluster, behind, leader, |_| true);
    assert!(grown <= most_growth, "a process grew by {grown} MiB");
    let log = cluster[behind].shard("default").unwrap()["log"].clone();
    assert!(!log["snapshot"].is_null(), "no snapshot was installed: {log}");

    // An empty node with the same name replaces the lost node.
    cluster[lost].kill();
    let name = format!("odgm-{lost}");
    let new = cluster.add(lost, &cluster.dir().join("new"));
    cluster[new].launch();
    within(TIMEOUT, "the new node waits", || cluster[leader].done(&["node", "list"]).contains("waiting"));
    cluster[leader].done(&["node", "replace", &name]);
    let members = |shard: &Value| {
        shard["voters"].as_array().unwrap().len() == 3 && shard["learners"].as_array().unwrap().is_empty()
    };
    cluster[new].await_ready();
    // A ready node is a voter, so losing another node does not lose the majority.
    for collection in ["@system", "default"] {
        let shard = cluster[new].shard(collection).unwrap();
        let votes = |voter: &Value| voter["replica"] == shard["replica"];
        assert!(shard["voters"].as_array().unwrap().iter().any(votes), "{shard}");
    }
    let old = cluster[leader].shard("default").unwrap();
    let grown = await_caught_up(&cluster, new, leader, |shard| {
        members(shard) && shard["voters"] != old["voters"]
            || members(shard) && cluster[new].shard("default").is_some_and(|new| !new["applied"].is_null())
    });
    assert!(grown <= most_growth, "a process grew by {grown} MiB");
    counter.stop();
    let written = writer.await.unwrap();
    let gap = written.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    eprintln!("{} writes meanwhile, the longest took {gap:?}", written.len());
    let most_gap = Duration::from_millis(sized("ODGM_GAP_MS", 5_000));
    assert!(gap < most_gap, "a write took {gap:?}");

    // All replicas hold the same data, and the old node's replicas are no longer members.
    let replica = cluster[new].shard("default").unwrap()["replica"].clone();
    let voters = cluster[leader].shard("default").unwrap()["voters"].clone();
    assert!(voters.as_array().unwrap().iter().any(|voter| voter["replica"] == replica), "{voters}");
    let system = cluster[leader].shard("@system").unwrap();
    assert_eq!(system["voters"].as_array().unwrap().len(), 3, "{system}");
    for node in [leader, behind, new] {
        let near = Client::connect(cluster[node].endpoint()).await;
        for n in (0..writes).step_by(usize::try_from(writes / 100).unwrap().max(1)) {
            let key = format!("odgm/@near/default/0/small{n}");
            let answer = near.ask(&key, "", None, Duration::from_secs(5)).await;
            assert_eq!(answer, Answer::Value(value(n, 256)), "odgm-{node} {key}");
        }
    }

    // The old node returns with its data and is notified that it is no longer a member.
    cluster[lost].launch();
    assert_eq!(cluster[lost].await_end(), Some(1), "{}", cluster[lost].log());
    let log = cluster[lost].log();
    assert!(log.contains("this node is no longer a cluster member"), "{log}");
}
