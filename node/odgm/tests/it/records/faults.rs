//! Imports and exports whose command or nodes are killed, and under access control.

use std::io::Read;
use std::process::{Child, Command, Stdio};

use odgm_harness::{Cluster, Node, Setup, odgm, program, stderr, stdout, until};

use super::contents::save;

/// Together more than an export reads ahead.
const OBJECTS: usize = 160;
const VALUE_BYTES: usize = 64 << 10;

fn spawn(endpoints: &[String], arguments: &[&str]) -> Child {
    let mut command = Command::new(program());
    command.args(["--connect", &endpoints.join(",")]).args(arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Returns an export of objects with a value and an entry.
fn lines() -> String {
    let value = "v".repeat(VALUE_BYTES);
    let object = |number| {
        let start = format!("{{\"object\":\"{number:05}\"");
        format!(
            "{start},\"value\":\"{value}\",\"encoding\":\"\"}}\n{start},\"entry\":\"e\",\"value\":\"\",\"encoding\":\"\"}}\n"
        )
    };
    (0..OBJECTS).map(object).collect()
}

#[test]
fn import_and_export_survive_killed_commands_and_nodes() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let (endpoints, lines) = (cluster.endpoints(), lines());
    let file = save(&cluster[0], "objects.jsonl", &lines);
    let limit = |node: &Node, limits: &str| {
        node.done(&["collection", "update", "default", "--file", &save(node, "limits.yaml", limits)]);
    };
    let count = |node: &Node, pattern| node.done(&["list", pattern, "--count"]).parse::<usize>().unwrap();
    // The limit keeps the imports running until it is lifted.
    limit(&cluster[0], "limits: {writes_per_second: 16}");

    let mut import = spawn(&endpoints, &["import", "default", &file]);
    until("the import has begun", || count(&cluster[0], "default") > 0);
    import.kill().unwrap();
    import.wait().unwrap();
    let partial = stdout(&cluster[0].run(&["export", "default"]));
    assert!(
        lines.starts_with(&partial) && partial.lines().count().is_multiple_of(2),
        "an object is incomplete"
    );

    let import = spawn(&endpoints, &["import", "default", &file]);
    let before = count(&cluster[0], "default");
    until("the import has continued", || count(&cluster[0], "default") > before);
    let leader = cluster.await_serving("default");
    cluster[leader].kill();
    cluster[leader].restart();
    limit(&cluster[0], "limits: {}");
    let imported = import.wait_with_output().unwrap();
    assert_eq!(imported.status.code(), Some(0), "{imported:?}");

    // The export waits for the pipe while its view is lost.
    let mut export = spawn(&endpoints, &["export", "default"]);
    let mut first = [0];
    export.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    let leader = cluster.await_serving("default");
    cluster[leader].kill();
    let exported = export.wait_with_output().unwrap();
    assert_eq!(exported.status.code(), Some(0), "{}", stderr(&exported));
    assert!(stdout(&exported) == lines[1..], "{}", stderr(&exported));
    assert!(stderr(&exported).contains("more than one view"), "{}", stderr(&exported));
}

#[test]
fn an_import_needs_only_the_write_permission_and_an_export_only_read() {
    let node = Node::start_with(
        None,
        &[
            "access.users.loader={password: password of all, roles: [load]}",
            "access.users.rita={password: password of all, roles: [reader]}",
            "access.roles.load=[{collections: [default], allow: [write]}]",
        ],
    );
    let (password, file) = (save(&node, "password", "password of all"), save(&node, "a.csv", "id\na\n"));
    let run = |user, arguments: &[&str]| {
        let login = ["--connect", node.endpoint(), "--user", user, "--password-file", &password];
        let output = odgm(&[&login, arguments].concat());
        (output.status.code(), stdout(&output) + &stderr(&output))
    };
    let (import, export) = (["import", "default", &file, "--id", "id"], ["export", "default"]);
    let numbered = ["import", "default", &file, "--id-from-row", "--overwrite"];
    for (user, arguments, code, expected) in [
        ("rita", &import[..], 1, "FORBIDDEN"),
        ("loader", &import[..], 0, "imported 1 object"),
        ("loader", &export[..], 1, "FORBIDDEN"),
        ("rita", &export[..], 0, "exported 1 object"),
        ("loader", &numbered[..4], 1, "needs the read permission"),
        ("loader", &numbered[..], 0, "imported 1 object"),
    ] {
        let (found, said) = run(user, arguments);
        assert!(found == Some(code) && said.contains(expected), "{user} {arguments:?}: {found:?} {said}");
    }
}
