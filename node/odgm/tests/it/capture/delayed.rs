//! The samples that `every` delays are stored before their partition changes hands.

use std::time::Duration;

use odgm_harness::{Cluster, Setup, eventually};
use tokio::task::block_in_place;
use zenoh::Session;

use super::{put, text};
use crate::zenoh_client::{ask, session, until};

fn start(kind: &str) -> Cluster {
    let spec = format!(
        "{{name: fleet, partitions: 1, replication: {kind}, capture: [{{keys: fleet/**, every: 1h}}]}}"
    );
    block_in_place(|| {
        Cluster::start(&Setup { settings: vec![format!("collections=[{spec}]")], ..Setup::default() })
    })
}

/// Leaves the value `first` stored, and `last` delayed.
async fn delay(robot: &Session, key: &str) {
    for value in ["first", "last"] {
        eventually("the sample has arrived", async || {
            put(robot, key, value).await;
            !ask(robot, key, None).await.samples.is_empty()
        })
        .await;
    }
}

async fn await_last(reader: &Session, key: &str) {
    until(reader, key, |answers| answers.samples.iter().map(text).eq(["last"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repartition_keeps_the_samples_that_are_delayed_before_it_and_during_it() {
    for kind in ["raft", "mst"] {
        let cluster = start(kind);
        let node = &cluster[cluster.await_serving("fleet")];
        let robot = session(node.endpoint()).await;
        delay(&robot, "fleet/door").await;
        ask(&robot, "odgm/@admin/collections/fleet?op=repartition;to=3", None).await.one();
        let mut count = 0;
        while count == 0 || node.done(&["collection", "describe", "fleet", "-o", "json"]).contains("phase") {
            for count in count..count + 10 {
                for value in ["first", "last"] {
                    put(&robot, &format!("fleet/gate{count}"), value).await;
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
            count += 10;
        }
        // The samples after the end are delayed again, and a further repartition stores them.
        block_in_place(|| node.done(&["collection", "repartition", "fleet", "2"]));
        await_last(&robot, "fleet/door").await;
        for count in 0..count {
            await_last(&robot, &format!("fleet/gate{count}")).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_and_a_stop_store_the_delayed_samples() {
    for kind in ["raft", "mst"] {
        let mut cluster = start(kind);
        let serving = cluster.await_serving("fleet");
        let other = (serving + 1) % 3;
        let robot = session(cluster[other].endpoint()).await;
        delay(&robot, "fleet/door").await;
        assert_eq!(block_in_place(|| cluster[serving].terminate()), Some(0));
        await_last(&robot, "fleet/door").await;

        // The node that returns has not received this sample.
        delay(&robot, "fleet/gate").await;
        block_in_place(|| cluster[serving].restart());
        eventually("it serves again", async || {
            for node in (0..3).filter(|node| *node != serving) {
                cluster[other].run(&["node", "drain", &format!("odgm-{node}")]);
            }
            cluster[serving].served("fleet") == 1
        })
        .await;
        await_last(&robot, "fleet/gate").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_delayed_samples_are_stored_if_the_leader_is_the_last_to_stop() {
    let mut cluster = start("raft");
    let leader = cluster.await_serving("fleet");
    delay(&session(cluster[leader].endpoint()).await, "fleet/door").await;
    for next in [1, 2] {
        assert_eq!(block_in_place(|| cluster[(leader + next) % 3].terminate()), Some(0));
    }
    eventually("the leader has lost its majority", async || cluster[leader].served("fleet") == 0).await;
    assert_eq!(block_in_place(|| cluster[leader].terminate()), Some(0));
    block_in_place(|| cluster.restart());
    await_last(&session(cluster[leader].endpoint()).await, "fleet/door").await;
}
