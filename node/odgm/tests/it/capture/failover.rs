//! Captured samples while the serving replica changes.

use std::time::Duration;

use odgm_harness::{Cluster, Plane, Setup, Wires, eventually};
use tokio::task::block_in_place;
use zenoh::Session;

use super::{await_capture, history, put, values};
use crate::zenoh_client::{ask, session};

fn setup(kind: &str) -> Setup {
    let fleet = format!("{{name: fleet, partitions: 1, replication: {kind}, capture: [{{keys: fleet/**}}]}}");
    Setup { settings: vec![format!("collections=[{fleet}]")], ..Setup::default() }
}

fn start(kind: &str) -> Cluster {
    block_in_place(|| Cluster::start(&setup(kind)))
}

/// Publishes numbers on one key, and each on a key of its own, while `fault` runs. Returns the numbers.
async fn publish_during(client: &Session, prefix: &str, fault: impl FnOnce()) -> Vec<String> {
    let (client, prefix) = (client.clone(), prefix.to_owned());
    let (started, has_started) = tokio::sync::oneshot::channel();
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let publishing = tokio::spawn(async move {
        let (mut sent, mut started) = (Vec::new(), Some(started));
        let mut pace = tokio::time::interval(Duration::from_millis(5));
        let mut left = 40;
        while left > 0 {
            pace.tick().await;
            let number = sent.len().to_string();
            put(&client, &format!("{prefix}/counter"), &number).await;
            put(&client, &format!("{prefix}/each/{number}"), &number).await;
            sent.push(number);
            started.take_if(|_| sent.len() == 20).map(|started| started.send(()));
            left -= usize::from(stopped.try_recv() == Err(tokio::sync::oneshot::error::TryRecvError::Closed));
        }
        sent
    });
    has_started.await.unwrap();
    block_in_place(fault);
    drop(stop);
    publishing.await.unwrap()
}

async fn await_all(client: &Session, prefix: &str, sent: &[String]) {
    let (each, counter) = (format!("{prefix}/each/*"), format!("{prefix}/counter"));
    eventually("all samples are stored", async || {
        let last = ask(client, &counter, None).await.samples.first().map(super::text);
        ask(client, &each, None).await.samples.len() == sent.len() && last.as_ref() == sent.last()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sample_is_stored_once_and_in_order_across_a_transfer_and_a_crash_of_the_leader() {
    let mut cluster = start("raft");
    let at = (cluster.await_serving("fleet") + 1) % 3;
    let client = session(cluster[at].endpoint()).await;
    await_capture(&client, "fleet").await;
    // A new leader must not write this sample again, over the command that followed it.
    put(&client, "fleet/mode", "older").await;
    assert_eq!(values(&client, "fleet/mode").await["fleet/mode"], "older");
    cluster[at].done(&["put", "fleet/mode", "newer"]);

    let to = format!("odgm-{}", (at + 1) % 3);
    let transfer = || drop(cluster[at].done(&["shard", "transfer", "fleet/0", "--to", &to]));
    let sent = publish_during(&client, "fleet/transfer", transfer).await;
    await_all(&client, "fleet/transfer", &sent).await;
    assert_eq!(history(&client, "fleet/transfer/counter").await, sent);

    let leader = cluster.await_serving("fleet");
    let client = session(cluster[(leader + 1) % 3].endpoint()).await;
    let sent = publish_during(&client, "fleet/crash", || cluster[leader].kill()).await;
    await_all(&client, "fleet/crash", &sent).await;
    assert_eq!(history(&client, "fleet/crash/counter").await, sent);
    assert_eq!(history(&client, "fleet/mode").await, ["older", "newer"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_a_restarted_leader_has_missed_is_stored_or_counted() {
    let mut cluster = Cluster::prepare(&setup("raft"));
    let wires = Wires::between(&mut cluster, &[Plane::Cluster]);
    block_in_place(|| cluster.restart());
    let leader = cluster.await_serving("fleet");
    let follower = (leader + 1) % 3;
    let (near, client) =
        (session(cluster[leader].endpoint()).await, session(cluster[follower].endpoint()).await);
    await_capture(&client, "fleet").await;
    cluster[(leader + 2) % 3].kill();
    // The leader gets the longer log, so only it can win the next election.
    wires.cut_off(&[leader]);
    put(&near, "odgm/fleet/0/other", "not replicated").await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster[leader].kill();
    put(&client, "fleet/door", "open").await;
    wires.restore();
    block_in_place(|| cluster[leader].restart());

    let counted = r#"odgm_capture_dropped_total{collection="fleet",reason="unavailable"} 1"#;
    eventually("the sample is stored or counted", async || {
        cluster[follower].fetch("/metrics").contains(counted)
            || !ask(&client, "fleet/door", None).await.samples.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_divergent_collection_loses_no_sample_when_its_serving_node_crashes_and_returns() {
    let mut cluster = start("mst");
    let serving = cluster.await_serving("fleet");
    let client = session(cluster[(serving + 1) % 3].endpoint()).await;
    await_capture(&client, "fleet").await;
    let crash = || {
        cluster[serving].kill();
        cluster.await_serving("fleet");
        cluster[serving].restart();
    };
    let sent = publish_during(&client, "fleet/crash", crash).await;
    await_all(&client, "fleet/crash", &sent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_lacks_no_partition_during_transfers_and_names_one_that_nobody_serves() {
    let mut cluster = start("raft");
    let first = cluster.await_serving("fleet");
    let client = session(cluster[first].endpoint()).await;
    await_capture(&client, "fleet").await;
    put(&client, "fleet/robot/mode", "auto").await;
    assert_eq!(values(&client, "fleet/robot/*").await.len(), 1);

    let (stop, stopped) = tokio::sync::watch::channel(false);
    let getter = || {
        let (client, stopped) = (client.clone(), stopped.clone());
        tokio::spawn(async move {
            while !*stopped.borrow() {
                let answers = ask(&client, "fleet/robot/*", None).await;
                assert!(!answers.samples.is_empty() || !answers.errors.is_empty(), "a get had no reply");
            }
        })
    };
    let getters = [getter(), getter()];
    for step in 1..=6 {
        let to = format!("odgm-{}", (first + step) % 3);
        block_in_place(|| cluster[first].done(&["shard", "transfer", "fleet/0", "--to", &to]));
    }
    stop.send_replace(true);
    for getter in getters {
        getter.await.unwrap();
    }

    (1..=2).for_each(|other| cluster[(first + other) % 3].kill());
    eventually("the get is refused", async || {
        let answers = ask(&client, "fleet/robot/*", None).await;
        answers.samples.is_empty() && answers.errors.iter().any(|error| error["code"] == "UNAVAILABLE")
    })
    .await;
    eventually("the node says that it may have missed a collection", async || {
        let answers = ask(&client, "odgm/@meta/later", None).await;
        answers
            .errors
            .iter()
            .any(|error| error["code"] == "NO_COLLECTION" && error.to_string().contains("cut off"))
    })
    .await;
}
