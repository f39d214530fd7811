//! Wrong wall clocks that are corrected while nodes run: ttls keep their duration, and writes continue.

use std::time::{Duration, Instant};

use odgm_harness::clock::WallClocks;
use odgm_harness::{Cluster, DEADLINE, Setup, collection, eventually, key};
use odgm_shard_client::{Consistency, Found, GridClient, Put};
use odgm_shard_server::runtime::{Runtime, TokioRuntime};

const KINDS: [&str; 4] = ["raft", "none", "mst", "eventual"];
const HOUR: i64 = 3600;
const TTL: Duration = Duration::from_secs(6);

/// Returns a setup with one collection of each replication kind on `nodes` nodes.
fn setup(nodes: usize) -> Setup {
    let collections = KINDS.iter().map(|kind| {
        let replicas = if *kind == "none" { 1 } else { nodes };
        format!("{{name: {kind}, partitions: 1, replicas: {replicas}, replication: {kind}}}")
    });
    let collections = collections.collect::<Vec<_>>().join(", ");
    Setup { nodes, settings: vec![format!("collections=[{collections}]")], ..Setup::default() }
}

/// Starts nodes with adjustable clocks, each initially `ahead` by the given seconds.
fn start(nodes: usize, ahead: &[i64]) -> (Cluster, WallClocks) {
    let mut cluster = Cluster::prepare(&setup(nodes));
    let clocks = WallClocks::create(cluster.dir()).unwrap();
    for (node, ahead) in ahead.iter().enumerate() {
        clocks.set(node, *ahead).unwrap();
        cluster[node].set_environment(clocks.environment(node));
    }
    cluster.restart();
    (cluster, clocks)
}

async fn put(client: &GridClient, kind: &str, object: &str, ttl: Option<Duration>) {
    let ttl = ttl.map(|ttl| format!("{}ms", ttl.as_millis()));
    client.put(&collection(kind), &key(object), Put { ttl, ..Put::value("x") }, None).await.unwrap();
}

async fn find(client: &GridClient, kind: &str, object: &str) -> Option<Found> {
    client.find(&collection(kind), &key(object), Consistency::Strongest).await.unwrap()
}

/// Checks that keys written at `since` with [`TTL`] exist until it has elapsed, and expire soon after.
async fn end_in_time(client: &GridClient, object: &str, since: Instant) {
    for kind in KINDS {
        let ends = format!("{kind}/{object} ends");
        eventually(&ends, async || find(client, kind, object).await.is_none()).await;
        let lived = since.elapsed();
        // The clocks of replicas may differ by a second.
        assert!((TTL - Duration::from_secs(1)..DEADLINE).contains(&lived), "{ends} after {lived:?}");
    }
}

async fn put_all(client: &GridClient, object: &str, ttl: Option<Duration>) -> Instant {
    let since = Instant::now();
    for kind in KINDS {
        put(client, kind, object, ttl).await;
    }
    since
}

fn now_unix() -> i64 {
    i64::try_from(TokioRuntime::wall_clock() >> 32).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn correcting_a_clock_that_was_ahead_delays_no_expiry_and_rejects_no_write() {
    let (mut cluster, clocks) = start(1, &[HOUR]);
    let client = cluster[0].client().await;
    put_all(&client, "stays", None).await;
    let since = put_all(&client, "before", Some(TTL)).await;
    clocks.set(0, 0).unwrap();
    end_in_time(&client, "before", since).await;
    let since = put_all(&client, "after", Some(TTL)).await;
    for kind in KINDS {
        let expires = find(&client, kind, "after").await.unwrap().expires_unix_ms / 1000;
        let left = i64::try_from(expires).unwrap() - now_unix();
        assert!((0..=10).contains(&left), "{kind}: said to end in {left} s");
    }
    end_in_time(&client, "after", since).await;
    assert_eq!(cluster[0].terminate(), Some(0));
    cluster[0].restart();
    let client = cluster[0].client().await;
    let since = put_all(&client, "later", Some(TTL)).await;
    end_in_time(&client, "later", since).await;
    assert!(find(&client, "mst", "stays").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forward_clock_step_expires_no_key_early() {
    // Step by an hour, and from the Unix epoch, as when a machine without a clock battery syncs with NTP.
    for ahead in [0, -now_unix() + 60] {
        let (cluster, clocks) = start(1, &[ahead]);
        let client = cluster[0].client().await;
        let since = put_all(&client, "before", Some(TTL)).await;
        let right = if ahead == 0 { HOUR } else { 0 };
        clocks.set(0, right).unwrap();
        end_in_time(&client, "before", since).await;
        put_all(&client, "after", None).await;
        for kind in KINDS {
            let time = find(&client, kind, "after").await.unwrap().timestamp.unwrap().time >> 32;
            let off = i64::try_from(time).unwrap() - now_unix() - right;
            assert!((-10..=10).contains(&off), "{kind}: written {off} s from now");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_an_hour_ahead_does_not_advance_the_clocks_of_others() {
    let (mut cluster, clocks) = start(3, &[HOUR, 0, 0]);
    let client = cluster[0].client().await;
    put_all(&client, "shared", None).await;
    let since = put_all(&client, "before", Some(TTL)).await;
    end_in_time(&client, "before", since).await;
    clocks.set(0, 0).unwrap();
    let since = put_all(&client, "after", Some(TTL)).await;
    end_in_time(&client, "after", since).await;
    // Without the first node, the others have every write that it accepted, and continue from there.
    cluster[0].kill();
    let other = cluster[1].client().await;
    for kind in ["raft", "mst", "eventual"] {
        assert!(find(&other, kind, "shared").await.is_some(), "{kind}");
        other.delete(&collection(kind), &key("shared"), None, None).await.unwrap();
        assert!(find(&other, kind, "shared").await.is_none(), "{kind}");
        put(&other, kind, "last", Some(TTL)).await;
    }
    cluster[0].restart();
    let client = cluster[0].client().await;
    for kind in ["raft", "mst", "eventual"] {
        for object in ["shared", "last"] {
            let gone = format!("{kind}/{object}, which was deleted or is over, is gone");
            eventually(&gone, async || find(&client, kind, object).await.is_none()).await;
        }
    }
}

#[test]
fn nodes_report_a_clock_that_differs_until_it_is_corrected() {
    let (cluster, clocks) = start(3, &[0, 0, -HOUR]);
    let reports = |pair: &str| cluster[0].fetch("/status").contains(&format!("the clocks of {pair} differ"));
    odgm_harness::until("the clock is reported", || reports("odgm-0 and odgm-2"));
    assert!(!reports("odgm-0 and odgm-1"));
    clocks.set(2, 0).unwrap();
    odgm_harness::until("the warning ends", || !reports("odgm-0 and odgm-2"));
}
