//! Files that are missing or cut short. Earlier values may then return, but never without a reported loss.

use std::path::{Path, PathBuf};

use odgm_harness::{Node, odgm, until};

use super::{copy, files, objects, read, repair, settle, write};

/// Returns the last of the files whose path has all these parts.
fn find(dir: &Path, parts: &[&str]) -> PathBuf {
    let has_parts = |file: &PathBuf| parts.iter().all(|part| file.to_str().unwrap().contains(part));
    files(dir).into_iter().filter(has_parts).max().unwrap()
}

fn remove_above(file: &Path, levels: usize) {
    std::fs::remove_dir_all(file.ancestors().nth(levels).unwrap()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_finds_every_missing_file_and_the_repair_reports_what_it_costs() {
    let mut node = Node::start_with(None, &["collections=[]"]);
    let (client, newest) = (node.client().await, objects(0..20, 2));
    for kind in ["raft", "mst"] {
        node.done(&["collection", "create", kind, "--replication", kind, "--partitions", "1"]);
        write(&client, kind, &objects(0..20, 1)).await;
        settle(&node, kind);
        write(&client, kind, &newest).await;
    }
    client.session().close().unwrap();
    assert_eq!(node.terminate(), Some(0));
    let (data, intact) = (node.data_dir().to_owned(), node.dir().join("intact"));
    copy(&data, &intact);
    let table = |group: &str| find(&data, &[group, "/data/1/keyspaces/1/tables/"]);
    let segment = data.join("log/0000000000000001.log");
    let cases: [(&str, &dyn Fn()); 9] = [
        ("a table of the records", &|| std::fs::remove_file(table("shards/0-")).unwrap()),
        ("a table of raft", &|| std::fs::remove_file(table("shards/1-")).unwrap()),
        ("a table of mst", &|| std::fs::remove_file(table("shards/2-")).unwrap()),
        ("a format file", &|| std::fs::remove_file(find(&data, &["shards/2-", "/1/version"])).unwrap()),
        ("a tree", &|| remove_above(&table("shards/2-"), 2)),
        ("a replica", &|| remove_above(&table("shards/2-"), 6)),
        ("a segment", &|| std::fs::remove_file(&segment).unwrap()),
        ("the end of a segment", &|| {
            std::fs::write(&segment, &std::fs::read(&segment).unwrap()[..8192]).unwrap()
        }),
        ("the log", &|| remove_above(&segment, 1)),
    ];
    for (case, damage) in cases {
        copy(&intact, &data);
        damage();
        assert_eq!(odgm(&["doctor", "--data", data.to_str().unwrap()]).status.code(), Some(1), "{case}");
        let lost = repair(&node)["lost"].to_string();
        node.restart();
        let client = node.client().await;
        for kind in ["raft", "mst"] {
            let is_whole = read(&client, kind).await.unwrap() == newest;
            assert!(is_whole || lost.contains(&format!("{kind}/0: any object")), "{case}: {kind}: {lost}");
            assert!(is_whole || kind == "mst", "{case}: the log or the tables of raft are intact");
        }
        client.session().close().unwrap();
        node.kill();
    }

    // Without an operator, the node finds a missing log too.
    copy(&intact, &data);
    remove_above(&segment, 1);
    node.set("storage.salvage=auto");
    node.launch();
    until("the node has salvaged", || node.log().contains("salvaged the cluster records"));
    node.await_ready();
    assert!(read(&node.client().await, "mst").await.unwrap() == newest);
}
