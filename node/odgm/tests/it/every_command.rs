//! Runs every command of the program successfully at least once. A new command fails these tests until it is added.

mod kubernetes;
mod tour;

use std::time::Duration;

use odgm_harness::{Cluster, Node, Setup, until};
use odgm_node_cli::commands::Cli;
use serde_json::json;

use self::tour::Tour;

const OBJECTS: &str = "put get increment touch merge txn list history watch delete meta lock";
const UNDO: &str = "undo";
const FILES: &str = "file";
const QUEUES: &str = "put-back";
const COPIES: &str = "export import backup restore snapshot";
const ROBOTS: &str = "mirror sync fleet";
const COLLECTIONS: &str = "collection";
const CLUSTER: &str = "status cluster shard node";
const MACHINE: &str = "config access doctor recover completions man version";
/// These start nodes themselves. Their tests are in `first_start.rs` and `tests/benchmarks`.
const STARTERS: &str = "start demo bench";

#[test]
fn every_command_belongs_to_a_tour() {
    let tours = [
        OBJECTS,
        UNDO,
        FILES,
        QUEUES,
        COPIES,
        ROBOTS,
        COLLECTIONS,
        CLUSTER,
        MACHINE,
        kubernetes::COMMANDS,
        STARTERS,
    ];
    for command in Cli::definition().get_subcommands().filter(|command| !command.is_hide_set()) {
        assert!(tours.join(" ").split(' ').any(|name| name == command.get_name()), "no tour runs {command}");
    }
}

#[test]
fn objects_are_written_read_and_deleted() {
    let node = Node::start();
    let tour = Tour::of(OBJECTS, &node);
    tour.run("put default/count 40");
    tour.shows("increment default/count --by 2", "42");
    tour.shows("history default/count", "40");
    tour.shows("watch default/count --initial --count 1", "42");
    tour.write("steps", json!({"then": [{"put": {"object": "robot", "value": r#"{"x":1}"#}}]}).to_string());
    tour.run("txn default --file steps");
    tour.run(r#"merge default/robot {"y":2}"#);
    assert_eq!(tour.run("get default/robot"), r#"{"x":1,"y":2}"#);
    tour.shows("list default", "robot");
    tour.shows("meta default", "raft");
    assert_eq!(tour.run("lock default/dock -- echo held"), "held");
    tour.run("delete default/robot");
    tour.run("touch default/count --ttl 1s");
    until("the counter has expired", || tour.run("list default").is_empty());
}

#[test]
fn an_undo_reverts_puts_and_deletes_only_when_it_is_confirmed() {
    let node = Node::start();
    let tour = Tour::of(UNDO, &node);
    tour.run("put default/changed old");
    tour.run("put default/deleted kept");
    // The moment of a change is the only time that is certain to lie between the others.
    tour.run("put default/moment now");
    let history = tour.run("history default/moment");
    let moment = history.split_whitespace().find(|word| word.ends_with('Z')).unwrap();
    tour.run("put default/changed new");
    tour.run("delete default/deleted");
    tour.run("put default/added new");

    tour.shows(&format!("undo default/* --to {moment}"), "changed");
    assert_eq!(tour.run("get default/changed"), "new");
    tour.run(&format!("undo default/* --to {moment} --yes"));
    assert_eq!(tour.run("get default/changed"), "old");
    assert_eq!(tour.run("get default/deleted"), "kept");
    assert!(!tour.run("list default").contains("added"));
}

#[test]
fn each_version_of_a_file_is_downloaded_unchanged() {
    let node = Node::start();
    let tour = Tour::of(FILES, &node);
    let large: Vec<u8> = (0..700_000_u32).flat_map(u32::to_le_bytes).collect();
    for version in [&large[..], &large[5..], &[]] {
        tour.write("sent", version);
        tour.run("file put default/map sent");
        tour.run("file get default/map received");
        assert!(std::fs::read(tour.dir().join("received")).unwrap() == version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_item_is_put_back() {
    let node = Node::start();
    let tour = Tour::of(QUEUES, &node);
    tour.run("put default/order pallet");
    let queue = node.client().await.collection("default").unwrap();
    let claim = async || queue.claim(Duration::from_secs(60)).max_attempts(1).await.unwrap();
    claim().await.unwrap().fail("no pallet").await.unwrap();
    assert!(claim().await.is_none());
    tour.run("put-back default/order");
    assert_eq!(claim().await.unwrap().id().as_str(), "order");
}

#[test]
fn exports_backups_and_snapshots_carry_a_value_to_another_collection() {
    let node = Node::start();
    let tour = Tour::of(COPIES, &node);
    for name in ["source", "imported", "loaded"] {
        tour.run(&format!("collection create {name} --partitions 1"));
    }
    tour.run("put source/alice hello");
    tour.write("source.jsonl", tour.run("export source"));
    tour.run("import imported source.jsonl");
    tour.run("backup grid.backup");
    tour.run("restore grid.backup --only source --as restored");
    tour.run("snapshot export source/0 source.snapshot");
    tour.run("snapshot list source/0");
    tour.run("snapshot verify source.snapshot");
    tour.run("snapshot import source.snapshot loaded");
    for name in ["imported", "restored", "loaded"] {
        assert_eq!(tour.run(&format!("get {name}/alice")), "hello");
    }
}

#[test]
fn a_robot_syncs_and_mirrors_and_its_site_knows_it() {
    let site = Node::start();
    let robot = Node::start_with(None, &["node.name=robot7"]);
    let tour = Tour::of(ROBOTS, &robot);
    tour.write("contexts.yaml", json!({"contexts": {"site": {"connect": [site.endpoint()]}}}).to_string());
    let at_site = |line: &str| tour.run(&format!("{line} --connect {}", site.endpoint()));
    at_site("put default/robot7:goal dock");
    tour.run("sync default --with site --objects robot7: --once");
    assert_eq!(tour.run("get default/robot7:goal"), "dock");
    at_site("fleet wait default/robot7:goal");
    assert!(at_site("fleet list").contains("robot7"));
    at_site("fleet remove robot7");
    assert!(!at_site("fleet list").contains("robot7"));
    tour.run("mirror default --to site --as copy --once");
    assert_eq!(at_site("get copy/robot7:goal"), "dock");
}

#[test]
fn a_collection_is_created_changed_and_deleted() {
    let node = Node::start();
    let tour = Tour::of(COLLECTIONS, &node);
    tour.run("collection create users --partitions 1");
    tour.write("change", "events: {retain: {count: 7654321}}");
    tour.run("collection update users --file change");
    tour.run("collection apply users --file change --dry-run");
    tour.shows("collection describe users", "7654321");
    tour.run("collection repartition users 2");
    tour.shows("collection describe users", "{partition: 1,");
    tour.run("collection demote users");
    node.refused(&["put", "users/alice", "hello"]);
    tour.run("collection promote users");
    tour.run("put users/alice hello");
    tour.shows("collection list", "users");
    tour.run("collection delete users --yes");
    assert!(!tour.run("collection list").contains("users"));
}

#[test]
fn a_cluster_is_inspected_and_its_nodes_are_exchanged() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let tour = Tour::of(CLUSTER, &cluster[0]);
    tour.run("put default/alice hello");
    until("the cluster is healthy", || tour.run("status").contains("healthy"));
    tour.shows("cluster status", "odgm-2");
    tour.shows("cluster finalize", "format");
    tour.shows("cluster losses -o json", "[]");
    tour.run("cluster check default");
    tour.shows("shard transfer default/0 --to odgm-1", "odgm-1");
    tour.shows("shard status default/0", "odgm-1");
    tour.run("shard snapshot default/0");
    tour.run("shard compact default/0");
    tour.run("node slow");
    tour.run("node drain odgm-1");
    until("the drained node serves nothing", || cluster[1].served("default") == 0);
    tour.run("node undrain odgm-1");

    cluster[2].kill();
    let new = cluster.add(2, &cluster.dir().join("new"));
    cluster[new].launch();
    until("the new node waits", || tour.run("node list").contains("waiting"));
    tour.run("node replace odgm-2");
    cluster[new].await_ready();
    tour.write("change", "replicas: 2");
    tour.run("collection update default --file change");
    tour.run("node remove odgm-1");
    until("the node has left", || !tour.run("node list").contains("odgm-1"));
    assert_eq!(tour.run("get default/alice"), "hello");
}

#[test]
fn the_settings_and_the_data_of_a_node_are_inspected() {
    let mut node = Node::start();
    let tour = Tour::of(MACHINE, &node);
    tour.write("password", "a long password of alice");
    tour.write(
        "odgm.yaml",
        "{cluster: {name: yard}, access: {users: {alice: {password_file: password, roles: [admin]}}}}",
    );
    tour.run("config check --config odgm.yaml");
    tour.shows("config show --config odgm.yaml", "yard");
    tour.shows("access test --config odgm.yaml alice default/dock write", "allow");
    tour.shows("access whoami", "no access control");
    tour.shows("completions bash", "put-back");
    tour.shows("man", ".TH");
    tour.shows("version", env!("CARGO_PKG_VERSION"));
    tour.run("put default/alice hello");
    assert_eq!(node.terminate(), Some(0));
    tour.run(&format!("doctor --data {}", node.data_dir().display()));
    tour.run(&format!("recover --yes --data {}", node.data_dir().display()));
    node.restart();
    assert_eq!(tour.run("get default/alice"), "hello");
}
