//! `odgm backup` and `odgm restore`: every kind of collection, damaged files, and interruptions.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use odgm::GridClient;
use odgm::client::copy::{CopyOptions, Loader, Write};
use odgm::object::Value;
use odgm_harness::{Cluster, Node, Setup, collection, eventually, key, odgm, program, stderr};
use rand::Rng;

use crate::zenoh_client::{ask, session};

/// Every key with its payload, encoding, attachment and whether it expires.
async fn contents(client: &GridClient, name: &str) -> BTreeMap<String, (Bytes, String, Bytes, bool)> {
    let (mut pages, mut keys) = (client.collection(name).unwrap().list("**"), BTreeMap::new());
    while let Some(page) = pages.next_page().await.unwrap() {
        for odgm::Listed { key, found } in page.objects {
            keys.insert(
                key.to_string(),
                (found.value, found.encoding, found.attachment, found.expires_unix_ms > 0),
            );
        }
    }
    keys
}

/// Writes objects with values that do not compress.
async fn fill(client: &GridClient, name: &str, objects: usize, bytes: usize) {
    let mut loader = Loader::new(client, &collection(name), CopyOptions::default()).await.unwrap();
    let write = |number| {
        let mut payload = vec![0; bytes];
        rand::rng().fill_bytes(&mut payload);
        let value = Some(Value { payload: payload.into(), ..Value::default() });
        Write { key: key(&format!("o{number:05}")), value, expiry_ms: 0 }
    };
    loader.write((0..objects).map(write)).await.unwrap();
    loader.flush().await.unwrap();
}

fn create(node: &Node, name: &str, description: &str) {
    let output = node.run_with(&["collection", "create", name, "--file", "-"], description);
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_collection_is_restored_equal_into_another_cluster() {
    let (source, target) = (Node::start(), Node::start());
    let (from, to) = (source.client().await, target.client().await);
    let names = ["default", "mst", "eventual", "none"];
    for kind in &names[1..] {
        let more = "indexes: [{name: age, path: /age}]\nlimits: {writes_per_second: 100000}";
        create(
            &source,
            kind,
            &format!("partitions: 2\nreplication: {kind}\ncapture: [{{keys: {kind}/**}}]\n{more}"),
        );
    }
    for name in names {
        fill(&from, name, 100, 10).await;
        let objects = from.collection(name).unwrap();
        objects.put("alice", &b"\x00\xff"[..]).encoding("image/png").attachment("camera").await.unwrap();
        objects.put("alice/session", "s").ttl(Duration::from_secs(3600)).await.unwrap();
        objects.put("entries/only", "").await.unwrap();
        objects.put("short/entry", "expires with its object").await.unwrap();
        objects.put("short", "").ttl(Duration::from_secs(3)).await.unwrap();
    }
    let directory = source.dir().join("backups");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("odgm-mine.backup"), "not generated").unwrap();
    let directory = directory.to_str().unwrap();
    let first = source.json(&["backup", directory, "mst"]);
    let second = source.json(&["backup", directory, "--keep", "1"]);
    assert_eq!(second["deleted"], serde_json::json!([first["file"]]));
    assert!(source.refused(&["backup", second["file"].as_str().unwrap()]).contains("already exists"));
    for name in names {
        eventually("the object expires", async || !contents(&from, name).await.contains_key("short")).await;
    }

    target.done(&["put", "default/mine", "x"]);
    assert!(target.refused(&["restore", directory]).contains("default exists and has objects"));
    assert_eq!(target.json(&["collection", "list"]).as_array().unwrap().len(), 1, "nothing was created");
    target.done(&["delete", "default/mine"]);
    assert!(target.done(&["restore", directory]).contains("of 4 collections"));
    for name in names {
        assert_eq!(contents(&to, name).await, contents(&from, name).await, "{name}");
        let [was, is] = [&source, &target].map(|node| node.json(&["collection", "describe", name]));
        for field in ["partitions", "replication", "indexes", "limits", "events", "capture"] {
            assert_eq!(was[field], is[field], "{name} {field}");
        }
    }
    let again = target.json(&["restore", directory]);
    assert!(again["objects"] == 0 && again["collections"][0]["already_restored"] == true, "{again}");
    target.done(&["put", "default/alice", "newer"]);
    assert!(target.refused(&["restore", directory]).contains("has changed since"));
    assert_eq!(target.done(&["get", "default/alice"]), "newer");
    source.done(&["restore", directory, "--only", "mst", "--as", "copy", "--partitions", "3"]);
    assert_eq!(source.json(&["meta", "copy"])["partitions"], 3);
    assert_eq!(contents(&from, "copy").await, contents(&from, "mst").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_and_captures_do_not_stop_a_restore_and_apply_after_it() {
    let (source, target) = (Node::start(), Node::start_with(None, &["limits.value_bytes=1KiB"]));
    fill(&source.client().await, "default", 1000, 2000).await;
    for (node, chunks) in [(&source, 1), (&target, 2)] {
        let limits = "limits: {objects: 8, bytes: 1000, value_bytes: 10, writes_per_second: 1}";
        let update = format!("{limits}\ncapture: [{{keys: fleet/**, object_chunks: {chunks}}}]");
        assert!(node.run_with(&["collection", "update", "default", "--file", "-"], &update).status.success());
    }
    source.done(&["collection", "repartition", "default", "3"]);
    let directory = source.dir().to_str().unwrap();
    source.done(&["backup", directory]);
    for name in ["default", "copy"] {
        assert_eq!(target.json(&["restore", directory, "--as", name])["objects"], 1000);
        assert!(target.refused(&["put", &format!("{name}/more"), "x"]).contains("QUOTA"));
    }
    let [was, is] = [&source, &target].map(|node| node.json(&["collection", "describe", "default"]));
    assert_eq!((&was["limits"], &was["capture"]), (&is["limits"], &is["capture"]));
}

#[test]
fn a_restore_counts_what_it_wrote_and_fills_an_emptied_collection_again() {
    let node = Node::start();
    for key in ["default/alice", "default/bob"] {
        node.done(&["put", key, "x", "--ttl", "1d"]);
    }
    node.done(&["put", "default/short", "x", "--ttl", "1h"]);
    node.done(&["put", "default/short/entry", "x"]);
    let directory = node.dir().to_str().unwrap();
    node.done(&["backup", directory]);
    let restore = ["restore", directory, "--as", "copy"];
    assert_eq!(node.json(&restore)["objects"], 3);
    node.done(&["delete", "copy/alice"]);
    assert!(node.refused(&restore).contains("has changed since"));
    node.done(&["delete", "copy/*", "--yes"]);

    let clocks = odgm_harness::clock::WallClocks::create(node.dir()).unwrap();
    clocks.set(0, 7200).unwrap();
    let [checked, restored] = [&["restore", directory, "--check"][..], &restore].map(|arguments| {
        let mut later = Command::new(program());
        later.envs(clocks.environment(0)).args([
            "--connect",
            node.endpoint(),
            "--timeout",
            "60s",
            "-o",
            "json",
        ]);
        serde_json::from_slice::<serde_json::Value>(&later.args(arguments).output().unwrap().stdout).unwrap()
    });
    assert_eq!(checked["expired_keys"], 2);
    for (field, count) in [("objects", 2), ("expired_objects", 1), ("expired_keys", 2)] {
        assert_eq!(restored[field], count, "{restored}");
    }
}

#[test]
fn damaged_or_truncated_backup_is_refused_before_anything_changes() {
    let node = Node::start();
    node.done(&["put", "default/alice", "hello"]);
    let intact = node.run(&["backup", "-"]).stdout;
    let file = node.dir().join("backup");
    let check = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        odgm(&["restore", "--check", file.to_str().unwrap()])
    };
    assert!(check(&intact).status.success());
    for at in (0..intact.len()).step_by(37).chain([intact.len() - 1]) {
        let mut flipped = intact.clone();
        flipped[at] ^= 0x40;
        for damaged in [&flipped, &intact[..at], &[&intact[..], &intact[at..]].concat()] {
            let output = check(damaged);
            assert!(
                output.status.code() == Some(1) && stderr(&output).contains("backup"),
                "{at}: {output:?}"
            );
        }
    }
    check(&intact[..intact.len() - 1]);
    assert!(node.refused(&["restore", file.to_str().unwrap(), "--as", "copy"]).contains("truncated"));
    assert!(node.refused(&["meta", "copy"]).contains("NO_COLLECTION"));
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_survive_killed_nodes_and_readers_get_busy_until_the_end() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    fill(&cluster.client(0).await, "default", 4000, 1024).await;
    let start_through = |endpoints: &[String], arguments: &[&str]| {
        let mut command = Command::new(program());
        command.args(arguments).args(endpoints.iter().flat_map(|endpoint| ["--connect", endpoint]));
        command.args(["--timeout", "60s"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };

    // The unread pipe holds the backup in the middle of the partition while its first and last keys change.
    let (mut backup, mut bytes) = (start_through(&cluster.endpoints(), &["backup", "-"]), vec![0; 100_000]);
    backup.stdout.as_mut().unwrap().read_exact(&mut bytes).unwrap();
    // Leadership may have been balanced since the start.
    let leader = cluster.await_serving("default");
    let other = (leader + 1) % 3;
    let (client, endpoint) = (cluster.client(other).await, cluster[other].endpoint().to_owned());
    let objects = client.collection("default").unwrap();
    let start = |arguments: &[&str]| start_through(std::slice::from_ref(&endpoint), arguments);
    for id in ["o00000", "o03999"] {
        objects.put(id, "changed").await.unwrap();
    }
    cluster[leader].kill();
    let output = backup.wait_with_output().unwrap();
    assert!(output.status.success() && stderr(&output).contains("copying it again"), "{}", stderr(&output));
    let file = cluster.dir().join("backup");
    std::fs::write(&file, [bytes, output.stdout].concat()).unwrap();
    cluster[leader].restart();

    // The write rate keeps the first attempt running until it is killed.
    create(&cluster[other], "copy", "partitions: 2\nlimits: {writes_per_second: 2}");
    let restore = ["restore", file.to_str().unwrap(), "--as", "copy"];
    let (mut interrupted, session) = (start(&restore), session(&endpoint).await);
    let has_begun =
        async || ask(&session, "odgm/copy/*/*?restoring=1;limit=1", None).await.samples.len() == 2;
    eventually("the restore writes", has_begun).await;
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    for selector in
        ["odgm/copy/*/o03999", "odgm/copy/0/*", "odgm/@ev/copy/0/**", "odgm/@cmd/copy/*/a?op=delete"]
    {
        let is_busy = async || ask(&session, selector, None).await.codes() == ["BUSY"];
        eventually(selector, is_busy).await;
    }
    let without = cluster[other].json(&["backup", cluster.dir().to_str().unwrap()]);
    assert_eq!(without["left_out"], serde_json::json!(["copy"]));
    let second = start(&restore);
    cluster[leader].kill();
    let update = cluster[other].run_with(&["collection", "update", "copy", "--file", "-"], "limits: {}");
    assert!(update.status.success(), "{update:?}");
    let output = second.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(contents(&client, "copy").await == contents(&client, "default").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_held_view_ignore_later_writes() {
    let node = Node::start();
    create(&node, "one", "partitions: 1");
    let client = node.client().await;
    fill(&client, "one", 100, 10).await;
    let (name, options) = (collection("one"), CopyOptions::default());
    let mut reader =
        odgm::client::copy::Reader::new(&client, &name, odgm::object::Partition(0), "**", options);
    let mut keys = reader.next_page().await.unwrap().unwrap().objects;
    assert!(keys.len() < 100);
    node.done(&["delete", "one/o00099"]);
    while let Some(page) = reader.next_page().await.unwrap() {
        keys.extend(page.objects);
    }
    assert_eq!(keys.len(), 100);
}
