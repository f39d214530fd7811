//! What a mirror must not destroy: the copy of an earlier source, and the writes of other clients.

use std::path::Path;
use std::process::Command;

use odgm_harness::{Node, collection, eventually, program};
use serde_json::{Value, json};

use super::{Site, await_equal, contents, create, numbered, write};
use crate::salvage;

fn replace_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_copy_of_the_disk_continues_neither_the_mirror_nor_the_backups() {
    let (mut near, far) = (Node::start(), Node::start());
    let (source, target, site) =
        (near.client().await, far.client().await, Site::new(near.endpoint(), far.endpoint()));
    let (image, snapshot) = (near.dir().join("image"), near.dir().join("snapshot"));
    create(&source, "silent", "{partitions: 1, events: {enabled: false}}").await;
    create(&source, "logs", "{partitions: 1}").await;
    near.terminate();
    replace_directory(near.data_dir(), &image);
    near.restart();
    let lineage = async || source.identity(&collection("logs"), None).await.unwrap().lineage;
    near.freeze();
    replace_directory(near.data_dir(), &snapshot);
    near.thaw();
    let at_snapshot = lineage().await;
    for name in ["silent", "logs"] {
        write(&source, name, numbered(0..10), Some("first")).await;
        site.once(&[name]);
    }
    eventually("writes advance the lineage", async || lineage().await != at_snapshot).await;
    let backups = tempfile::tempdir().unwrap();
    let back_up = ["backup", backups.path().to_str().unwrap(), "silent", "--keep", "1"];
    let first_backup = near.json(&back_up)["file"].clone();
    for (copy, name) in [(&image, "silent"), (&snapshot, "logs")] {
        near.kill();
        replace_directory(copy, near.data_dir());
        near.restart();
        let mirrored = contents(&target, name).await;
        for behind_level_and_ahead in [20..25, 25..30, 30..35] {
            write(&source, name, numbered(behind_level_and_ahead), Some("second")).await;
            assert!(site.refused(&[name]).contains("same disk image"), "{name}");
            assert_eq!(contents(&target, name).await, mirrored);
        }
        assert_eq!(near.json(&back_up)["protected"][0]["file"], first_backup);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_other_clients_stop_the_mirror_also_after_repartitions() {
    let node = Node::start();
    let (client, site) = (node.client().await, Site::new(node.endpoint(), node.endpoint()));
    let mirror = ["orders", "--as", "copy"];
    create(&client, "orders", "{partitions: 1}").await;
    write(&client, "orders", numbered(0..20), Some("main")).await;
    site.once(&mirror);
    write(&client, "copy", ["before"], Some("other")).await;
    node.done(&["collection", "repartition", "copy", "2"]);
    write(&client, "copy", ["robot-1"], Some("other")).await;
    write(&client, "orders", ["robot-2"], Some("changed")).await;
    assert_eq!(site.once(&mirror)["puts"], 1);
    write(&client, "orders", ["robot-1", "new"], Some("changed")).await;

    let checked = site.command(&mirror).arg("--check").output().unwrap();
    let found: Value = serde_json::from_slice(&checked.stdout).unwrap();
    let keys = [("before", "extra"), ("new", "missing"), ("robot-1", "different")];
    assert_eq!(
        found["keys"],
        json!(keys.map(|(key, difference)| json!({"key": key, "difference": difference})))
    );
    assert_eq!((checked.status.code(), &found["equal"]), (Some(1), &json!(19)));

    assert!(site.refused(&mirror).contains("object robot-1 was written by another client"));
    assert_eq!(node.done(&["get", "copy/robot-1"]), "other");
    write(&client, "copy", ["robot-1"], None).await;
    node.done(&["collection", "repartition", "orders", "3"]);
    assert!(site.refused(&mirror).contains("object before was written by another client"));
    site.once(&["orders", "--as", "copy", "--overwrite"]);
    assert_eq!(site.once(&["orders", "--as", "copy", "--check"])["equal"], 21);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_a_repartition_leaves_empty_still_protects_other_clients() {
    let node = Node::start();
    let (client, site) = (node.client().await, Site::new(node.endpoint(), node.endpoint()));
    let mirror = ["orders", "--as", "copy"];
    create(&client, "orders", "{partitions: 1}").await;
    site.once(&mirror);
    node.done(&["collection", "repartition", "copy", "2"]);
    write(&client, "copy", ["order"], Some("other")).await;
    write(&client, "orders", ["order"], Some("main")).await;
    assert!(site.refused(&mirror).contains("object order was written by another client"));
}

/// The drill of `docs/operate/mirror.md`.
#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_promoted_and_fails_back() {
    let (main, spare) = (Node::start(), Node::start());
    let (forth, back) =
        (Site::new(main.endpoint(), spare.endpoint()), Site::new(spare.endpoint(), main.endpoint()));
    let is_standby = |node: &Node| node.refused(&["delete", "default/a"]).contains("is a standby");
    let mut mirror = forth.start("log", &["default", "--standby"]);
    mirror.await_status("it follows", |status| status["state"] == "following");
    main.done(&["put", "default/a", "main"]);
    await_equal("the write arrives", &main.client().await, &spare.client().await, "default").await;
    assert!(is_standby(&spare));

    spare.done(&["collection", "promote", "default"]);
    spare.done(&["put", "default/b", "spare"]);
    main.done(&["delete", "default/a"]);
    main.done(&["put", "default/c", "never sent"]);
    mirror.await_refusal();
    assert!(forth.refused(&["default", "--standby", "--overwrite"]).contains("was promoted"));

    assert!(back.refused(&["default", "--standby"]).contains("not a mirror"));
    main.done(&["put", "default/c", "a refused mirror demotes nothing"]);
    back.once(&["default", "--standby", "--overwrite"]);
    spare.done(&["collection", "demote", "default"]);
    assert!(is_standby(&main) && is_standby(&spare));
    back.once(&["default"]);
    main.done(&["collection", "promote", "default"]);
    assert!(forth.refused(&["default", "--standby"]).contains("promoted since"));
    forth.once(&["default", "--standby", "--overwrite"]);
    main.done(&["put", "default/b", "main again"]);
    forth.once(&["default", "--standby"]);
    assert_eq!(forth.once(&["default", "--check"])["equal"], 2);
    assert_eq!(
        [spare.done(&["get", "default/a"]), spare.done(&["get", "default/b"])],
        ["main", "main again"]
    );
}

#[test]
fn a_target_that_a_restart_would_empty_is_refused() {
    let source = Node::start();
    let target =
        Node::start_with(None, &["collections=[{name: default, replication: none, storage: memory}]"]);
    let refused = Site::new(source.endpoint(), target.endpoint()).refused(&["default"]);
    assert!(refused.contains("kept only in memory"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_mirror_nor_a_sync_takes_the_keys_that_a_salvage_lost_for_deletes() {
    let (mut robot, cloud) = (Node::start(), Node::start());
    let (source, target) = (robot.client().await, cloud.client().await);
    let site = Site::new(robot.endpoint(), cloud.endpoint());
    let sync = || {
        let mut command = Command::new(program());
        command.args([
            "sync",
            "twins",
            "--with",
            "cloud",
            "--objects",
            "part",
            "--once",
            "--connect",
            &site.source,
        ]);
        let output = command.env("ODGM_CONTEXTS", site.dir.path().join("contexts.yaml")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let written = [("logs", salvage::objects(0..100, 1)), ("twins", salvage::objects(0..100, 2))];
    for (name, objects) in &written {
        create(&source, name, "{partitions: 1}").await;
        salvage::write(&source, name, objects).await;
        salvage::settle(&robot, name);
    }
    site.once(&["logs"]);
    sync();
    robot.terminate();
    written.iter().for_each(|(_, objects)| salvage::overwrite(&robot, &objects["part050"]));
    assert_eq!(salvage::repair(&robot)["lost"].as_array().unwrap().len(), 2);
    robot.restart();

    assert!(site.refused(&["logs"]).contains("lost writes"));
    sync();
    for (name, objects) in &written {
        assert!(salvage::read(&target, name).await.unwrap() == *objects, "{name}");
    }
    assert!(salvage::read(&source, "twins").await.unwrap() == written[1].1, "the sync returns the lost keys");
}

#[test]
fn the_writes_of_a_mirror_that_was_rolled_back_are_not_those_of_another_client() {
    let node = Node::start();
    let site = Site::new(node.endpoint(), node.endpoint());
    let mirror = ["default", "--as", "copy"];
    site.once(&mirror);
    // A mirror of 0.2.0 writes without a fence, and stores a record without origins.
    node.done(&["put", "copy/status", "rolled back"]);
    let mut record: Value = serde_json::from_str(&node.done(&["get", "odgm-mirrors/copy", "--raw"])).unwrap();
    record.as_object_mut().unwrap().remove("target_origin").unwrap();
    node.done(&["put", "odgm-mirrors/copy", &record.to_string()]);
    node.done(&["put", "default/status", "upgraded again"]);
    site.once(&mirror);
    assert_eq!(node.done(&["get", "copy/status", "--raw"]), "upgraded again");

    node.done(&["put", "copy/status", "of another client"]);
    node.done(&["put", "default/status", "later"]);
    assert!(site.refused(&mirror).contains("another client"));
}
