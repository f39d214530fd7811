//! `odgm recover` and `odgm backup --data`, which both read the directory of a stopped node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use odgm_harness::{Cluster, Node, Setup, odgm, program, stderr, stdout, until};
use serde_json::{Value, json};

/// Keeps the directories small.
const SMALL_LOG: &str = "storage.log.segment_bytes=1MiB";

fn start(nodes: usize, partitions: u32, settings: &[&str]) -> Cluster {
    let settings = settings.iter().chain(&[SMALL_LOG]).map(|setting| (*setting).to_owned()).collect();
    Cluster::start(&Setup { nodes, partitions, settings, ..Setup::default() })
}

/// Runs a command on the directory of a node. Returns its JSON output, or its error.
fn on_data(node: &Node, arguments: &[&str]) -> Result<Value, String> {
    let output = odgm(&[&["-o", "json"], arguments, &["--data", node.data_dir().to_str().unwrap()]].concat());
    match output.status.code() {
        Some(0) => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        Some(1) => Err(stderr(&output)),
        _ => panic!("{arguments:?}: {output:?}"),
    }
}

/// Returns a directory in which each backup gets a new name.
fn backups(node: &Node) -> String {
    node.dir().display().to_string()
}

/// Returns the time of the last write to each file under a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let written = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), path.metadata().unwrap().modified().unwrap())]),
    };
    paths.flat_map(written).collect()
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

fn assert_superseded(node: &mut Node) {
    assert_eq!(node.await_end(), Some(1), "{}", node.last_log());
    assert!(node.last_log().contains("the cluster was recovered without this node"), "{}", node.last_log());
}

const REPLICATED: [&str; 3] = ["ledger", "drift", "loose"];

/// Returns a killed cluster whose second node has received every replicated write, and the incarnation of `ledger`.
fn lost_cluster() -> (Cluster, Value) {
    let collections = "collections=[{name: ledger, partitions: 2}, {name: drift, partitions: 1, replication: mst}, \
                       {name: loose, partitions: 1, replication: eventual}, \
                       {name: single, partitions: 3, replication: none}]";
    let mut cluster = start(3, 1, &[collections]);
    for collection in REPLICATED {
        cluster[0].done(&["put", &format!("{collection}/alice"), collection]);
        let has_changed = |shard: &Value| shard["revision"].as_u64() > Some(0);
        until("the write arrives", || cluster[1].shards(collection).iter().any(has_changed));
    }
    for object in ["a", "b", "c", "d", "e", "f", "g"] {
        cluster[0].done(&["put", &format!("single/{object}"), "1"]);
    }
    let incarnation = cluster[0].json(&["get", "ledger/alice"])["incarnation"].clone();
    assert!(on_data(&cluster[1], &["recover", "--yes"]).unwrap_err().contains("is in use"));
    cluster.kill_all();
    (cluster, incarnation)
}

#[test]
fn one_survivor_serves_alone_refuses_the_old_nodes_and_grows_back_to_three() {
    let (mut cluster, incarnation) = lost_cluster();
    let (survivor, before) = (&cluster[1], files(cluster[1].data_dir()));
    let plan = on_data(survivor, &["recover"]).unwrap();
    assert_eq!(
        (&plan["removed_nodes"], &plan["incomplete"]),
        (&json!(["odgm-0", "odgm-2"]), &json!(["single"]))
    );
    let text = stdout(&odgm(&["recover", "--data", survivor.data_dir().to_str().unwrap()]));
    assert_eq!(text.matches("starts EMPTY: no replica on this node").count(), 2, "{text}");
    assert!(on_data(survivor, &["recover", "--yes"]).unwrap_err().contains("--accept-loss single"));
    let refused = on_data(survivor, &["backup", &backups(survivor)]).unwrap_err();
    assert!(refused.contains("single/") && refused.contains("completely: drift ledger loose"), "{refused}");
    assert_eq!(on_data(survivor, &["backup", &backups(survivor), "ledger", "drift"]).unwrap()["objects"], 2);
    assert_eq!(files(survivor.data_dir()), before);

    on_data(survivor, &["recover", "--yes", "--accept-loss", "single"]).unwrap();
    cluster[1].restart();
    for collection in REPLICATED {
        assert_eq!(cluster[1].done(&["get", &format!("{collection}/alice")]), collection);
        cluster[1].done(&["put", &format!("{collection}/alice"), "after"]);
    }
    assert_ne!(cluster[1].json(&["get", "ledger/alice"])["incarnation"], incarnation);
    let kept = plan["collections"][3]["objects"].as_u64().filter(|objects| *objects > 0).unwrap();
    assert_eq!(cluster[1].json(&["list", "single"]).as_array().unwrap().len() as u64, kept);

    // Together they are a majority of the old cluster, which is also the larger one.
    for old in [0, 2] {
        cluster[old].set("zenoh.connect=[]");
        cluster[old].launch();
    }
    [0, 2].into_iter().for_each(|old| assert_superseded(&mut cluster[old]));
    assert_eq!(cluster[1].done(&["get", "ledger/alice"]), "after");
    cluster[1].kill();
    cluster[0].launch();
    assert_superseded(&mut cluster[0]);

    for new in [0, 2] {
        std::fs::remove_dir_all(cluster[new].data_dir()).unwrap();
        cluster[new].set("cluster.auto_join=true");
    }
    cluster.restart();
    for collection in REPLICATED {
        let replicas = || cluster[1].json(&["collection", "describe", collection])["replicas"].clone();
        until("the collection has its replicas", || replicas() == 3);
    }
    for node in [0, 2] {
        let has_three_voters = |shard: &Value| shard["voters"].as_array().unwrap().len() == 3;
        let shards = || [cluster[node].shards("@system"), cluster[node].shards("ledger")].concat();
        until("the new node votes", || shards().iter().filter(|shard| has_three_voters(shard)).count() == 3);
        for collection in ["drift", "loose"] {
            until("the data arrives", || cluster[node].shard(collection).unwrap()["revision"] != 0);
        }
    }
    cluster[1].kill();
    for collection in REPLICATED {
        assert_eq!(cluster[0].done(&["get", &format!("{collection}/alice")]), "after");
    }
}

#[test]
fn a_node_that_shares_only_the_client_network_with_its_successor_exits() {
    let mut cluster = start(1, 1, &[]);
    cluster[0].done(&["put", "default/alice", "1"]);
    cluster[0].kill();
    let data = cluster.dir().join("copy");
    copy(cluster[0].data_dir(), &data);
    let (recovered, original) = (cluster.add(0, &data), cluster[0].endpoint().to_owned());
    on_data(&cluster[recovered], &["recover", "--yes"]).unwrap();
    cluster[0].restart();
    cluster[recovered].set(&format!("zenoh.connect=[{original}]"));
    cluster[recovered].restart();
    assert_superseded(&mut cluster[0]);
    assert_eq!(cluster[recovered].done(&["get", "default/alice"]), "1");
}

#[test]
fn writes_that_are_only_in_the_log_are_backed_up_and_recovered_on_every_backend() {
    for backend in
        ["storage.log.backend=append_log", "storage.log.backend=fjall", "storage.data.backend=memory"]
    {
        let mut cluster = start(1, 1, &[backend]);
        let node = &mut cluster[0];
        node.done(&["put", "default/alice", "in the snapshot"]);
        node.done(&["shard", "snapshot", "default/0"]);
        assert_eq!(node.terminate(), Some(0));
        let (shards, earlier) = (node.data_dir().join("shards"), node.dir().join("earlier"));
        copy(&shards, &earlier);
        node.restart();
        node.done(&["put", "default/bob", "in the log"]);
        node.done(&["collection", "create", "later", "--partitions", "1"]);
        node.kill();
        // A power loss may undo every write to the data layer since it was last synced.
        for replica in std::fs::read_dir(&earlier).unwrap().map(|entry| entry.unwrap()) {
            std::fs::remove_dir_all(shards.join(replica.file_name())).unwrap();
            std::fs::rename(replica.path(), shards.join(replica.file_name())).unwrap();
        }

        let before = files(node.data_dir());
        let backup = on_data(node, &["backup", &backups(node)]).unwrap();
        assert_eq!((&backup["objects"], &backup["collections"][1]["name"]), (&json!(2), &json!("later")));
        assert_eq!(files(node.data_dir()), before, "{backend}");
        on_data(node, &["recover", "--yes"]).unwrap();
        node.restart();
        assert_eq!(node.done(&["get", "default/bob"]), "in the log", "{backend}");
        node.done(&["restore", &backups(node), "--only", "default", "--as", "again"]);
        assert_eq!(node.done(&["get", "again/alice"]), "in the snapshot", "{backend}");
    }
}

#[test]
fn a_killed_recovery_keeps_the_node_from_starting_and_can_be_run_again() {
    let mut cluster = start(1, 8, &[]);
    let node = &mut cluster[0];
    node.done(&["put", "default/alice", "1"]);
    node.kill();
    let data = node.data_dir().to_owned();
    let checkpoints = || {
        let replicas = std::fs::read_dir(data.join("shards")).unwrap().map(|entry| entry.unwrap().path());
        replicas.flat_map(|replica| std::fs::read_dir(replica.join("checkpoints")).unwrap()).count()
    };
    let is_marked = || std::fs::read_to_string(data.join("node.json")).unwrap().contains("recovering");
    // Each replica adds two entries. The last run is killed at the system replica.
    for entries in [0, 5, 17] {
        let wanted = checkpoints() + entries;
        let mut command = Command::new(program());
        command
            .args(["recover", "--yes", "--data"])
            .arg(&data)
            .env("TMPDIR", node.dir())
            .stdout(Stdio::null());
        let mut child = command.spawn().unwrap();
        while child.try_wait().unwrap().is_none() && !(is_marked() && checkpoints() >= wanted) {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        if is_marked() {
            node.launch();
            assert_eq!(node.await_end(), Some(1));
            assert!(node.last_log().contains("was interrupted"), "{}", node.last_log());
        }
    }
    assert!(node.log().contains("was interrupted"), "no run was killed in time");
    on_data(node, &["recover", "--yes"]).unwrap();
    node.restart();
    assert_eq!(node.done(&["increment", "default/alice", "--by", "1"]), "2");
}

#[test]
fn a_damaged_replica_is_salvaged_and_set_aside() {
    let mut cluster = start(1, 2, &[]);
    let node = &mut cluster[0];
    // crc32("alice") is odd.
    node.done(&["put", "default/alice", "1"]);
    node.kill();
    std::fs::write(node.data_dir().join("shards/1-2/data/current"), "damaged").unwrap();
    let saved = on_data(node, &["backup", &backups(node)]).unwrap();
    assert_eq!((&saved["objects"], &saved["lost"]), (&1.into(), &serde_json::json!([])));
    on_data(node, &["recover", "--yes"]).unwrap();
    assert!(node.data_dir().join("damaged/shards/1-2").exists());
    node.restart();
    assert_eq!(node.json(&["list", "default"]).as_array().map(Vec::len), Some(1));
}

#[test]
fn a_backup_of_released_data_equals_that_of_the_recovered_node() {
    for name in ["compacted-killed", "fjall-log-killed"] {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name);
        let expected: Value =
            serde_json::from_slice(&std::fs::read(released.join("expected.json")).unwrap()).unwrap();
        let settings =
            vec![format!("storage={}", expected["config"]["storage"]), "collections=[]".to_owned()];
        let mut cluster = Cluster::prepare(&Setup { nodes: 1, settings, ..Setup::default() });
        let node = &mut cluster[0];
        std::fs::create_dir(node.data_dir()).unwrap();
        let mut tar = Command::new("tar");
        tar.arg("xzmof").arg(released.join("data.tar.gz")).arg("-C").arg(node.data_dir());
        assert!(tar.status().unwrap().success());

        let stopped = on_data(node, &["backup", &backups(node)]).unwrap();
        for collection in stopped["collections"].as_array().unwrap() {
            let partitions =
                expected["collections"][collection["name"].as_str().unwrap()]["partitions"].as_array();
            let keys: usize = partitions.unwrap().iter().map(|it| it["keys"].as_array().unwrap().len()).sum();
            assert_eq!(collection["keys"], keys, "{name}: {collection}");
        }
        on_data(node, &["recover", "--yes"]).unwrap();
        node.restart();
        assert_eq!(node.json(&["backup", &backups(node)])["collections"], stopped["collections"], "{name}");
    }
}

#[test]
fn fencing_tokens_grow_although_a_recovery_and_a_restore_lose_grants() {
    let mut cluster = start(1, 1, &[]);
    let (node, mut tokens) = (&mut cluster[0], Vec::new());
    let mut lock = |node: &Node| {
        tokens.push(
            node.done(&["lock", "locks/dock", "--", "printenv", "ODGM_LOCK_TOKEN"]).parse::<u64>().unwrap(),
        )
    };
    let (earlier, backup) = (node.dir().join("earlier"), format!("{}/backup", backups(node)));
    node.done(&["collection", "create", "locks", "--partitions", "1"]);
    lock(node);
    node.done(&["backup", &backup]);
    node.kill();
    copy(node.data_dir(), &earlier);
    node.restart();
    lock(node);
    node.kill();
    std::fs::remove_dir_all(node.data_dir()).unwrap();
    copy(&earlier, node.data_dir());
    on_data(node, &["recover", "--yes"]).unwrap();
    node.restart();
    lock(node);
    node.done(&["collection", "delete", "locks", "--yes"]);
    node.done(&["restore", &backup, "--only", "locks"]);
    lock(node);
    node.done(&["collection", "repartition", "locks", "2"]);
    lock(node);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}
