//! Samples whose order a replica cannot know: it keeps the newer value where it can tell, and otherwise reports the key.

use std::time::Duration;

use odgm_harness::{Cluster, Node, Plane, Setup, Wires, eventually};
use odgm_transport::tcp_proxy::TcpProxy;
use serde_json::json;
use tokio::task::block_in_place;
use zenoh_ext::{AdvancedPublisherBuilderExt, CacheConfig};

use super::{await_capture, put, values};
use crate::zenoh_client::{ask, session, until};

fn collections(settings: &str) -> String {
    format!("collections=[{{name: fleet, partitions: 1, capture: [{{keys: fleet/**}}], {settings}}}]")
}

fn start(kind: &str) -> Cluster {
    let settings = vec![collections(&format!("replication: {kind}"))];
    block_in_place(|| Cluster::start(&Setup { settings, ..Setup::default() }))
}

/// Returns whether a node reports exactly this key.
fn reports(node: &Node, key: &str) -> bool {
    node.fetch("/status").contains(&format!(r#"captured sample of \"{key}\" is unknown"#))
}

/// Returns whether any node that this one reaches reports the key.
fn is_listed(node: &Node, key: &str) -> bool {
    let overview: serde_json::Value =
        serde_json::from_slice(&node.run(&["status", "-o", "json"]).stdout).unwrap();
    overview["unordered_keys"].as_array().is_some_and(|keys| keys.contains(&json!(key)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_replaces_a_recent_command_in_a_failover_is_reported_until_the_next_write() {
    let mut cluster = start("raft");
    let leader = cluster.await_serving("fleet");
    let client = session(cluster[(leader + 1) % 3].endpoint()).await;
    await_capture(&client, "fleet").await;
    put(&client, "fleet/speed", "1").await;
    cluster[leader].done(&["put", "fleet/mode", "by command"]);
    cluster[leader].kill();
    put(&client, "fleet/speed", "2").await;
    put(&client, "fleet/mode", "late or new").await;

    let successor = &cluster[block_in_place(|| cluster.await_serving("fleet"))];
    eventually("only that key is reported", async || reports(successor, "fleet/mode")).await;
    put(&client, "fleet/mode", "certain").await;
    eventually("the warning ends", async || !reports(successor, "fleet/mode")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_waits_in_a_paused_node_and_undoes_a_delete_is_reported() {
    for kind in ["raft", "mst"] {
        let cluster = start(kind);
        let serving = cluster.await_serving("fleet");
        let (paused, serving) = (&cluster[(serving + 1) % 3], &cluster[serving]);
        let (robot, operator) = (session(paused.endpoint()).await, session(serving.endpoint()).await);
        let delete = || ask(&operator, "odgm/@cmd/fleet/*/door?op=delete", None);
        await_capture(&robot, "fleet").await;
        // If a busy machine extends the pause beyond a lease, the samples are lost.
        eventually("the delete is undone", async || {
            paused.freeze();
            for (key, value) in [("fleet/door", "open"), ("fleet/door", "open"), ("fleet/light", "on")] {
                put(&robot, key, value).await;
            }
            // A shorter pause is no stall.
            tokio::time::sleep(Duration::from_millis(600)).await;
            delete().await;
            paused.thaw();
            await_capture(&robot, "fleet").await;
            !ask(&operator, "fleet/door", None).await.samples.is_empty()
        })
        .await;
        eventually("only that key is reported", async || reports(serving, "fleet/door")).await;
        delete().await;
        eventually("the warning ends", async || !reports(serving, "fleet/door")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_is_delayed_between_two_nodes_and_undoes_a_delete_is_reported() {
    for (kind, is_stalled) in [("raft", true), ("mst", false)] {
        let settings = vec![collections(&format!("replication: {kind}"))];
        let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
        let wires = Wires::between(&mut cluster, &[Plane::Clients]);
        block_in_place(|| cluster.restart());
        let serving = cluster.await_serving("fleet");
        let (other, way) = (&cluster[(serving + 1) % 3], wires.way(((serving + 1) % 3, serving)));
        let serving = &cluster[serving];
        let (robot, operator) = (session(other.endpoint()).await, session(serving.endpoint()).await);
        let delete = || ask(&operator, "odgm/@cmd/fleet/*/door?op=delete", None);
        await_capture(&robot, "fleet").await;
        // If a busy machine extends the stall beyond a lease, the samples are lost.
        eventually("the delete is undone", async || {
            if is_stalled {
                way.block()
            } else {
                way.delay(Duration::from_millis(900))
            }
            // A shorter delay is usual.
            tokio::time::sleep(Duration::from_millis(400)).await;
            put(&robot, "fleet/door", "open").await;
            put(&robot, "fleet/light", "on").await;
            delete().await;
            if is_stalled {
                way.restore();
            }
            await_capture(&robot, "fleet").await;
            !ask(&operator, "fleet/door", None).await.samples.is_empty()
        })
        .await;
        eventually("only that key is reported", async || reports(serving, "fleet/door")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_whose_timestamp_precedes_the_command_that_it_undoes_is_reported() {
    let node = Node::start_with(None, &[&collections("replication: raft")]);
    let robot = session(node.endpoint()).await;
    await_capture(&robot, "fleet").await;
    let before = robot.new_timestamp();
    for key in ["fleet/door", "fleet/arm/angle"] {
        node.done(&["put", key, "by command"]);
    }
    // A shorter delay is usual.
    tokio::time::sleep(Duration::from_millis(100)).await;
    robot.put("fleet/light", "on").timestamp(before).await.unwrap();
    robot.put("fleet/door", "open").timestamp(before).await.unwrap();
    eventually("only that key is reported", async || reports(&node, "fleet/door")).await;
    node.done(&["put", "fleet/door", "by command"]);
    robot.delete("fleet/arm/*").timestamp(before).await.unwrap();
    eventually("a wildcard is reported too", async || reports(&node, "fleet/arm/angle")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_samples_that_waited_for_a_paused_divergent_replica_do_not_replace_newer_values() {
    let cluster = start("mst");
    let paused = cluster.await_serving("fleet");
    let (client, other) = (session(cluster[paused].endpoint()).await, &cluster[(paused + 1) % 3]);
    await_capture(&client, "fleet").await;
    cluster[paused].freeze();
    put(&client, "fleet/door", "older").await;
    put(&client, "fleet/light", "the only value").await;
    let is_served = || (1..=2).any(|next| cluster[(paused + next) % 3].served("fleet") == 1);
    block_in_place(|| odgm_harness::until("another replica serves", is_served));
    other.done(&["put", "fleet/door", "newer"]);
    cluster[paused].thaw();

    let reader = session(other.endpoint()).await;
    until(&reader, "fleet/light", |answers| !answers.samples.is_empty()).await;
    until(&reader, "fleet/door", |answers| answers.samples.iter().map(super::text).eq(["newer"])).await;
    eventually("the guess is reported", async || cluster[paused].fetch("/status").contains("is unknown"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_only_a_resuming_follower_receives_is_stored_or_reported() {
    let mut cluster =
        Cluster::prepare(&Setup { settings: vec![collections("replication: mst")], ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Clients]);
    block_in_place(|| cluster.restart());
    let serving = cluster.await_serving("fleet");
    let paused = (serving + 1) % 3;
    let client = session(cluster[paused].endpoint()).await;
    await_capture(&client, "fleet").await;
    cluster[paused].freeze();
    wires.cut_off(&[paused]);
    let absence = format!("absent nodes: odgm-{paused}");
    eventually("the node is absent", async || cluster[serving].fetch("/status").contains(&absence)).await;
    cluster[serving].done(&["put", "fleet/door", "older"]);
    cluster[paused].thaw();
    eventually("the node resumes", async || cluster[paused].log().contains("resumed after a pause")).await;
    put(&client, "fleet/door", "newer").await;
    eventually("the sample is stored or reported", async || {
        reports(&cluster[paused], "fleet/door") || cluster[serving].done(&["get", "fleet/door"]) == "newer"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_a_divergent_replica_has_held_into_a_split_is_reported() {
    let mut cluster =
        Cluster::prepare(&Setup { settings: vec![collections("replication: mst")], ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Cluster]);
    block_in_place(|| cluster.restart());
    let serving = cluster.await_serving("fleet");
    let others = [1, 2].map(|next| (serving + next) % 3);
    let robot = session(cluster[others[0]].endpoint()).await;
    await_capture(&robot, "fleet").await;
    put(&robot, "fleet/door", "shut").await;
    until(&robot, "fleet/door", |answers| !answers.samples.is_empty()).await;
    others.iter().for_each(|other| wires.way((serving, *other)).block());
    // The others cannot know whether a command follows this sample.
    put(&robot, "fleet/door", "open").await;
    let is_reported = async || others.iter().any(|other| reports(&cluster[*other], "fleet/door"));
    eventually("the key is reported", is_reported).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_every_delays_in_a_split_is_reported_once_it_has_undone_a_command() {
    let spec = "{name: fleet, partitions: 1, replication: mst, capture: [{keys: fleet/**, every: 5s}]}";
    let mut cluster =
        Cluster::prepare(&Setup { settings: vec![format!("collections=[{spec}]")], ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Cluster, Plane::Clients]);
    block_in_place(|| cluster.restart());
    let index = cluster.await_serving("fleet");
    let (alone, others) = (&cluster[index], [1, 2].map(|next| &cluster[(index + next) % 3]));
    let robot = session(alone.endpoint()).await;
    await_capture(&robot, "fleet").await;
    wires.cut_off(&[index]);
    let successor = || others.into_iter().find(|other| other.served("fleet") == 1);
    eventually("both sides serve", async || successor().is_some() && alone.served("fleet") == 1).await;
    let successor = successor().unwrap();
    // On a busy machine, the command can come after the end of the interval.
    eventually("the command precedes the delayed sample", async || {
        alone.done(&["put", "fleet/door", "shut"]);
        for value in ["ajar", "open"] {
            put(&robot, "fleet/door", value).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        successor.done(&["put", "fleet/door", "locked"]);
        alone.done(&["get", "fleet/door"]) != "open"
    })
    .await;
    eventually("the sample is stored", async || alone.done(&["get", "fleet/door"]) == "open").await;

    wires.restore();
    eventually("the command is undone", async || successor.done(&["get", "fleet/door"]) == "open").await;
    eventually("the key is reported", async || is_listed(successor, "fleet/door")).await;
    block_in_place(|| successor.done(&["collection", "repartition", "fleet", "2"]));
    assert!(is_listed(successor, "fleet/door"));
    await_end_of_report(successor, "fleet/door").await;
}

/// A write just before a report passes to another replica does not end it.
async fn await_end_of_report(node: &Node, key: &str) {
    eventually("the warning ends", async || {
        node.run(&["put", key, "locked"]).status.success() && !is_listed(node, key)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_passes_from_a_drained_node_to_a_replica_that_sees_the_next_write() {
    let cluster = start("raft, replicas: 2");
    let robot = session(cluster[0].endpoint()).await;
    await_capture(&robot, "fleet").await;
    let before = robot.new_timestamp();
    cluster[0].done(&["put", "fleet/door", "by command"]);
    // A shorter delay is usual.
    tokio::time::sleep(Duration::from_millis(100)).await;
    robot.put("fleet/door", "open").timestamp(before).await.unwrap();
    let reporter = || cluster.iter().position(|node| reports(node, "fleet/door"));
    eventually("the key is reported", async || reporter().is_some()).await;

    let index = reporter().unwrap();
    let (drained, other) = (&cluster[index], &cluster[(index + 1) % 3]);
    block_in_place(|| other.done(&["node", "drain", &format!("odgm-{index}")]));
    eventually("the report has left the node", async || !reports(drained, "fleet/door")).await;
    assert!(is_listed(other, "fleet/door"));
    other.done(&["put", "fleet/door", "by command"]);
    eventually("the warning ends", async || !is_listed(other, "fleet/door")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sample_that_waits_in_a_paused_node_that_is_cut_off_is_reported() {
    let mut cluster =
        Cluster::prepare(&Setup { settings: vec![collections("replication: mst")], ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Cluster, Plane::Clients]);
    block_in_place(|| cluster.restart());
    let index = cluster.await_serving("fleet");
    let (alone, robot) = (&cluster[index], session(cluster[index].endpoint()).await);
    await_capture(&robot, "fleet").await;
    wires.cut_off(&[index]);
    eventually("the node is alone", async || alone.status().unwrap()["cluster"]["peers"] == json!([])).await;
    // If a busy machine extends the pause beyond a lease, the sample is lost.
    eventually("the sample is stored", async || {
        alone.freeze();
        put(&robot, "fleet/door", "open").await;
        // A shorter pause is no stall.
        tokio::time::sleep(Duration::from_millis(800)).await;
        alone.thaw();
        await_capture(&robot, "fleet").await;
        !ask(&robot, "fleet/door", None).await.samples.is_empty()
    })
    .await;
    eventually("the key is reported", async || is_listed(alone, "fleet/door")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_value_does_not_return_from_a_cache_without_a_history() {
    let mut node = Node::start_with(None, &[&collections("events: {enabled: false}")]);
    let link = TcpProxy::to(node.endpoint());
    let mut config = zenoh::Config::default();
    config.insert_json5("mode", r#""client""#).unwrap();
    config.insert_json5("connect/endpoints", &format!("[{:?}]", link.endpoint())).unwrap();
    config.insert_json5("scouting/multicast/enabled", "false").unwrap();
    config.insert_json5("timestamping/enabled", "true").unwrap();
    let robot = zenoh::open(config).await.unwrap();
    await_capture(&robot, "fleet").await;
    let declare = |key| robot.declare_publisher(key).cache(CacheConfig::default()).publisher_detection();
    let (map, pose) = (declare("fleet/map").await.unwrap(), declare("fleet/pose").await.unwrap());
    map.put("deleted by an operator").await.unwrap();
    until(&robot, "fleet/map", |answers| !answers.samples.is_empty()).await;
    // The robot is offline during the delete, and the node has restarted since it left.
    link.there().close();
    link.back().close();
    node.done(&["put", "fleet/later", "x"]);
    node.terminate();
    block_in_place(|| node.restart());
    node.done(&["delete", "fleet/map"]);
    node.refused(&["get", "fleet/map"]);

    node.terminate();
    pose.put("published meanwhile").await.unwrap();
    block_in_place(|| node.restart());
    link.there().restore();
    link.back().restore();
    let reader = session(node.endpoint()).await;
    until(&reader, "fleet/pose", |answers| !answers.samples.is_empty()).await;
    node.done(&["put", "fleet/later", "x"]);
    assert!(ask(&reader, "fleet/map", None).await.samples.is_empty());
    map.put("new").await.unwrap();
    eventually("a new sample is stored", async || values(&reader, "fleet/*").await.len() == 3).await;
}
