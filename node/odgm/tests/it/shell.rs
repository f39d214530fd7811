//! The command line as people and scripts use it: values that begin with a dash, pipes that end early, terminals,
//! files as editors save them, and repeats.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use odgm_harness::{Node, program, stderr, stdout};
use serde_json::Value;

/// What a command shows on a terminal of its own where somebody types this.
fn on_terminal(node: &Node, command: &str, typed: &str) -> String {
    let command = format!("{} {command} --connect {}", program().display(), node.endpoint());
    let script = Command::new("script")
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("`script` of util-linux gives a terminal");
    script.stdin.as_ref().unwrap().write_all(typed.as_bytes()).unwrap();
    stdout(&script.wait_with_output().unwrap())
}

#[test]
fn a_value_that_begins_with_a_dash_is_stored() {
    let node = Node::start();
    for value in ["-hello", "-Value", "--hello", "-5"] {
        node.done(&["put", "default/x", value]);
        assert_eq!(node.done(&["get", "default/x"]), value);
    }
    let unclear = node.run(&["put", "default/x", "-h"]);
    assert_eq!((unclear.status.code(), stdout(&unclear).as_str()), (Some(2), ""), "{unclear:?}");
    assert!(stderr(&unclear).contains("odgm put KEY -- -h"), "{unclear:?}");
    assert_eq!(node.done(&["get", "default/x"]), "-5");
}

#[test]
fn a_short_option_with_a_value_is_recognized_next_to_a_name_that_may_begin_with_a_dash() {
    let node = Node::start();
    for output in [&["-o", "json"][..], &["-o=json"], &["-ojson"]] {
        let before = [output, &["node", "undrain", "odgm-0"]].concat();
        let behind = [&["node", "undrain", "odgm-0"], output].concat();
        for arguments in [before, behind] {
            let printed: Value = serde_json::from_str(&node.done(&arguments)).unwrap();
            assert_eq!(printed["node"], "odgm-0", "{arguments:?}");
        }
    }
}

#[test]
fn a_closed_pipe_stops_a_list_silently_but_does_not_stop_a_deletion() {
    let node = Node::start();
    let large = node.dir().join("large");
    std::fs::write(&large, vec![b'x'; 300_000]).unwrap();
    for name in ["a", "b", "c"] {
        node.done(&["put", &format!("default/{name}"), "--file", large.to_str().unwrap()]);
    }
    let read_a_little = |arguments: &[&str], bytes: usize| {
        let mut command = Command::new(program());
        command.args(arguments).args(["--connect", node.endpoint()]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut vec![0; bytes]).unwrap();
        let ended = child.wait_with_output().unwrap();
        assert_eq!((ended.status.code(), stderr(&ended).as_str()), (Some(0), ""), "{arguments:?}");
    };
    for arguments in [
        &["list", "default", "--values"][..],
        &["list", "default", "--values", "-o", "json"],
        &["get", "default/a"],
    ] {
        read_a_little(arguments, 10);
    }
    read_a_little(&["delete", "default/a", "default/b", "default/c"], 0);
    assert_eq!(node.done(&["list", "default", "--count"]), "0");
}

#[test]
fn a_value_is_escaped_on_a_terminal_and_unchanged_in_a_pipe() {
    let node = Node::start();
    let order = "a\u{1b}[2Jb\u{9b}31m";
    node.done(&["put", "default/x", order]);
    assert_eq!(node.run(&["get", "default/x", "--raw"]).stdout, order.as_bytes());
    for command in [
        "get default/x",
        "get default/x -o json",
        "list default --values",
        "watch default --from 1 --count 1",
    ] {
        let shown = on_terminal(&node, command, "");
        assert!(
            shown.contains("a\\u001b[2Jb\\u009b31m") && !shown.contains(['\u{1b}', '\u{9b}']),
            "{command}: {shown:?}"
        );
    }
}

#[test]
fn deleting_a_collection_prompts_only_on_a_terminal() {
    let node = Node::start();
    for name in ["users", "rooms", "cars"] {
        node.done(&["collection", "create", name, "--partitions", "1"]);
    }
    for answer in ["n\n", "\n", "\u{4}"] {
        let shown = on_terminal(&node, "collection delete users", answer);
        assert!(
            shown.contains("delete collection users") && shown.contains("nothing was deleted"),
            "{shown}"
        );
    }
    assert_eq!(node.json(&["collection", "describe", "users"])["name"], "users");
    on_terminal(&node, "collection delete users", "y\n");
    on_terminal(&node, "collection delete rooms --yes", "");
    node.done(&["collection", "delete", "cars"]);
    let left = node.json(&["collection", "list"]);
    assert_eq!(left.as_array().unwrap().len(), 1, "{left}");
}

#[test]
fn a_requested_snapshot_is_listed_once() {
    let node = Node::start();
    node.done(&["put", "default/alice", "hello"]);
    node.done(&["shard", "snapshot", "default/3", "--rid", "a"]);
    node.done(&["put", "default/alice", "again"]);
    node.done(&["shard", "snapshot", "default/3", "--rid", "a"]);
    let listed = node.json(&["snapshot", "list", "default/3"]);
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert!(listed[0]["stored_bytes"].as_u64().unwrap() > 0, "{listed}");
}

#[test]
fn a_node_uses_only_its_configured_name() {
    let mut node = Node::start();
    assert_eq!(node.terminate(), Some(0));
    node.set("node.name=renamed");
    node.set("node.zone=b");
    node.restart();
    let mut listed = Value::Null;
    for _ in 0..600 {
        listed = node.json(&["node", "list"]);
        if listed[0]["name"] == "renamed" {
            break;
        }
    }
    assert_eq!((&listed[0]["name"], &listed[0]["zone"]), (&"renamed".into(), &"b".into()), "{}", node.log());
    assert!(node.log().contains("odgm-0"), "{}", node.log());
    assert_eq!(node.json(&["meta", "default"])["shards"][0]["serving"], "renamed");
}

#[test]
fn a_retry_with_the_same_request_id_gets_the_first_reply() {
    let node = Node::start();
    let create = ["collection", "create", "rooms", "--partitions", "1", "--rid", "r"];
    let first = node.json(&create);
    assert_eq!(node.json(&create)["incarnation"], first["incarnation"]);
    assert!(node.refused(&["collection", "create", "rooms"]).contains("EXISTS"));
    let delete = ["collection", "delete", "rooms", "--rid", "d"];
    assert_eq!(node.json(&delete), node.json(&delete));
}

#[test]
fn descriptions_and_transactions_are_read_in_the_encodings_of_common_editors() {
    let node = Node::start();
    let file = node.dir().join("saved");
    let path = file.to_str().unwrap();
    let utf_16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    std::fs::write(&file, utf_16("\u{feff}partitions: \"2\"\r\nreplication: RAFT\r\n")).unwrap();
    let created = node.json(&["collection", "create", "rooms", "--file", path]);
    assert_eq!((&created["partitions"], &created["replication"]), (&2.into(), &"raft".into()));
    assert_eq!(node.json(&["collection", "create", "cars", "--replication", "None"])["replication"], "none");

    let change = "{\"if\": [{\"object\": \"alice\", \"absent\": \"true\"}], \"then\": [{\"increment\": {\"object\": \"alice\", \"by\": \"7\"}}]}";
    std::fs::write(&file, utf_16(&format!("\u{feff}{change}"))).unwrap();
    node.done(&["txn", "default", "--file", path]);
    assert_eq!(node.done(&["get", "default/alice"]), "7");

    for (text, command, said) in [
        ("partitions: 2\nreplicsa: 1\n", &["collection", "create", "x"][..], ["replicsa", "line 2"]),
        ("events:\n  enabled: maybe\n", &["collection", "update", "rooms"], ["events.enabled", "line 2"]),
        ("{\"then\":\n[{\"put\": {\"objct\": \"a\"}}]}", &["txn", "default"], ["objct", "line 2"]),
    ] {
        std::fs::write(&file, text).unwrap();
        let refused = node.refused(&[command, &["--file", path]].concat());
        assert!(said.iter().all(|said| refused.contains(said)) && refused.contains(path), "{refused}");
    }
}

#[test]
fn what_describe_prints_recreates_the_collection() {
    let node = Node::start();
    let send = |op: &str, description: &str| {
        let done = node.run_with(&["collection", op, "007", "--file", "-"], description);
        assert_eq!(done.status.code(), Some(0), "{description}\n{done:?}");
    };
    let settings = || {
        let described = node.json(&["collection", "describe", "007"]);
        ["partitions", "replicas", "replication", "events", "indexes", "tombstones", "limits"]
            .map(|field| described[field].clone())
    };
    send(
        "create",
        "{partitions: 2, replication: eventual, tombstones: {retain: 2d}, limits: {bytes: 1234567}, \
         events: {retain: {count: 7}}, indexes: [{name: '1', path: '/a, b'}, {name: mail, entry: 'true'}]}",
    );
    let before = settings();
    for format in ["text", "json"] {
        let described = node.done(&["collection", "describe", "007", "-o", format]);
        send("update", &described);
        assert_eq!(settings(), before, "{described}");
        node.done(&["collection", "delete", "007"]);
        send("create", &described);
        assert_eq!(settings(), before, "{described}");
    }
}

#[test]
fn the_status_of_a_shard_is_aligned_text() {
    let node = Node::start();
    let shown = node.done(&["shard", "status", "default/1"]);
    assert!(shown.starts_with("collection:  default\npartition:   1\n"), "{shown}");
    assert!(shown.contains("\nvoters:\n  - {replica: ") && !shown.contains("{\""), "{shown}");
}
