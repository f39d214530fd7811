//! Batches on real nodes. The Rust client builds them from concurrent calls, and sends them to the serving nodes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join_all, try_join_all};
use odgm::{Code, Collection, GridClient, Login};
use odgm_harness::{Cluster, DEADLINE, Node, Setup};
use odgm_shard_protocol::object::{ObjectId, partition_of};
use odgm_transport::tcp_proxy::TcpProxy;
use zenoh_ext::{z_deserialize, z_serialize};

use crate::zenoh_client::{ask, session, until};

const CALLS: i64 = 200;

fn batches(node: &Node) -> u64 {
    let metrics = node.fetch("/metrics");
    let counts = metrics.lines().filter(|line| line.starts_with("odgm_batches_total{"));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Increments a key concurrently, and returns the values in the replies.
async fn count(things: &Collection<'static>, key: &str) -> BTreeSet<i64> {
    let done = try_join_all((0..CALLS).map(|_| things.increment(key, 1).into_future())).await.unwrap();
    done.iter().map(|done| std::str::from_utf8(&done.value).unwrap().parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_share_batches_and_each_gets_its_own_result() {
    let node = Node::start();
    let client = node.client().await;
    let things = client.collection("default").unwrap();
    for number in 0..10 {
        things.put(&format!("n/{number}"), number.to_string()).await.unwrap();
    }
    assert_eq!(batches(&node), 0, "a lone call is sent as it is");

    assert_eq!(count(&things, "n").await, (1..=CALLS).collect());
    let of_commands = batches(&node);
    assert!((1..CALLS as u64 / 4).contains(&of_commands), "{of_commands} batches");

    let keys = Vec::from_iter((0..20).map(|number| format!("n/{number}")));
    let found = try_join_all(keys.iter().map(|key| things.get(key))).await.unwrap();
    assert!(batches(&node) > of_commands);
    for (key, found) in keys.iter().zip(found) {
        assert_eq!(found, things.get(key).await.unwrap(), "{key}");
    }
    let created = join_all(keys.iter().map(|key| things.put(key, "new").if_absent().into_future())).await;
    let codes = Vec::from_iter(created.iter().map(|done| done.as_ref().err().and_then(|error| error.code())));
    assert_eq!(codes, [[Some(Code::Exists); 10], [None; 10]].concat());
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_leave_do_not_block_the_others() {
    let node = Node::start();
    let client = node.client().await;
    let things = client.collection("default").unwrap();
    things.put("n", "0").await.unwrap();
    let mut calls = Vec::from_iter((0..20).map(|_| things.increment("n/left", 1).into_future()));
    for call in &mut calls {
        futures_util::FutureExt::now_or_never(call);
    }
    let last = calls.pop().unwrap();
    drop(calls);
    last.await.unwrap();
    assert_eq!(count(&things, "n").await, (1..=CALLS).collect());
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_for_some_objects_batches_them_and_no_others() {
    let node = crate::access::start();
    let login = Login { user: Some(("arms".into(), "password of arms".into())), ..Login::default() };
    let client = GridClient::connect_as(node.endpoint(), &login).await.unwrap();
    let robots = client.collection("robots").unwrap();
    robots.put("arm-1", "0").await.unwrap();
    assert_eq!(count(&robots, "arm-1").await, (1..=CALLS).collect());
    assert!(batches(&node) > 0);

    let keys = Vec::from_iter((0..40).map(|number| format!("{}-{number}", ["arm", "leg"][number % 2])));
    for (key, done) in
        keys.iter().zip(join_all(keys.iter().map(|key| robots.put(key, "x").into_future())).await)
    {
        assert_eq!(
            done.err().and_then(|error| error.code()),
            key.starts_with("leg").then_some(Code::Forbidden)
        );
    }
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_client_reaches_the_serving_node_directly_and_falls_back_to_another() {
    const VALUE_BYTES: u64 = 10_000;
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let [other, direct] = [(leader + 1) % 3, leader].map(|node| TcpProxy::to(cluster[node].endpoint()));
    let client = GridClient::connect(&format!("{},{}", other.endpoint(), direct.endpoint())).await.unwrap();
    let things = client.collection("default").unwrap();
    let connects = async {
        loop {
            let before = (other.bytes(), direct.bytes());
            things.put("large", vec![7; VALUE_BYTES as usize]).await.unwrap();
            if other.bytes() - before.0 < VALUE_BYTES && direct.bytes() - before.1 >= VALUE_BYTES {
                break;
            }
        }
    };
    tokio::time::timeout(DEADLINE, connects).await.expect("a put takes the direct connection");

    // The commands arrive, but their replies do not.
    direct.back().block();
    assert_eq!(count(&things, "n").await, (1..=CALLS).collect());
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_in_a_batch_is_granted_only_if_it_does_not_wait() {
    type Results = Vec<(u8, u64, String, Vec<u8>, Vec<u8>)>;
    let node = Node::start();
    node.done(&["collection", "create", "locks", "--partitions", "1"]);
    let session = session(node.endpoint()).await;
    until(&session, "odgm/locks/0/dock", |read| read.codes() == ["NOT_FOUND"]).await;
    let requests = ["rid=1", "wait=0;rid=2", "wait=0;rid=3"].map(|rest| {
        (
            "dock".to_owned(),
            format!("op=lock;ttl=1m;{rest}"),
            String::new(),
            Vec::<u8>::new(),
            Vec::<u8>::new(),
        )
    });
    let batch = z_serialize(&(1_u8, requests.to_vec()));
    let reply = ask(&session, "odgm/@cmd/locks/0?op=batch", Some(&batch.to_bytes())).await.one();
    let (_, _, results): (u8, Vec<u8>, Results) = z_deserialize(reply.payload()).unwrap();
    let outcomes = results.iter().map(|(.., payload, _)| {
        let outcome: serde_json::Value = serde_json::from_slice(payload).unwrap();
        outcome["code"].as_str().map_or_else(|| format!("token {outcome}"), str::to_owned)
    });
    assert_eq!(Vec::from_iter(outcomes), ["INVALID_PARAMETER", "token 1", "LOCKED"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_batch_serves_all_partitions_of_a_node_also_while_they_move() {
    let mut cluster = Cluster::start(&Setup { partitions: 16, ..Setup::default() });
    let client = cluster.client(0).await;
    let things = client.collection("default").unwrap();
    let keys = Vec::from_iter((0..CALLS).map(|number| format!("n{number}")));
    let round = async |expected: u32| {
        let done = try_join_all(keys.iter().map(|key| things.increment(key, 1).into_future())).await.unwrap();
        assert!(done.iter().all(|done| done.value == expected.to_string()));
    };
    round(1).await;
    cluster[2].signal_stop();
    let mut rounds = 1;
    while cluster[2].ended().is_none() {
        rounds += 1;
        round(rounds).await;
    }
    client.meta(&odgm_harness::collection("default")).await.unwrap();
    let before = batches(&cluster[0]) + batches(&cluster[1]);
    // With one call per partition, only calls for different partitions can share a batch.
    let partition = |key: &String| partition_of(&ObjectId::parse(key).unwrap(), 16);
    let lone = BTreeMap::from_iter(keys.iter().map(|key| (partition(key), key)));
    let done = try_join_all(lone.values().map(|key| things.increment(key, 1).into_future())).await.unwrap();
    assert!(done.iter().all(|done| done.value == (rounds + 1).to_string()));
    let sent = batches(&cluster[0]) + batches(&cluster[1]) - before;
    assert!((1..16).contains(&sent), "{sent} batches");
    client.session().close().unwrap();
}
