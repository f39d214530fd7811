//! The output and exit codes of the commands, each test against a dedicated node.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::sync::mpsc;

use odgm_harness::{DEADLINE, Node, odgm, program, stderr, until};
use serde_json::Value;

#[test]
fn objects_are_written_read_listed_and_deleted() {
    let node = Node::start();
    assert_eq!(node.done(&["put", "default/alice", "hello"]), "revision 1");
    assert_eq!(node.done(&["get", "default/alice"]), "hello");
    assert_eq!(node.run(&["get", "default/alice", "--raw"]).stdout, b"hello");
    let shown = node.json(&["get", "default/alice"]);
    assert_eq!(
        (&shown["value"], &shown["revision"], &shown["partition"]),
        (&"hello".into(), &1.into(), &3.into())
    );

    let piped = node.run_with(&["put", "default/alice", "-", "--encoding", "text/plain"], "from stdin");
    assert_eq!(piped.status.code(), Some(0), "{piped:?}");
    assert_eq!(node.json(&["get", "default/alice"])["encoding"], "text/plain");
    let file = node.dir().join("value");
    std::fs::write(&file, [0xff, 0x00]).unwrap();
    node.done(&["put", "default/alice/photo", "--file", file.to_str().unwrap()]);
    assert_eq!(node.json(&["get", "default/alice/photo"])["base64"], "/wA=");
    assert_eq!(node.run(&["get", "default/alice/photo", "--raw"]).stdout, [0xff, 0x00]);

    node.done(&["put", "default/bob", "b"]);
    assert_eq!(node.done(&["list", "default"]), "default/alice\ndefault/bob");
    assert_eq!(node.done(&["list", "default/alice"]), "default/alice\ndefault/alice/photo");
    assert_eq!(node.done(&["list", "default", "--values"]), "default/alice\tfrom stdin\ndefault/bob\tb");
    assert_eq!(node.done(&["list", "default", "--count"]), "2");
    assert_eq!(node.json(&["list", "default"]).as_array().unwrap().len(), 2);
    assert_eq!(node.json(&["list", "default/nobody$*"]), Value::Array(Vec::new()));

    node.done(&["delete", "default/alice"]);
    let missing = node.refused(&["get", "default/alice"]);
    assert!(missing.contains("NOT_FOUND"), "{missing}");
    node.done(&["delete", "default/alice"]);
    assert_eq!(node.done(&["delete", "default/*", "--yes"]), "deleted 1");
    assert_eq!(node.done(&["list", "default", "--count"]), "0");
}

#[test]
fn a_list_of_many_pages_is_complete() {
    let node = Node::start();
    let steps = |from: usize| -> String {
        let puts = (from..from + 100)
            .map(|n| format!(r#"{{"put":{{"object":"alice","entry":"e{n:04}","value":"{n}"}}}}"#));
        format!(r#"{{"then":[{}]}}"#, puts.collect::<Vec<_>>().join(","))
    };
    for from in (0..1200).step_by(100) {
        let output = node.run_with(&["txn", "default", "--file", "-"], &steps(from));
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
    let listed = node.done(&["list", "default/alice/*"]);
    let expected: Vec<String> = (0..1200).map(|n| format!("default/alice/e{n:04}")).collect();
    assert_eq!(listed, expected.join("\n"));
    assert_eq!(node.done(&["list", "default/alice/*", "--limit", "700"]).lines().count(), 700);
    assert_eq!(node.done(&["list", "default/alice/*", "--count"]), "1200");
}

#[test]
fn an_object_with_entries_only_is_listed_counted_and_deleted() {
    let node = Node::start();
    node.done(&["put", "default/alice/city", "Bern"]);
    node.done(&["put", "default/alice/mail", "x"]);
    node.done(&["put", "default/bob", ""]);
    let mut listed: Vec<String> = node.done(&["list", "default"]).lines().map(str::to_owned).collect();
    listed.sort();
    assert_eq!(listed, ["default/alice", "default/bob"]);
    assert_eq!(node.done(&["list", "default", "--count"]), "2");
    let values = node.json(&["list", "default", "--values"]);
    let value = |name: &str| {
        let object = values.as_array().unwrap().iter().find(|object| object["object"] == name);
        object.unwrap().get("value").cloned()
    };
    assert_eq!((value("alice"), value("bob")), (Some(Value::Null), Some("".into())));
    assert_eq!(node.done(&["delete", "default/*", "--yes"]), "deleted 2");
    assert!(node.refused(&["get", "default/alice/city"]).contains("NOT_FOUND"));
}

#[test]
fn input_beyond_the_limits_of_zenoh_is_rejected_with_the_reason() {
    let node = Node::start();
    let long = format!("text/plain;{}", "s".repeat(256));
    let refused = node.refused(&["put", "default/a", "v", "--encoding", &long]);
    assert!(refused.contains("TOO_LARGE") && refused.contains("limit 255"), "{refused}");
    let output = node.run(&["list", &format!("default/{}", "k".repeat(70_000))]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(stderr(&output).contains("65535"), "{output:?}");
    assert_eq!(node.done(&["list", "default", "--count"]), "0");
}

#[test]
fn commands_support_conditions_and_request_ids() {
    let node = Node::start();
    node.done(&["put", "default/a", "1", "--if-absent"]);
    let exists = node.refused(&["put", "default/a", "2", "--if-absent"]);
    assert!(exists.contains("EXISTS") && exists.contains("revision 1"), "{exists}");
    let conflict = node.refused(&["put", "default/a", "2", "--if-revision", "7"]);
    assert!(conflict.contains("CONFLICT"), "{conflict}");
    assert!(node.refused(&["put", "default/none", "2", "--if-present"]).contains("NOT_FOUND"));
    node.done(&["put", "default/a", "2", "--if-revision", "1"]);

    assert_eq!(node.done(&["increment", "default/n"]), "1");
    assert_eq!(node.done(&["increment", "default/n", "--by", "41", "--rid", "r1"]), "42");
    assert_eq!(node.done(&["increment", "default/n", "--by", "41", "--rid", "r1"]), "42");
    assert_eq!(node.done(&["increment", "default/n", "--by", "-2"]), "40");
    assert!(
        node.refused(&["increment", "default/n", "--by", "1", "--rid", "r1"]).contains("INVALID_PARAMETER")
    );
    assert!(node.json(&["put", "default/t", "v", "--ttl", "1h"])["expires_unix_ms"].as_u64() > Some(0));
    let touched = node.json(&["touch", "default/t", "--ttl", "none"]);
    assert_eq!((&touched["version"], &touched["expires_unix_ms"]), (&2.into(), &Value::Null));
    assert!(node.refused(&["touch", "default/none", "--ttl", "30s"]).contains("NOT_FOUND"));
    assert!(node.refused(&["touch", "default/t", "--ttl", "soon"]).contains("INVALID_PARAMETER"));
    node.done(&["touch", "default/t", "--ttl", "1ms"]);
    until("the key ends", || node.run(&["get", "default/t"]).status.code() != Some(0));
    let too_large = "x".repeat((8 << 20) + 1);
    let output = node.run_with(&["put", "default/a", "-"], &too_large);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("TOO_LARGE"), "{}", stderr(&output));
}

#[test]
fn a_transaction_runs_one_branch_or_is_rejected_entirely() {
    let node = Node::start();
    let txn = |body: &str| node.run_with(&["txn", "default", "--file", "-", "-o", "json"], body);
    let done = txn(
        r#"{"if":[{"object":"alice","absent":true}],"then":[{"put":{"object":"alice","value":"x"}}],"else":[]}"#,
    );
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    assert_eq!(serde_json::from_slice::<Value>(&done.stdout).unwrap()["branch"], "then");
    let done =
        txn(r#"{"if":[{"object":"alice","absent":true}],"then":[],"else":[{"delete":{"object":"alice"}}]}"#);
    assert_eq!(serde_json::from_slice::<Value>(&done.stdout).unwrap()["branch"], "else");
    assert!(node.refused(&["get", "default/alice"]).contains("NOT_FOUND"));
    // alice is in partition 3 of 4, bob in 0.
    let apart = txn(r#"{"then":[{"delete":{"object":"alice"}},{"delete":{"object":"bob"}}]}"#);
    assert_eq!(apart.status.code(), Some(1), "{apart:?}");
    assert!(stderr(&apart).contains("WRONG_PARTITION"), "{apart:?}");
    assert_eq!(txn("{").status.code(), Some(2));
    let nonsense = txn(r#"{"then":[{"put":{"object":"alice"}}]}"#);
    assert!(stderr(&nonsense).contains("INVALID_PARAMETER"), "{nonsense:?}");
}

#[test]
fn a_watch_prints_changes_until_it_reaches_its_count() {
    let node = Node::start();
    let mut watch = Command::new(program())
        .args(["--connect", node.endpoint(), "-o", "json", "watch", "default", "--count", "3"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut told = BufReader::new(watch.stderr.take().unwrap());
    let mut line = String::new();
    told.read_line(&mut line).unwrap();
    assert!(line.contains("watching"), "{line}");
    node.done(&["put", "default/alice", "1"]);
    node.done(&["put", "default/alice/name", "2"]);
    node.done(&["delete", "default/alice/name"]);
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut printed = String::new();
        watch.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
        sender.send((printed, watch.wait().unwrap().code())).unwrap();
    });
    let (printed, code) = receiver.recv_timeout(DEADLINE).unwrap();
    assert_eq!(code, Some(0));
    let events: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let seen: Vec<_> =
        events.iter().map(|event| (event["kind"].as_str(), event["revision"].as_u64())).collect();
    assert_eq!(seen, [(Some("put"), Some(1)), (Some("put"), Some(2)), (Some("delete"), Some(3))]);
    assert_eq!(events[1]["entry"], "name");
}

#[test]
fn a_watch_from_a_revision_replays_and_continues_or_lists_if_the_history_is_gone() {
    let node = Node::start();
    for value in ["1", "2", "3"] {
        node.done(&["put", "default/alice", value]);
    }
    node.done(&["delete", "default/alice"]);
    let watched = |pattern: &str, from: &str, count: &str| -> Vec<(String, String, u64)> {
        let printed = node.done(&["-o", "json", "watch", pattern, "--from", from, "--count", count]);
        let events = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let told = |event: &Value, name: &str| event[name].as_str().unwrap().to_owned();
        events
            .map(|event| (told(&event, "seen"), told(&event, "kind"), event["revision"].as_u64().unwrap()))
            .collect()
    };
    let replayed = |kind: &str, revision| ("replayed".to_owned(), kind.to_owned(), revision);
    let expected = [replayed("put", 2), replayed("put", 3), replayed("delete", 4)];
    assert_eq!(watched("default/alice", "2", "3"), expected);
    assert_eq!(watched("default", "2", "3"), expected);
    let update = r#"{"events": {"retain": {"count": 1}}}"#;
    let updated = node.run_with(&["collection", "update", "default", "--file", "-", "-o", "json"], update);
    assert_eq!(updated.status.code(), Some(0), "{}", stderr(&updated));
    let updated: Value = serde_json::from_slice(&updated.stdout).unwrap();
    assert_eq!(updated["events"]["retain"]["count"], 1);
    node.done(&["put", "default/alice", "5"]);
    let listed = ("listed".to_owned(), "put".to_owned(), 5);
    until("the new retention holds", || watched("default/alice", "1", "1")[0] == listed);
}

#[test]
fn history_ttls_and_indexes_survive_a_kill() {
    let mut node = Node::start();
    let create = r#"{"partitions": 1, "indexes": [{"name": "age", "path": "/age"}]}"#;
    let created = node.run_with(&["collection", "create", "people", "--file", "-"], create);
    assert_eq!(created.status.code(), Some(0), "{}", stderr(&created));
    node.done(&["put", "people/alice", r#"{"age": 30}"#, "--ttl", "1h"]);
    node.done(&["put", "people/bob", r#"{"age": 7}"#]);
    node.done(&["put", "people/carol", r#"{"age": 7}"#, "--ttl", "3s"]);
    node.kill();
    node.restart();
    let replayed = node.done(&["-o", "json", "watch", "people", "--from", "1", "--count", "4"]);
    let events: Vec<Value> = replayed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told: Vec<_> =
        events.iter().map(|event| (event["kind"].as_str(), event["object"].as_str())).collect();
    let [put, delete] = [Some("put"), Some("delete")];
    let expected = [(put, Some("alice")), (put, Some("bob")), (put, Some("carol")), (delete, Some("carol"))];
    assert_eq!(told, expected);
    assert_eq!(node.done(&["list", "people", "--index", "age", "--lt", "30", "--count"]), "1");
    let alice = node.json(&["get", "people/alice"]);
    assert_eq!(alice["expires_unix_ms"], events[0]["expires_unix_ms"]);
    assert!(alice["expires_unix_ms"].as_u64() > Some(0), "{alice}");
}

#[test]
fn indexes_are_created_queried_and_dropped() {
    let node = Node::start();
    let create = r#"{"partitions": 2, "indexes": [{"name": "age", "path": "/age"}]}"#;
    let created = node.run_with(&["collection", "create", "people", "--file", "-"], create);
    assert_eq!(created.status.code(), Some(0), "{}", stderr(&created));
    for (name, age) in [("alice", 30), ("bob", 7), ("carol", 30)] {
        node.done(&["put", &format!("people/{name}"), &format!("{{\"age\": {age}}}")]);
    }
    let found = |arguments: &[&str]| {
        let arguments = [&["list", "people"], arguments].concat();
        let mut names: Vec<String> = node.done(&arguments).lines().map(str::to_owned).collect();
        names.sort_unstable();
        names.join(" ")
    };
    let thirty = found(&["--index", "age", "--eq", "30"]);
    assert!(thirty.contains("alice") && thirty.contains("carol") && !thirty.contains("bob"), "{thirty}");
    assert!(found(&["--index", "age", "--ge", "-5", "--lt", "30"]).contains("bob"));
    assert_eq!(found(&["--index", "age", "--ge", "8", "--count"]), "2");
    let dropped = node.run_with(&["collection", "update", "people", "--file", "-"], r#"{"indexes": []}"#);
    assert_eq!(dropped.status.code(), Some(0), "{}", stderr(&dropped));
    let by_age = ["list", "people", "--index", "age", "--eq", "30"];
    until("the index is gone", || stderr(&node.run(&by_age)).contains("INVALID_PARAMETER"));
    let fixed = node.run_with(&["collection", "update", "people", "--file", "-"], r#"{"partitions": 3}"#);
    assert!(stderr(&fixed).contains("odgm collection repartition"), "{}", stderr(&fixed));
}

#[test]
fn collections_nodes_and_shards_are_administered() {
    let node = Node::start();
    let created = node.json(&["collection", "create", "users", "--partitions", "2"]);
    assert_eq!(created["partitions"], 2);
    node.done(&["put", "users/alice", "hello"]);
    assert!(node.refused(&["collection", "create", "users"]).contains("EXISTS"));
    assert!(node.refused(&["collection", "create", "b", "--replicas", "3"]).contains("INVALID_PARAMETER"));
    let two_copies = ["collection", "create", "b", "--replication", "none", "--replicas", "2"];
    assert!(node.refused(&two_copies).contains("INVALID_PARAMETER"));
    let listed = node.json(&["collection", "list"]);
    let mut names: Vec<_> =
        listed.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["default", "users"]);
    assert_eq!(node.json(&["collection", "describe", "users"])["partitions"], 2);
    assert!(node.refused(&["collection", "describe", "nothing"]).contains("NO_COLLECTION"));
    assert!(node.refused(&["collection", "delete", "nothing"]).contains("NO_COLLECTION"));
    assert_eq!(node.json(&["meta", "users"])["hash"], "crc32");
    assert!(node.done(&["cluster", "status"]).contains("users/1"));
    assert_eq!(node.json(&["node", "list"])[0]["name"], "odgm-0");
    assert_eq!(node.json(&["shard", "status", "users/1"])["role"], "serving");
    assert_eq!(node.json(&["shard", "snapshot", "users/1"])["partition"], 1);
    for kind in ["raft", "mst", "eventual", "none"] {
        node.done(&["collection", "create", kind, "--replication", kind, "--partitions", "1"]);
        node.done(&["put", &format!("{kind}/alice"), "kept"]);
        assert_eq!(node.json(&["shard", "compact", &format!("{kind}/0")])["partition"], 0);
        assert_eq!(node.done(&["get", &format!("{kind}/alice")]), "kept");
    }
    // The command waits for a new node until its timeout.
    let replace =
        odgm_harness::odgm(&["--connect", node.endpoint(), "--timeout", "6s", "node", "replace", "odgm-0"]);
    assert!(odgm_harness::stderr(&replace).contains("no new node named"), "{replace:?}");
    assert_eq!((replace.status.code(), replace.stdout.len()), (Some(1), 0));
    for unknown in [&["shard", "status", "users/2"][..], &["shard", "status", "nothing/0"]] {
        assert!(node.refused(unknown).contains("NO_COLLECTION"), "{unknown:?}");
    }
    // No other node can take over its shards, so it keeps serving them.
    assert_eq!(node.json(&["node", "drain", "odgm-0"])["drained"], true);
    let warning = stderr(&node.run(&["node", "drain", "odgm-0"]));
    assert!(warning.contains("only copy") && warning.contains("users"), "{warning}");
    assert_eq!(node.json(&["node", "list"])[0]["state"], "drained");
    assert_eq!(node.done(&["get", "users/alice"]), "hello");
    assert_eq!(node.json(&["node", "undrain", "odgm-0"])["drained"], false);
    assert!(node.refused(&["node", "remove", "odgm-0"]).contains("only node"));
}

#[test]
fn an_unknown_collection_is_reported() {
    let node = Node::start();
    for arguments in [
        &["get", "nothing/alice"][..],
        &["put", "nothing/alice", "v"],
        &["delete", "nothing/alice"],
        &["list", "nothing"],
        &["meta", "nothing"],
    ] {
        let message = node.refused(arguments);
        assert!(message.contains("NO_COLLECTION"), "{arguments:?}: {message}");
    }
}

#[test]
fn a_terminated_node_exits_with_0_and_keeps_acknowledged_writes() {
    let mut node = Node::start();
    node.done(&["put", "default/alice", "kept"]);
    let metrics = node.fetch("/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains("odgm_"), "{metrics}");
    assert!(node.fetch("/status").contains("\"odgm-0\""));
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    node.restart();
    assert_eq!(node.done(&["get", "default/alice"]), "kept");
}

#[test]
fn a_deleted_current_directory_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let script = r#"mkdir "$1/gone" && cd "$1/gone" && rmdir "$1/gone" && exec "$2" start --set "node.data_dir=$1/data" \
        --set zenoh.listen=tcp/127.0.0.1:0 --set cluster.listen=tcp/127.0.0.1:0 --set http.listen=127.0.0.1:0"#;
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", script, "sh"]).arg(dir.path()).arg(program());
    let output = shell.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stderr(&output).contains("find the current directory"), "{output:?}");
}

#[test]
fn a_second_node_on_the_same_data_is_refused() {
    let node = Node::start();
    let data = format!("node.data_dir={}", node.data_dir().display());
    let free = ["zenoh.listen=tcp/127.0.0.1:0", "cluster.listen=tcp/127.0.0.1:0", "http.listen=127.0.0.1:0"];
    let output = odgm(&["start", "--set", &data, "--set", free[0], "--set", free[1], "--set", free[2]]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stderr(&output).contains("in use"), "{output:?}");
}

#[test]
fn a_node_logs_its_endpoints_and_a_command_reports_a_wrong_root() {
    let node = Node::start();
    let log = node.log();
    assert!(
        log.lines().any(|line| line.contains("listening for clients") && line.contains(node.endpoint())),
        "{log}"
    );
    let wrong =
        odgm(&["--connect", node.endpoint(), "--root", "site/7", "--timeout", "6s", "get", "default/alice"]);
    let said = stderr(&wrong);
    assert!(!wrong.status.success());
    assert!(said.contains(r#"no node has the root "site/7"; visible nodes have ["odgm"]"#), "{said}");
}

#[test]
fn disabling_the_events_discards_the_history_however_soon_they_are_enabled_again() {
    let node = Node::start();
    for key in ["default/a", "default/b", "default/c"] {
        node.done(&["put", key, "secret"]);
        node.done(&["delete", key]);
        for update in ["events: {enabled: false}", "events: {enabled: true}"] {
            assert!(
                node.run_with(&["collection", "update", "default", "--file", "-"], update).status.success()
            );
        }
        until("the secret is gone", || {
            let history = node.run(&["history", key]);
            history.status.success() && !odgm_harness::stdout(&history).contains("secret")
        });
    }
}

#[test]
fn a_configuration_that_could_form_a_second_cluster_gets_a_warning() {
    let warns = |setting: &str| {
        let checked =
            odgm(&["config", "check", "--set=cluster.peers=[tcp/127.0.0.1:7458]", "--set", setting]);
        assert!(checked.status.success(), "{checked:?}");
        (odgm_harness::stdout(&checked) + &stderr(&checked)).contains("forms a cluster of its own")
    };
    let settings = ["cluster.expected_nodes=1", "cluster.expected_nodes=2", "node.name=odgm-1"];
    assert_eq!(settings.map(warns), [true, false, false]);
}
