//! The local cache of the Rust client under faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_harness::{Cluster, Node, Setup, eventually};
use odgm_shard_client::{Cache, Collection, GridClient};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::tcp_proxy::TcpProxy;

type Values = BTreeMap<String, Bytes>;

/// Overwrites, adds and deletes keys in all partitions.
async fn change(objects: &Collection<'_>, expected: &mut Values, round: usize) {
    for number in round * 5..round * 5 + 20 {
        let (key, value) = (format!("o{number}/e"), Bytes::from(round.to_string()));
        if (number + round).is_multiple_of(4) {
            objects.delete(&key).await.unwrap();
            expected.remove(&key);
        } else {
            objects.put(&key, value.clone()).await.unwrap();
            expected.insert(key, value);
        }
    }
}

fn content(cache: &Cache) -> Values {
    cache.snapshot().into_iter().map(|listed| (listed.key.to_string(), listed.found.value)).collect()
}

async fn assert_catches_up(cache: &Cache, expected: &Values) {
    eventually("the cache is in sync", async || cache.sync().await.is_ok()).await;
    assert_eq!(content(cache), *expected);
    eventually("the cache is current", async || cache.is_current()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_follows_through_a_killed_node_and_is_not_current_without_a_majority() {
    let mut nodes = Cluster::start(&Setup { partitions: 2, ..Setup::default() });
    let leader = nodes.await_serving("default");
    let (reader, writer) = (nodes.client(leader).await, nodes.client(leader + 1).await);
    let (objects, mut expected) = (writer.collection("default").unwrap(), Values::new());
    change(&objects, &mut expected, 0).await;
    let cache = reader.collection("default").unwrap().cache("**").await.unwrap();
    assert_eq!(content(&cache), expected);
    nodes[leader].kill();
    change(&objects, &mut expected, 1).await;
    assert_catches_up(&cache, &expected).await;

    nodes[(leader + 2) % 3].kill();
    eventually("the cache is no longer current", async || !cache.is_current()).await;
    assert_eq!(cache.get("o1/e").map(|found| found.value).as_ref(), expected.get("o1/e"));
    writer.session().close().unwrap();
    reader.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_follows_through_a_compacted_history_and_a_recreated_collection() {
    let node = Node::start_with(None, &["collections=[]"]);
    let create = |description: &str| {
        assert!(node.run_with(&["collection", "create", "c", "--file", "-"], description).status.success());
    };
    create("{partitions: 2, events: {retain: {count: 2}}}");
    let proxy = TcpProxy::to(node.endpoint());
    let reader = GridClient::connect(proxy.endpoint()).await.unwrap();
    let cache = reader.collection("c").unwrap().cache("**").await.unwrap();
    let mut expected = Values::new();
    for (round, partitions) in [None, None, Some(5), Some(1), Some(1)].into_iter().enumerate() {
        if round == 1 {
            proxy.there().close();
        }
        if let Some(partitions) = partitions {
            node.done(&["collection", "delete", "c"]);
            create(&format!("partitions: {partitions}"));
            expected.clear();
        }
        let writer = node.client().await;
        change(&writer.collection("c").unwrap(), &mut expected, round).await;
        writer.session().close().unwrap();
        proxy.there().restore();
        assert_catches_up(&cache, &expected).await;
    }
    node.done(&["collection", "delete", "c"]);
    eventually("the cache knows the cause", async || {
        cache.error().and_then(|it| it.code()) == Some(Code::NoCollection)
    })
    .await;
    assert!(!cache.is_current());
    create("{partitions: 1, events: {enabled: false}}");
    assert_eq!(
        reader.collection("c").unwrap().cache("**").await.unwrap_err().code(),
        Some(Code::Unsupported)
    );
    reader.session().close().unwrap();
}
