//! Key expiry in `mst` and `eventual` collections, over real sessions: on whichever replica serves, on both
//! sides of a network partition, and while a replica is down. No expired key reappears.

use odgm_harness::{DEADLINE, collection, eventually, key, until};
use odgm_shard_client::{GridClient, Put};

use crate::cut::{are_equal, serves, start};
use crate::divergent::near_of;

async fn put(client: &GridClient, path: &str, ttl: Option<&str>) {
    let put = Put { ttl: ttl.map(str::to_owned), ..Put::value("x") };
    client.put(&collection("default"), &key(path), put, None).await.unwrap();
}

/// Returns the full history of a key as reported by the serving replica that the client reaches: for each
/// change, whether it deleted the key. A newly written marker key identifies the end of the history.
async fn told(client: &GridClient, path: &str, mark: &str) -> Vec<bool> {
    put(client, mark, None).await;
    let mut events = client.resume(&collection("default"), "**", None, 1).await.unwrap();
    let (mut told, wanted) = (Vec::new(), key(path));
    loop {
        let (_, event) = tokio::time::timeout(DEADLINE, events.next()).await.unwrap().unwrap().unwrap();
        if event.key == key(mark) {
            return told;
        }
        if event.key == wanted {
            told.push(event.deleted);
        }
    }
}

/// Waits until a key is present, or absent, on the replica nearest to the client.
async fn await_near(client: &GridClient, path: &str, there: bool) {
    let shows = async || near_of(client, path).await.is_some() == there;
    eventually(&format!("{path} is there: {there}"), shows).await;
}

/// Waits until a replica has a key, or until the key has expired, which can happen first on a busy machine.
async fn await_seen(client: &GridClient, server: &GridClient, path: &str) {
    let seen = async || near_of(client, path).await.is_some() || near_of(server, path).await.is_none();
    eventually(&format!("{path} is seen"), seen).await;
}

/// Tests expiry in three situations: without faults, during a network partition, and while a replica is down.
async fn live_and_end(kind: &str) {
    let (mut cluster, wires) = start(kind, 3);
    let first = cluster.await_serving("default");
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    let (client, far) = (cluster[first].client().await, cluster[third].client().await);
    let mut other = cluster[second].client().await;

    put(&client, "stays", None).await;
    for (path, ttl) in [("gone", "1s"), ("stays/lease", "1s"), ("touched", "1h")] {
        put(&client, path, Some(ttl)).await;
    }
    client.touch(&collection("default"), &key("touched"), "1s", None).await.unwrap();
    for replica in [&client, &other, &far] {
        for path in ["gone", "stays/lease", "touched"] {
            await_near(replica, path, false).await;
        }
        await_near(replica, "stays", true).await;
    }
    let ended = vec![false, true];
    for (path, events) in
        [("gone", ended.clone()), ("stays/lease", ended.clone()), ("touched", vec![false, false, true])]
    {
        assert_eq!(told(&client, path, "mark-1").await, events, "{kind} {path}");
    }

    // During a network partition, one key expires on both sides and the other is rewritten on the far side.
    for path in ["cut", "kept"] {
        put(&client, path, Some("5s")).await;
        await_seen(&far, &client, path).await;
    }
    wires.cut_off(&[third]);
    until("both sides serve", || serves(&cluster, first) && serves(&cluster, third));
    put(&far, "kept", None).await;
    for replica in [&client, &other, &far] {
        await_near(replica, "cut", false).await;
    }
    await_near(&client, "kept", false).await;
    await_near(&far, "kept", true).await;
    assert_eq!(told(&far, "cut", "mark-2").await, ended, "{kind}, the far side");
    assert_eq!(told(&far, "gone", "mark-2").await, ended, "{kind}, the far side saw it merged");
    wires.restore();
    until("equal replicas", || are_equal(&cluster));
    for replica in [&client, &other, &far] {
        await_near(replica, "kept", true).await;
        await_near(replica, "cut", false).await;
    }

    // A replica that is down while a key expires does not resurrect the key.
    put(&client, "late", Some("5s")).await;
    await_seen(&other, &client, "late").await;
    other.session().close().unwrap();
    cluster[second].kill();
    await_near(&client, "late", false).await;
    cluster[second].restart();
    until("equal replicas", || are_equal(&cluster));
    other = cluster[second].client().await;
    await_near(&other, "late", false).await;
    for path in ["gone", "cut", "late"] {
        assert_eq!(told(&client, path, "mark-3").await, ended, "{kind} {path}: it came back");
    }
    assert_eq!(told(&client, "kept", "mark-3").await, [false, true, false], "{kind}: ended here, kept there");
    for client in [client, other, far] {
        client.session().close().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_expire_once_on_every_mst_replica_and_never_reappear() {
    live_and_end("mst").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_expire_once_on_every_eventual_replica_and_never_reappear() {
    live_and_end("eventual").await;
}
