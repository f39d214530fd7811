//! The files of `odgm backup`: which are kept, which is restored, their encryption, and their removal after a signal.

use std::path::Path;
use std::process::{Command, Stdio};

use age::secrecy::ExposeSecret;
use odgm_harness::clock::WallClocks;
use odgm_harness::{Node, program, stderr, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn backups_of_lost_or_deleted_objects_outlive_the_count() {
    let (lost, new, directory) = (Node::start(), Node::start(), tempfile::tempdir().unwrap());
    let back_up = |node: &Node| node.json(&["backup", text(directory.path()), "--keep", "1"]);
    lost.done(&["put", "default/alice", "hello"]);
    let [good, empty, last] = [&lost, &new, &new].map(back_up);
    assert_eq!(last["deleted"], json!([empty["file"]]));
    assert_eq!(last["protected"][0]["file"], good["file"]);
    assert_eq!(new.json(&["restore", text(directory.path())])["file"], good["file"]);

    lost.done(&["delete", "default/alice"]);
    assert_eq!(back_up(&lost)["deleted"], json!([]));
}

#[test]
fn a_wrong_clock_does_not_reorder_backups() {
    let (node, directory) = (Node::start(), tempfile::tempdir().unwrap());
    let (clocks, directory) = (WallClocks::create(node.dir()).unwrap(), text(directory.path()));
    let [future, _, past] = [30, 0, -30].map(|years| {
        clocks.set(0, years * 365 * 86_400).unwrap();
        let arguments = [
            "--connect",
            node.endpoint(),
            "--timeout",
            "60s",
            "-o",
            "json",
            "backup",
            directory,
            "--keep",
            "2",
        ];
        let output = Command::new(program()).envs(clocks.environment(0)).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    });
    assert!(past["file"].as_str() < future["file"].as_str());
    assert_eq!(past["deleted"], json!([future["file"]]));
    assert_eq!(node.json(&["restore", directory, "--check"])["file"], past["file"]);
}

#[test]
#[expect(deprecated, reason = "X25519 keys are supported")]
fn an_encrypted_backup_is_pruned_without_its_key_and_restored_only_with_it() {
    let (node, directory) = (Node::start(), tempfile::tempdir().unwrap());
    let (old, new) = (age::pq::Identity::generate(), age::x25519::Identity::generate());
    let [old_file, new_file] = [("old", old.to_string()), ("new", new.to_string())].map(|(name, key)| {
        std::fs::write(node.dir().join(name), key.expose_secret()).unwrap();
        text(&node.dir().join(name)).to_owned()
    });
    let directory = text(directory.path());
    node.done(&["put", "default/alice", "hello"]);
    let [first, second] = [old.to_public().to_string(), new.to_public().to_string()]
        .map(|key| node.json(&["backup", directory, "--keep", "1", "--encrypt-to", &key]));
    assert_eq!(second["deleted"], json!([first["file"]]));

    assert!(node.refused(&["restore", directory]).contains("--identity FILE"));
    assert!(node.refused(&["restore", directory, "--identity", &old_file]).contains("any key"));
    node.done(&["restore", directory, "--as", "copy", "--identity", &old_file, "--identity", &new_file]);
    assert_eq!(node.done(&["get", "copy/alice"]), "hello");

    let file = second["file"].as_str().unwrap();
    let bytes = std::fs::read(file).unwrap();
    assert_eq!(second["file_bytes"], bytes.len());
    assert!(age::decrypt(&new, &bytes).unwrap().starts_with(b"odgmback"));
    for length in [40, bytes.len() - 1] {
        std::fs::write(file, &bytes[..length]).unwrap();
        assert!(
            node.refused(&["restore", directory, "--check", "--identity", &new_file]).contains("truncated")
        );
    }
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    let (silent, directory) =
        (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let endpoint = format!("tcp/{}", silent.local_addr().unwrap());
    let files = || std::fs::read_dir(&directory).unwrap().count();
    for signal in [Signal::INT, Signal::TERM] {
        let arguments = ["--connect", &endpoint, "--timeout", "60s", "backup", text(directory.path())];
        let backup = Command::new(program()).args(arguments).stderr(Stdio::piped()).spawn().unwrap();
        until("the backup begins", || files() == 1);
        kill_process(Pid::from_child(&backup), signal).unwrap();
        let output = backup.wait_with_output().unwrap();
        assert!(output.status.code() == Some(1) && stderr(&output).contains("interrupted"), "{output:?}");
        assert_eq!(files(), 0);
    }
}
