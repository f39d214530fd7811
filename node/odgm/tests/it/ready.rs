//! `/readyz` on nodes that should and should not be considered ready.

use odgm_harness::load::fill;
use odgm_harness::{Cluster, Setup, odgm, stderr, until};

/// Waits until the node reports that it is not ready, with the given reason.
fn refuses(cluster: &Cluster, node: usize, words: &str) {
    until(words, || {
        let reply = cluster[node].fetch("/readyz?verbose");
        reply.starts_with("HTTP/1.1 503") && reply.contains(words)
    });
    assert!(cluster[node].fetch("/livez").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_node_with_a_different_secret_is_not_ready_and_the_others_stay_ready() {
    let dir = tempfile::tempdir().unwrap();
    let secret = |name: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, name.repeat(32)).unwrap();
        format!("cluster.secret_file={}", file.display())
    };
    let mut cluster =
        Cluster::start(&Setup { settings: vec![secret("a")], partitions: 1, ..Setup::default() });
    assert_eq!(cluster[2].terminate(), Some(0));
    let right = secret("a");
    cluster[2].set(&secret("b"));
    cluster[2].launch();
    refuses(&cluster, 2, "use a different cluster secret");
    until("the log says it too", || cluster[2].log().contains("not ready"));
    assert!(cluster[0].is_ready() && cluster[1].is_ready());
    cluster[2].kill();
    cluster[2].set(&right);
    cluster[2].restart();
}

#[test]
fn a_configured_collection_is_unavailable_until_it_has_been_created() {
    let settings = vec!["limits.replicas_per_node=2".to_owned()];
    let mut cluster = Cluster::start(&Setup { nodes: 1, partitions: 2, settings, ..Setup::default() });
    cluster[0].kill();
    // The limit delays the creation until the first collection is deleted.
    cluster[0].set("collections=[{name: later, partitions: 1}]");
    cluster[0].launch();
    refuses(&cluster, 0, "collection later has not been created yet");
    assert!(cluster[0].refused(&["meta", "unknown"]).contains("NO_COLLECTION"));
    for command in [&["meta", "later"][..], &["collection", "describe", "later"]] {
        let arguments = [&["--connect", cluster[0].endpoint(), "--timeout", "1s"], command].concat();
        until("the cause is named", || stderr(&odgm(&arguments)).contains("has not been created yet"));
    }
    std::thread::scope(|scope| {
        scope.spawn(|| cluster[0].done(&["put", "later/alice", "hello"]));
        cluster[0].done(&["collection", "delete", "default"]);
    });
}

#[test]
fn a_node_whose_clients_cannot_reach_the_others_is_not_ready() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    assert_eq!(cluster[2].terminate(), Some(0));
    // The other nodes dial its old port, and it dials no other node.
    let unused = format!("zenoh.connect=[{}]", cluster[2].endpoint());
    cluster[2].set(&unused);
    cluster[2].set("zenoh.listen=tcp/127.0.0.1:0");
    cluster[2].launch();
    refuses(&cluster, 2, "the client session cannot reach odgm-");
    assert!(cluster[0].is_ready() && cluster[1].is_ready());
    cluster[2].kill();
    let own = format!("zenoh.listen={}", cluster[2].endpoint());
    cluster[2].set(&own);
    cluster[2].restart();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_is_ready_only_after_it_has_caught_up() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    assert_eq!(cluster[2].terminate(), Some(0));
    let client = cluster.client(0).await;
    // Write a few at a time: on a busy machine, the retries of 40 large puts starve each other.
    for first in (0..40).step_by(4) {
        fill(&client, "default", (first..first + 4).map(|number| (format!("o{number}"), vec![0; 1 << 20])))
            .await;
    }
    let applied = |node: usize| cluster[node].shard("default").unwrap()["applied"].as_u64().unwrap();
    let written = applied(0).max(applied(1));
    cluster[2].restart();
    let applied = cluster[2].shard("default").unwrap()["applied"].as_u64().unwrap();
    assert!(applied >= written, "{applied} of {written}");
    client.session().close().unwrap();
}

#[test]
fn a_node_stays_ready_without_the_others_but_needs_a_majority_to_become_ready() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    cluster[1].kill();
    cluster[2].kill();
    let leaderless = || cluster[0].shard("default").is_some_and(|shard| shard["role"] == "leaderless");
    until("no node serves", leaderless);
    assert!(cluster[0].is_ready(), "{}", cluster[0].fetch("/readyz?verbose"));
    // A node that starts without a majority is not ready, so that a rollout does not take down the next one.
    cluster[0].kill();
    cluster[0].launch();
    refuses(&cluster, 0, "has not heard from a leader");
    cluster[1].launch();
    cluster[0].await_ready();
    cluster[1].await_ready();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ready_node_stays_ready_while_more_replicas_are_copied_to_it() {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    cluster[0].done(&["collection", "create", "grows", "--partitions", "1", "--replicas", "1"]);
    let client = cluster.client(0).await;
    fill(&client, "grows", (0..40).map(|number| (format!("o{number}"), vec![0; 1 << 16]))).await;
    let file = cluster.dir().join("update.json");
    std::fs::write(&file, r#"{"replicas": 3}"#).unwrap();
    cluster[0].done(&["collection", "update", "grows", "--file", file.to_str().unwrap()]);
    let votes = |node: &odgm_harness::Node| {
        node.shard("grows").is_some_and(|shard| shard["voters"].as_array().unwrap().len() == 3)
    };
    until("three replicas vote", || {
        cluster.iter().for_each(|node| assert!(node.is_ready(), "{}", node.fetch("/readyz?verbose")));
        cluster.iter().all(votes)
    });
    client.session().close().unwrap();
}
