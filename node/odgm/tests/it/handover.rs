//! Clients do not notice planned changes of the serving replica.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use odgm_harness::{Cluster, DEADLINE, Plane, Setup, Wires, eventually};
use odgm_transport::tcp_proxy::TcpProxy;
use tokio::time::timeout;
use zenoh::Session;

use crate::coordination::waiters;
use crate::cut::{are_equal, serves};
use crate::zenoh_client::{self, ask, session};

const PAUSE: Duration = Duration::from_millis(2);

/// Sends plain puts to distinct keys until `stop` is set, and returns their number.
async fn publish(session: Session, stop: Arc<AtomicBool>) -> u64 {
    publish_as("sample".to_owned(), session, stop).await
}

async fn publish_as(prefix: String, session: Session, stop: Arc<AtomicBool>) -> u64 {
    let mut sent = 0;
    while !stop.load(Ordering::Relaxed) {
        session.put(format!("odgm/default/0/{prefix}-{sent}"), "x").await.unwrap();
        sent += 1;
        tokio::time::sleep(PAUSE).await;
    }
    sent
}

/// Returns the node that comes first in the placement.
fn preferred(cluster: &Cluster) -> usize {
    let voters = cluster[0].shard("default").unwrap()["voters"].clone();
    (0..cluster.len()).find(|node| voters[0]["node"] == format!("odgm-{node}")).unwrap()
}

/// Increments a counter without request ids or retries, reads it back, and returns the number of increments.
async fn count(session: Session, stop: Arc<AtomicBool>) -> u64 {
    let mut sent = 0;
    while !stop.load(Ordering::Relaxed) {
        sent += 1;
        // The timeout makes each command differ from the others.
        let selector = format!("odgm/@cmd/default/0/counter?op=increment;timeout={}ms", 5_000 + sent);
        let done = ask(&session, &selector, None).await.one();
        assert_eq!(done.payload().try_to_string().unwrap(), sent.to_string());
        let read = ask(&session, "odgm/default/0/counter", None).await;
        assert!(read.codes().is_empty() && !read.keys().is_empty(), "read {sent}: {:?}", read.codes());
    }
    sent
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_lost_refused_or_repeated_during_transfers_and_a_shutdown() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    cluster.await_serving("default");
    let (session, stop) = (session(cluster[0].endpoint()).await, Arc::new(AtomicBool::new(false)));
    zenoh_client::until(&session, "odgm/default/0/counter", |read| read.codes() == ["NOT_FOUND"]).await;
    let publishing = tokio::spawn(publish(session.clone(), stop.clone()));
    let counting = tokio::spawn(count(session.clone(), stop.clone()));

    for node in [1, 0, 2, 1, 2, 0, 1] {
        cluster[0].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{node}")]);
        assert_eq!(cluster.await_serving("default"), node);
    }
    assert_eq!(cluster[1].terminate(), Some(0));
    stop.store(true, Ordering::Relaxed);

    let (published, counted) = (publishing.await.unwrap(), counting.await.unwrap());
    assert!(published > 100 && counted > 10, "{published} puts, {counted} increments");
    // Every change takes one revision.
    let revision = || cluster[0].shard("default").unwrap()["revision"].as_u64().unwrap();
    odgm_harness::until("all puts are applied", || revision() >= published + counted);
    assert_eq!(ask(&session, "odgm/default/0/*", None).await.keys().len() as u64, published + 1);
    assert_eq!(revision(), published + counted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_divergent_partition_stores_each_plain_put_once_through_a_restart_and_a_drain() {
    for kind in ["mst", "eventual"] {
        let collections =
            format!("collections=[{{name: default, partitions: 1, replicas: 2, replication: {kind}}}]");
        let mut cluster = Cluster::start(&Setup { settings: vec![collections], ..Setup::default() });
        let servers =
            |cluster: &Cluster| Vec::from_iter((0..3).filter(|node| cluster[*node].served("default") > 0));
        let first = cluster.await_serving("default");
        let other = (0..3).find(|node| cluster[*node].shard("default").is_none()).unwrap();
        let (session, stop) = (session(cluster[other].endpoint()).await, Arc::new(AtomicBool::new(false)));
        zenoh_client::until(&session, "odgm/default/0/none", |read| read.codes() == ["NOT_FOUND"]).await;
        let publishing = tokio::spawn(publish(session.clone(), stop.clone()));

        let second = 3 - first - other;
        assert_eq!(cluster[first].terminate(), Some(0));
        cluster[first].restart();
        odgm_harness::until("the first node serves again", || servers(&cluster) == [first]);
        cluster[other].done(&["node", "drain", &format!("odgm-{first}")]);
        odgm_harness::until("the replica has moved", || cluster[first].shard("default").is_none());
        stop.store(true, Ordering::Relaxed);

        let published = publishing.await.unwrap();
        let shard = || cluster[second].shard("default").unwrap();
        odgm_harness::until("all puts are stored", || shard()["digest"]["items"] == published);
        // A put that ran on two replicas would be two changes.
        assert_eq!(shard()["revision"], published, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_plain_put_is_lost_when_a_replica_returns_from_a_pause_or_a_split() {
    let settings =
        vec!["collections=[{name: default, partitions: 1, replicas: 3, replication: mst}]".to_owned()];
    let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
    let [nodes, clients] =
        [Plane::Cluster, Plane::Clients].map(|plane| Wires::between(&mut cluster, &[plane]));
    cluster.restart();
    let servers = || Vec::from_iter((0..3).filter(|node| serves(&cluster, *node)));
    let first = preferred(&cluster);
    let others = [1, 2].map(|step| (first + step) % 3);
    let items = |node: usize| cluster[node].shard("default").unwrap()["digest"]["items"].as_u64().unwrap();

    for is_pause in [true, false] {
        odgm_harness::until("the first replica serves", || servers() == [first]);
        match is_pause {
            true => cluster[first].freeze(),
            false => [&nodes, &clients].iter().for_each(|wires| wires.cut_off(&[first])),
        }
        odgm_harness::until("another replica serves", || others.iter().any(|node| serves(&cluster, *node)));
        let (before, stop) = (items(others[0]), Arc::new(AtomicBool::new(false)));
        let mut publishing = Vec::new();
        for node in others {
            let session = session(cluster[node].endpoint()).await;
            zenoh_client::until(&session, "odgm/default/0/none", |read| read.codes() == ["NOT_FOUND"]).await;
            publishing.push(tokio::spawn(publish_as(format!("{is_pause}-{node}"), session, stop.clone())));
        }
        cluster[first].thaw();
        nodes.restore();
        odgm_harness::until("the replicas have met", || items(first) > before);
        tokio::time::sleep(Duration::from_millis(500)).await;
        clients.restore();
        odgm_harness::until("the other replica has stopped serving", || servers() == [first]);
        let met = items(first);
        odgm_harness::until("the puts go on", || items(first) > met + 1_000);

        stop.store(true, Ordering::Relaxed);
        let published: u64 = join_all(publishing).await.into_iter().map(Result::unwrap).sum();
        odgm_harness::until("all puts are stored", || (0..3).all(|node| items(node) == before + published));
    }
    assert!(others.iter().any(|node| cluster[*node].log().contains("two replicas accepted plain puts")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_adds_one_sample_to_a_series_when_a_replica_returns_from_a_pause() {
    let spec = "{name: default, partitions: 1, replication: mst, capture: [{keys: 'tank/*', series: 1h}]}";
    let cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{spec}]")], ..Setup::default() });
    let first = preferred(&cluster);
    odgm_harness::until("the first replica serves", || {
        (0..3).all(|node| serves(&cluster, node) == (node == first))
    });
    cluster[first].freeze();
    let second = || (0..3).find(|node| *node != first && serves(&cluster, *node));
    odgm_harness::until("another replica serves", || second().is_some());
    let second = second().unwrap();
    // The second replica waits some seconds for this peer to connect to the first.
    let link = [TcpProxy::to(cluster[second].endpoint())];
    let _peer = connect_through(&link, &[]).await;
    let tanks = cluster.client(second).await.collection("default").unwrap();
    cluster[first].thaw();

    let mut written = 0_u64;
    while !cluster[second].log().contains("these peers are not connected to") {
        assert!(written < 2_000, "the second replica does not give the partition up");
        tanks.put("level", written.to_string()).await.unwrap();
        written += 1;
        tokio::time::sleep(10 * PAUSE).await;
    }
    odgm_harness::until("equal replicas", || are_equal(&cluster));
    let stored = cluster[first].shard("default").unwrap()["digest"]["items"].as_u64().unwrap();
    // The command in flight at the change can be repeated on the other replica, which does not know its request id.
    assert!((written..=written + 1).contains(&stored), "{stored} samples for {written} commands");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_does_not_store_the_samples_of_a_series_again_that_waited_during_its_pause() {
    let spec = "{name: default, partitions: 1, replication: mst, capture: [{keys: 'tank/*', series: 1h}]}";
    let cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{spec}]")], ..Setup::default() });
    let first = preferred(&cluster);
    let [paused, other] = [1, 2].map(|step| (first + step) % 3);
    odgm_harness::until("the first replica serves", || {
        (0..3).all(|node| serves(&cluster, node) == (node == first))
    });
    let items = |node: usize| cluster[node].shard("default").unwrap()["digest"]["items"].as_u64().unwrap();
    let publisher = session(cluster[other].endpoint()).await;
    zenoh_client::until(&publisher, "odgm/default/0/none", |read| read.codes() == ["NOT_FOUND"]).await;

    cluster[paused].freeze();
    for number in 0..100 {
        publisher.put("tank/level", format!("{}", number % 60)).await.unwrap();
    }
    odgm_harness::until("the samples are stored", || items(first) == 100);
    // The node must judge this a pause, and would then store its samples within 5 s.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster[paused].thaw();
    odgm_harness::until("the node resumes", || cluster[paused].log().contains("resumed after a pause"));
    tokio::time::sleep(Duration::from_secs(6)).await;
    odgm_harness::until("equal replicas", || are_equal(&cluster));
    assert_eq!(items(first), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_waited_during_a_pause_does_not_revive_a_key_that_its_replica_never_had() {
    let spec = "{name: default, partitions: 1, replication: mst, capture: [{keys: 'tank/*'}]}";
    let cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{spec}]")], ..Setup::default() });
    let first = preferred(&cluster);
    let paused = (first + 1) % 3;
    let publisher = session(cluster[paused].endpoint()).await;
    zenoh_client::until(&publisher, "odgm/default/0/none", |read| read.codes() == ["NOT_FOUND"]).await;

    cluster[paused].freeze();
    for key in ["tank/deleted", "tank/kept"] {
        publisher.put(key, "1").await.unwrap();
    }
    // The node must judge this a pause, and be sent none of the following changes.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster[first].done(&["put", "default/deleted", "1"]);
    cluster[first].done(&["delete", "default/deleted"]);
    cluster[paused].thaw();
    let has = |key| cluster[first].run(&["get", key]).status.success();
    odgm_harness::until("the waiting samples are stored", || has("default/kept"));
    odgm_harness::until("equal replicas", || are_equal(&cluster));
    assert!(!has("default/deleted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn samples_survive_the_failure_of_a_replica_that_has_just_yielded() {
    let spec = "{name: default, partitions: 1, replication: mst, capture: [{keys: 'tank/*', series: 1h}], \
                limits: {writes_per_second: 10000}}";
    let settings = vec![format!("collections=[{spec}]")];
    let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
    let [nodes, clients] =
        [Plane::Cluster, Plane::Clients].map(|plane| Wires::between(&mut cluster, &[plane]));
    cluster.restart();
    let servers = |cluster: &Cluster| Vec::from_iter((0..3).filter(|node| serves(cluster, *node)));
    let first = preferred(&cluster);
    odgm_harness::until("the first replica serves", || servers(&cluster) == [first]);
    [&nodes, &clients].iter().for_each(|wires| wires.cut_off(&[first]));
    odgm_harness::until("another replica serves", || servers(&cluster).len() == 2);
    let second = servers(&cluster).into_iter().find(|node| *node != first).unwrap();
    let third = 3 - first - second;
    let publisher = session(cluster[third].endpoint()).await;
    zenoh_client::until(&publisher, "odgm/default/0/none", |read| read.codes() == ["NOT_FOUND"]).await;

    nodes.restore();
    odgm_harness::until("the second replica yields", || {
        let follows =
            |node: usize| cluster[node].shard("default").unwrap()["serving"] == format!("odgm-{first}");
        follows(second) && follows(third)
    });
    for number in 0..100 {
        publisher.put("tank/level", number.to_string()).await.unwrap();
    }
    // The serving replica never has this object, and its delete must hold too.
    publisher.put("tank/deleted", "deleted").await.unwrap();
    cluster[first].done(&["delete", "default/deleted"]);
    cluster[second].kill();
    clients.restore();
    // Later samples of the same key must not hold the earlier ones back.
    let stop = Arc::new(AtomicBool::new(false));
    let publishing = tokio::spawn({
        let stop = stop.clone();
        async move {
            let mut sent = 100;
            while !stop.load(Ordering::Relaxed) {
                publisher.put("tank/level", sent.to_string()).await.unwrap();
                sent += 1;
                tokio::time::sleep(PAUSE).await;
            }
            (sent, publisher)
        }
    });
    tokio::time::sleep(Duration::from_secs(12)).await;
    stop.store(true, Ordering::Relaxed);
    let (sent, _publisher) = publishing.await.unwrap();
    let value = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap()["value"].to_string();
    let stored = || BTreeSet::from_iter(cluster[first].done(&["export", "default"]).lines().map(value));
    odgm_harness::until("all samples are stored", || stored().len() >= sent);
    assert_eq!(stored(), (0..sent).map(|number| format!("\"{number}\"")).collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quick_rolling_restart_loses_no_write_of_two_divergent_replicas_in_memory() {
    let collection = "{name: default, partitions: 6, replicas: 2, replication: eventual, storage: memory}";
    let settings = vec![format!("collections=[{collection}]")];
    let mut cluster = Cluster::start(&Setup { settings, ..Setup::default() });
    let (things, stop) =
        (cluster.client(2).await.collection("default").unwrap(), Arc::new(AtomicBool::new(false)));
    let writing = tokio::spawn({
        let stop = stop.clone();
        async move {
            let mut written = 0;
            while !stop.load(Ordering::Relaxed) {
                things.put(&format!("o{written}"), "x").await.unwrap();
                written += 1;
            }
            written
        }
    });
    for node in [0, 1, 0, 1] {
        assert_eq!(cluster[node].terminate(), Some(0));
        cluster[node].restart();
    }
    stop.store(true, Ordering::Relaxed);

    let written: u64 = writing.await.unwrap();
    let count = || cluster[2].done(&["list", "default", "--count"]).trim().parse();
    odgm_harness::until("all writes are found", || count() == Ok(written));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_and_a_caller_that_waits_for_a_lock_resume_after_transfers() {
    const TTL: Duration = Duration::from_secs(600);
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    cluster.await_serving("default");
    let things = cluster.client(0).await.collection("default").unwrap();
    let held = things.lock("dock", TTL).await.unwrap();
    let waiting = tokio::spawn(things.lock("dock", TTL).into_future());
    eventually("the caller is queued", async || waiters(&cluster[0], "default").await == Some(1)).await;
    let mut watch = things.watch_from_now("n").await.unwrap();

    for node in [1, 2, 0] {
        cluster[0].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{node}")]);
        let written = things.put("n", node.to_string()).await.unwrap();
        let (_, event) = timeout(DEADLINE, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(event.found.revision, written.revision);
    }
    assert!(held.is_held() && !waiting.is_finished());
    let token = held.token();
    held.release().await.unwrap();
    assert!(timeout(DEADLINE, waiting).await.unwrap().unwrap().unwrap().token() > token);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_behind_a_slow_link_loses_no_plain_put_in_a_transfer() {
    transfer_beside_a_slow_peer(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_link_has_become_slow_loses_no_plain_put_in_a_transfer() {
    transfer_beside_a_slow_peer(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_waits_for_the_first_plain_put_of_a_peer_or_router() {
    for settings in [("transport/unicast/qos/enabled", "false"), ("mode", "'router'")] {
        let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
        let to = format!("odgm-{}", (cluster.await_serving("default") + 1) % 3);
        let links = Vec::from_iter(cluster.endpoints().iter().map(|endpoint| TcpProxy::to(endpoint)));
        let peer = connect_through(&links, &[settings]).await;
        links.iter().for_each(|link| link.there().delay(Duration::from_millis(500)));
        peer.put("odgm/default/0/first", "x").await.unwrap();
        cluster[0].done(&["shard", "transfer", "default/0", "--to", &to]);
        assert_eq!(cluster[0].done(&["get", "default/first"]), "x");
        assert!((0..3).all(|node| !cluster[node].log().contains("Query not found")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_names_the_peer_that_it_could_not_wait_for() {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let links = Vec::from_iter(cluster.endpoints().iter().map(|endpoint| TcpProxy::to(endpoint)));
    let _peer = connect_through(&links, &[]).await;
    let transfer =
        |to: usize| cluster[0].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{}", to % 3)]);
    let warning = |node: usize| {
        cluster[node % 3]
            .log()
            .lines()
            .find(|line| line.contains("plain puts on it may be lost"))
            .map(str::to_owned)
    };
    transfer(leader + 1);
    links[(leader + 1) % 3].there().block();
    transfer(leader + 2);
    odgm_harness::until("the old leader warns", || warning(leader + 1).is_some());
    assert!(warning(leader + 1).unwrap().contains("tcp/127.0.0.1:"));
    assert_eq!([warning(leader), warning(leader + 2)], [None, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_prefers_a_target_that_its_peers_reach_and_names_those_that_do_not() {
    const WARNING: &str = "these peers are not connected to";
    for distance in [1, 2] {
        let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
        let leader = cluster.await_serving("default");
        let (reached, unreached) = ((leader + distance) % 3, (leader + 2 * distance) % 3);
        let links = [leader, reached].map(|node| TcpProxy::to(cluster[node].endpoint()));
        let (peer, stop) = (connect_through(&links, &[]).await, Arc::new(AtomicBool::new(false)));
        let publishing = tokio::spawn(publish(peer.clone(), stop.clone()));
        assert_eq!(cluster[leader].terminate(), Some(0));
        stop.store(true, Ordering::Relaxed);
        let published = publishing.await.unwrap();
        let revision = || cluster[reached].shard("default").unwrap()["revision"].as_u64().unwrap();
        odgm_harness::until("all puts are applied", || revision() == published);
        assert!(!cluster[leader].log().contains(WARNING));

        cluster[reached].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{unreached}")]);
        assert!(cluster[reached].log().contains(WARNING));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_waits_until_its_peers_reach_a_node_that_has_just_returned() {
    let settings =
        vec!["collections=[{name: default, partitions: 1, replicas: 2, replication: mst}]".to_owned()];
    let mut cluster = Cluster::start(&Setup { settings, ..Setup::default() });
    let first = cluster.await_serving("default");
    let second = (0..3).find(|node| *node != first && cluster[*node].shard("default").is_some()).unwrap();
    let links = Vec::from_iter(cluster.endpoints().iter().map(|endpoint| TcpProxy::to(endpoint)));
    let peer =
        connect_through(&links, &[("connect/retry", "{period_init_ms: 3000, period_max_ms: 3000}")]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let publishing = tokio::spawn(publish(peer.clone(), stop.clone()));
    assert_eq!(cluster[first].terminate(), Some(0));
    cluster[first].restart();
    assert_eq!(cluster[second].terminate(), Some(0));

    stop.store(true, Ordering::Relaxed);
    let published = publishing.await.unwrap();
    let count = || cluster[first].done(&["list", "default", "--count"]).trim().parse();
    odgm_harness::until("all puts are stored", || count() == Ok(published));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_stops_during_a_transfer_hands_the_partition_on() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let target = (leader + 1) % 3;
    let links = Vec::from_iter(cluster.endpoints().iter().map(|endpoint| TcpProxy::to(endpoint)));
    let (peer, stop) = (connect_through(&links, &[]).await, Arc::new(AtomicBool::new(false)));
    links.iter().for_each(|link| link.there().delay(Duration::from_millis(400)));
    let publishing = tokio::spawn(publish(peer.clone(), stop.clone()));
    let client = cluster.client(leader).await;
    let transfer = tokio::spawn(async move {
        let to = format!("odgm-{target}");
        client.admin("shards/default/0", Some("transfer"), &[("to", &to)], None).await
    });
    // The slow link keeps the target standing by for 800 ms.
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert_eq!(cluster[target].terminate(), Some(0));
    transfer.abort();

    stop.store(true, Ordering::Relaxed);
    let published = publishing.await.unwrap();
    let revision = || cluster[leader].shard("default").unwrap()["revision"].as_u64().unwrap();
    odgm_harness::until("all puts are applied", || revision() == published);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_waits_for_a_router_of_a_third_node() {
    let settings = vec!["zenoh.mode=router".to_owned()];
    let cluster = Cluster::start(&Setup { partitions: 1, settings, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let (target, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let links = [target, third].map(|node| TcpProxy::to(cluster[node].endpoint()));
    let (router, stop) =
        (connect_through(&links, &[("mode", "'router'")]).await, Arc::new(AtomicBool::new(false)));
    [links[1].there(), links[1].back()].iter().for_each(|way| way.delay(Duration::from_millis(300)));
    let publishing = tokio::spawn(publish(router.clone(), stop.clone()));
    let revision = || cluster[0].shard("default").unwrap()["revision"].as_u64().unwrap();
    odgm_harness::until("the first put is applied", || revision() > 0);

    for node in [target, leader] {
        cluster[0].done(&["shard", "transfer", "default/0", "--to", &format!("odgm-{node}")]);
    }
    stop.store(true, Ordering::Relaxed);
    let published = publishing.await.unwrap();
    odgm_harness::until("all puts are applied", || revision() == published);
}

/// Opens a session that connects to each node by its own link, and has found the partition.
async fn connect_through(links: &[TcpProxy], settings: &[(&str, &str)]) -> Session {
    let mut config = zenoh::Config::default();
    let endpoints = Vec::from_iter(links.iter().map(TcpProxy::endpoint));
    config.insert_json5("connect/endpoints", &format!("{endpoints:?}")).unwrap();
    config.insert_json5("listen/endpoints", "[]").unwrap();
    config.insert_json5("scouting", "{multicast: {enabled: false}, gossip: {enabled: false}}").unwrap();
    settings.iter().for_each(|(key, value)| config.insert_json5(key, value).unwrap());
    let peer = zenoh::open(config).await.unwrap();
    let connected = async || peer.info().peers_zid().await.count() + peer.info().routers_zid().await.count();
    eventually("all nodes are connected", async || connected().await == links.len()).await;
    zenoh_client::until(&peer, "odgm/default/0/counter", |read| read.codes() == ["NOT_FOUND"]).await;
    peer
}

async fn transfer_beside_a_slow_peer(is_slow_at_first: bool) {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let links = Vec::from_iter(cluster.endpoints().iter().map(|endpoint| TcpProxy::to(endpoint)));
    let slow_down = || {
        let ways = links.iter().flat_map(|link| [link.there(), link.back()]);
        ways.for_each(|way| way.delay(Duration::from_millis(150)));
    };
    if is_slow_at_first {
        slow_down();
    }
    let (peer, stop) = (connect_through(&links, &[]).await, Arc::new(AtomicBool::new(false)));
    slow_down();
    let publishing = tokio::spawn(publish(peer.clone(), stop.clone()));
    let revision = || cluster[0].shard("default").unwrap()["revision"].as_u64().unwrap();
    odgm_harness::until("the first put is applied", || revision() > 0);

    for step in 1..=2 {
        let to = format!("odgm-{}", (leader + step) % 3);
        cluster[0].done(&["shard", "transfer", "default/0", "--to", &to]);
    }
    stop.store(true, Ordering::Relaxed);
    let published = publishing.await.unwrap();
    odgm_harness::until("all puts are applied", || revision() == published);
}
