//! `odgm doctor` on the data directory of a stopped node.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use odgm_harness::{Node, odgm, program, stderr, stdout};
use serde_json::Value;

fn data_of(node: &Node) -> String {
    node.data_dir().display().to_string()
}

fn doctor(data: &str, more: &[&str]) -> (Option<i32>, Value) {
    let arguments = [&["doctor", "--data", data, "--json"], more].concat();
    let output = odgm(&arguments);
    let said = serde_json::from_str(&stdout(&output));
    (output.status.code(), said.unwrap_or_else(|error| panic!("{error}: {output:?}")))
}

#[test]
fn a_missing_data_directory_is_rejected_and_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("none");
    let output = odgm(&["doctor", "--data", data.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stderr(&output).contains("not found") && !data.exists(), "{output:?}");
}

#[test]
fn a_file_without_permission_is_not_repaired_as_damage() {
    let mut node = Node::start();
    node.done(&["put", "default/alice", "kept"]);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    let file = std::fs::read_dir(node.data_dir().join("log")).unwrap().next().unwrap().unwrap().path();
    let permissions = file.metadata().unwrap().permissions();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o000)).unwrap();
    let mut command = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        command.arg("--bounding-set=-dac_override,-dac_read_search").arg("--inh-caps=-all");
    }
    let output =
        command.arg(program()).args(["doctor", "--repair", "--data", &data_of(&node)]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stderr(&output).contains(&format!("no permission to read {}", file.display())), "{output:?}");
    std::fs::set_permissions(&file, permissions).unwrap();
    node.restart();
    assert_eq!(node.done(&["get", "default/alice"]), "kept");
}

#[test]
fn doctor_checks_a_stopped_node_migrates_its_log_and_reports_damage_by_exit_code() {
    let mut node = Node::start();
    node.done(&["put", "default/alice", "kept"]);
    let data = data_of(&node);
    let running = odgm(&["doctor", "--data", &data]);
    assert_eq!(running.status.code(), Some(1), "{running:?}");
    assert!(stderr(&running).contains("a node is running on"), "{running:?}");
    assert_eq!(node.terminate(), Some(0), "{}", node.log());

    let (code, report) = doctor(&data, &[]);
    assert_eq!((code, &report["healthy"]), (Some(0), &Value::Bool(true)), "{report}");
    // Four partitions, and the system shard.
    assert_eq!(
        (&report["checked"]["replicas"], &report["checked"]["groups"]),
        (&5.into(), &5.into()),
        "{report}"
    );
    assert_eq!(report["layers"]["log"], "append_log");

    let (code, moved) = doctor(&data, &["--migrate", "log=fjall"]);
    assert_eq!((code, &moved["groups"]), (Some(0), &5.into()), "{moved}");
    node.set("storage.log.backend=fjall");
    node.restart();
    assert_eq!(node.done(&["get", "default/alice"]), "kept");
    assert_eq!(node.terminate(), Some(0), "{}", node.log());

    std::fs::write(Path::new(&data).join("node.json"), "{").unwrap();
    assert_eq!(doctor(&data, &[]).0, Some(0), "the copy replaces it");
    std::fs::remove_file(Path::new(&data).join("node.copy")).unwrap();
    let (code, report) = doctor(&data, &[]);
    assert_eq!(code, Some(1), "{report}");
    assert_eq!(report["findings"][0]["remedy"], "replace_node", "{report}");
    assert!(report["findings"][0]["path"].as_str().unwrap().ends_with("node.json"), "{report}");
}

/// Runs a migration that must be rejected and returns its error output.
fn refused(data: &str, to: &str) -> String {
    let output = odgm(&["doctor", "--data", data, "--migrate", to]);
    assert_eq!(output.status.code(), Some(1), "{to}: {output:?}");
    stderr(&output)
}

#[test]
fn data_and_snapshots_migrate_to_memory_and_back_without_loss() {
    let mut node = Node::start();
    let data = data_of(&node);
    node.done(&["put", "default/alice", "old"]);
    for partition in 0..4 {
        node.done(&["shard", "snapshot", &format!("default/{partition}")]);
    }
    node.done(&["put", "default/alice", "kept"]);
    let mut visits = 0;
    let mut is_all_there = |node: &Node| {
        assert_eq!(node.done(&["get", "default/alice"]), "kept");
        visits += 1;
        assert_eq!(node.done(&["increment", "default/visits"]), visits.to_string());
    };
    is_all_there(&node);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());

    let (code, moved) = doctor(&data, &["--migrate", "data=memory"]);
    assert_eq!((code, &moved["replicas"]), (Some(0), &5.into()), "{moved}");
    assert!(moved["largest_bytes"].as_u64().unwrap() > 0, "{moved}");
    node.set("storage.data.backend=memory");
    node.restart();
    is_all_there(&node);
    node.kill();
    node.restart();
    is_all_there(&node);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    assert!(refused(&data, "snapshot=memory_snapshot").contains("would be lost"));
    assert!(refused(&data, "log=memory_log").contains("persists nothing"));

    assert_eq!(doctor(&data, &["--migrate", "data=fjall"]).0, Some(0));
    node.set("storage.data.backend=fjall");
    node.restart();
    is_all_there(&node);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());

    assert_eq!(doctor(&data, &["--migrate", "snapshot=memory_snapshot"]).0, Some(0));
    node.set("storage.snapshot.backend=memory_snapshot");
    node.restart();
    is_all_there(&node);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    let (code, report) = doctor(&data, &[]);
    assert_eq!((code, &report["findings"]), (Some(0), &Value::Array(Vec::new())), "{report}");
}

#[test]
fn a_collection_without_a_log_prevents_migrating_data_to_memory() {
    let mut node = Node::start();
    node.done(&["collection", "create", "single", "--replication", "none"]);
    node.done(&["put", "single/alice", "kept"]);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    let said = refused(&data_of(&node), "data=memory");
    assert!(said.contains("would lose all data"), "{said}");
    node.restart();
    assert_eq!(node.done(&["get", "single/alice"]), "kept");
}
