//! Damage in the files of a single node, which has no other replica to repair them from.

mod flipped_bits;
mod large_values;
mod missing_files;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use odgm_harness::{Node, collection, key, odgm, stderr, stdout, until};
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object;
use rand::distr::Alphanumeric;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

pub(crate) type Objects = BTreeMap<String, String>;

/// Returns objects with values that compression leaves recognizable.
pub(crate) fn objects(numbers: std::ops::Range<u64>, seed: u64) -> Objects {
    let mut random = StdRng::seed_from_u64(seed);
    let mut value = || (&mut random).sample_iter(Alphanumeric).take(1000).map(char::from).collect();
    numbers.map(|number| (format!("part{number:03}"), value())).collect()
}

pub(crate) async fn write(client: &GridClient, name: &str, objects: &Objects) {
    let write = |(id, value): (&String, &String)| {
        let value = object::Value { payload: value.clone().into(), ..Default::default() };
        Write { key: key(id), value: Some(value), expiry_ms: 0 }
    };
    let mut loader = Loader::new(client, &collection(name), CopyOptions::default()).await.unwrap();
    loader.write(objects.iter().map(write)).await.unwrap();
    loader.flush().await.unwrap();
}

pub(crate) async fn read(client: &GridClient, name: &str) -> Result<Objects, ClientError> {
    let (mut list, mut found) = (client.collection(name)?.list("**"), Objects::new());
    while let Some(page) = list.next_page().await? {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        found.extend(page.objects.iter().map(|listed| (listed.key.to_string(), text(&listed.found.value))));
    }
    Ok(found)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

/// Overwrites a part of a value wherever a stopped node has stored it, which no checksum can correct.
pub(crate) fn overwrite(node: &Node, value: &str) {
    let (part, mut found) = (&value.as_bytes()[400..432], 0);
    for file in files(node.data_dir()).into_iter().filter(|file| !file.ends_with("ballast")) {
        // A snapshot is compressed, and would make up for the damage.
        if file.extension().is_some_and(|kind| kind == "snapshot") {
            std::fs::remove_file(file).unwrap();
            continue;
        }
        let mut bytes = std::fs::read(&file).unwrap();
        let places: Vec<_> =
            bytes.windows(part.len()).enumerate().filter(|(_, at)| *at == part).map(|(at, _)| at).collect();
        if !places.is_empty() {
            places.iter().for_each(|at| bytes[*at..*at + part.len()].fill(b'#'));
            std::fs::write(file, bytes).unwrap();
            found += 1;
        }
    }
    assert!(found > 0, "the value is not stored as it is");
}

pub(crate) fn repair(node: &Node) -> Value {
    let output = odgm(&["doctor", "--data", node.data_dir().to_str().unwrap(), "--repair", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    serde_json::from_str(&stdout(&output)).unwrap()
}

/// Moves the objects of a collection from the log to its tables.
pub(crate) fn settle(node: &Node, name: &str) {
    if node.json(&["collection", "describe", name])["replication"] == "raft" {
        node.done(&["shard", "snapshot", &format!("{name}/0")]);
    }
    node.done(&["shard", "compact", &format!("{name}/0")]);
}

/// Returns a stopped node whose collection `c` has a damaged block, with its objects and its incarnation.
async fn damaged(kind: &str, settings: &[&str]) -> (Node, Objects, Value) {
    let mut node = Node::start_with(None, &[&["collections=[]"], settings].concat());
    node.done(&["collection", "create", "c", "--replication", kind, "--partitions", "1"]);
    let (client, written) = (node.client().await, objects(0..300, 1));
    write(&client, "c", &written).await;
    settle(&node, "c");
    let incarnation = node.json(&["meta", "c"])["incarnation"].clone();
    client.session().close().unwrap();
    assert_eq!(node.terminate(), Some(0));
    overwrite(&node, &written["part150"]);
    (node, written, incarnation)
}

/// Checks that the missing objects are few and lie in the reported ranges, and that no value is wrong.
fn assert_costs_one_block(written: &Objects, found: &Objects, losses: &Value) {
    assert!(found.iter().all(|(id, value)| written.get(id) == Some(value)));
    let missing: Vec<_> = written.keys().filter(|id| !found.contains_key(*id)).collect();
    assert!(missing.iter().any(|id| *id == "part150") && missing.len() <= 20, "{missing:?}");
    let ranges = losses["losses"][0]["ranges"].as_array().unwrap();
    let covers = |range: &Value, id: &str| {
        range["from"].as_str().unwrap() <= id && id <= range["to"].as_str().unwrap()
    };
    assert!(missing.iter().all(|id| ranges.iter().any(|range| covers(range, id))), "{missing:?}: {losses}");
}

fn problems(node: &Node) -> String {
    let output = node.run(&["cluster", "status"]);
    stdout(&output) + &stderr(&output)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advised_command_saves_all_but_the_damaged_block_and_the_loss_stays_until_it_is_dismissed() {
    for kind in ["raft", "mst", "none"] {
        let (mut node, written, incarnation) = damaged(kind, &[]).await;
        node.restart();
        assert!(node.refused(&["get", "c/part150"]).contains("odgm doctor --data DIR --repair"), "{kind}");
        let command = format!("odgm doctor --data {} --repair", node.data_dir().display());
        until("the status names the command", || problems(&node).contains(&command));
        node.terminate();
        assert!(repair(&node)["lost"][0].as_str().unwrap().starts_with("c/0: objects from"), "{kind}");
        assert_eq!(repair(&node)["done"], json!([]), "{kind}");
        assert!(!files(&node.data_dir().join("damaged")).is_empty());

        for _ in 0..2 {
            node.restart();
            let client = node.client().await;
            assert_costs_one_block(
                &written,
                &read(&client, "c").await.unwrap(),
                &node.json(&["cluster", "losses"]),
            );
            assert!(problems(&node).contains("has lost data of c/0"), "{kind}");
            assert_ne!(node.json(&["meta", "c"])["incarnation"], incarnation, "{kind}");
            client.session().close().unwrap();
            node.kill();
        }
        node.restart();
        assert!(node.done(&["cluster", "losses", "--dismiss"]).contains("c/0"));
        node.done(&["put", "c/part150", "again"]);
        node.kill();
        node.restart();
        assert_eq!(node.done(&["get", "c/part150"]), "again");
        assert!(
            !problems(&node).contains("lost data")
                && node.json(&["cluster", "losses"])["losses"] == json!([])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_salvages_by_itself_if_it_is_configured_to() {
    let (mut node, written, _) = damaged("raft", &["storage.salvage=auto"]).await;
    node.restart();
    node.refused(&["get", "c/part150"]);
    until("the node has salvaged", || node.log().contains("salvaged c/0 with a loss"));
    node.await_ready();
    let client = node.client().await;
    assert_costs_one_block(&written, &read(&client, "c").await.unwrap(), &node.json(&["cluster", "losses"]));
    assert!(!files(&node.data_dir().join("damaged")).is_empty());
    assert_eq!(node.log().matches("salvaging the damaged replicas").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_the_damaged_directory_names_its_loss_and_supersedes_no_complete_one() {
    let mut node = Node::start_with(None, &["collections=[{name: c, partitions: 1, replicas: 1}]"]);
    let (client, written) = (node.client().await, objects(0..300, 1));
    write(&client, "c", &written).await;
    settle(&node, "c");
    let backups = tempfile::tempdir().unwrap();
    let (place, data) = (backups.path().to_str().unwrap(), node.data_dir().display().to_string());
    let complete = node.json(&["backup", place])["file"].clone();
    node.terminate();
    overwrite(&node, &written["part150"]);
    let taken = node.json(&["backup", place, "--data", &data, "--keep", "1"]);
    assert!(taken["lost"][0].as_str().unwrap().starts_with("c/0: objects from"), "{taken}");
    assert!((280..300).contains(&taken["objects"].as_u64().unwrap()), "{taken}");
    assert_eq!((&taken["deleted"], &taken["protected"][0]["file"]), (&json!([]), &complete));

    assert!(stderr(&node.run(&["recover", "--data", &data, "--yes"])).contains("--accept-loss c"));
    node.done(&["recover", "--data", &data, "--yes", "--accept-loss", "c"]);
    node.restart();
    let client = node.client().await;
    assert_costs_one_block(&written, &read(&client, "c").await.unwrap(), &node.json(&["cluster", "losses"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_entry_of_the_log_costs_only_its_keys() {
    for kind in ["raft", "mst"] {
        let mut node = Node::start_with(None, &["collections=[]"]);
        node.done(&["collection", "create", "c", "--replication", kind, "--partitions", "1"]);
        let mut written = objects(0..20, 2);
        node.done(&["put", "c/part010", "an earlier value"]);
        written.iter().for_each(|(id, value)| drop(node.done(&["put", &format!("c/{id}"), value])));
        node.kill();
        overwrite(&node, &written.remove("part010").unwrap());
        assert_eq!(repair(&node)["lost"], json!([r#"c/0: the object "part010" may be missing"#]), "{kind}");
        node.restart();
        assert_eq!(read(&node.client().await, "c").await.unwrap(), written, "{kind}");
    }
}
