//! The program's stdout, stderr and exit codes, as a script sees them.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use odgm_harness::{Node, odgm, odgm_with, program, stderr, stdout};
use odgm_transport::held_port::HeldPort;

#[test]
fn a_usage_error_exits_with_2_and_prints_to_stderr() {
    for arguments in [
        &[][..],
        &["gte", "users/alice"],
        &["get"],
        &["get", "users"],
        &["get", "users/*"],
        &["put", "users/alice"],
        &["put", "users/@x", "v"],
        &["increment", "users/n", "--by", "x"],
        &["start", "--set", "nonsense"],
        &["get", "users/alice", "--connect", "no sense"],
        &["delete", "users/*"],
        &["bench", "kv", "--clients", "0"],
        &["bench", "storage", "--fast"],
    ] {
        let output = odgm(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(output.stdout.is_empty() && !output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
}

#[test]
fn help_and_version_print_to_stdout_and_exit_with_0() {
    for arguments in [&["--help"][..], &["--version"], &["start", "--help"], &["help", "get"]] {
        let output = odgm(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}");
        assert!(stdout(&output).contains("odgm"), "{arguments:?}");
    }
}

#[test]
fn the_help_of_put_fits_a_screen() {
    let help = stdout(&odgm(&["help", "put"]));
    assert!(help.lines().count() <= 40, "{help}");
}

#[test]
fn an_unreachable_node_causes_exit_code_3() {
    // An open port that never responds, and a closed port.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = HeldPort::any();
    for endpoint in [format!("tcp/{}", silent.local_addr().unwrap()), closed.endpoint().to_owned()] {
        let started = std::time::Instant::now();
        let output = odgm(&["get", "users/alice", "--connect", &endpoint, "--timeout", "1s"]);
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(output.stdout.is_empty() && !output.stderr.is_empty());
        assert!(started.elapsed() < Duration::from_secs(30));
    }
}

#[test]
fn a_command_reports_that_no_node_is_running_and_connects_once_one_starts() {
    let port = HeldPort::any();
    let mut asking = Command::new(program())
        .args(["list", "default", "--count", "--timeout", "60s"])
        .env("ODGM_CONNECT", format!("localhost:{}", port.number()))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    BufReader::new(asking.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert!(said.contains("no node is listening") && said.contains("odgm start"), "{said}");
    let node = Node::start_with(None, &[&format!("zenoh.listen={}", port.endpoint())]);
    let output = asking.wait_with_output().unwrap();
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), "0\n"), "{output:?}");
    drop(node);
}

#[test]
fn the_effective_configuration_is_printed_as_a_valid_configuration_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    std::fs::write(&file, "node: {name: file}\nlimits: {value_bytes: 1Mi}\n").unwrap();
    let file = file.to_str().unwrap();
    let variables = [("ODGM_NODE__ZONE", "env"), ("ODGM_PORT", "tcp://10.0.0.1:1")];
    let output = odgm_with(&["config", "show", "--config", file, "--set", "node.name=flag"], "", &variables);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let shown: yaml_serde::Value = yaml_serde::from_str(&stdout(&output)).unwrap();
    assert_eq!(shown["node"]["name"], "flag");
    assert_eq!(shown["node"]["zone"], "env");
    assert_eq!(shown["limits"]["value_bytes"], "1MiB");
    assert_eq!(shown["http"]["listen"], "127.0.0.1:8090");
    assert!(stderr(&output).contains("ODGM_PORT"), "{output:?}");

    let again = dir.path().join("again.yaml");
    std::fs::write(&again, &output.stdout).unwrap();
    let checked = odgm(&["config", "check", "--config", again.to_str().unwrap()]);
    assert_eq!(checked.status.code(), Some(0), "{checked:?}");
    for (command, expected) in [("show", "odgm-0"), ("check", "true")] {
        let output = odgm(&["config", command, "-o", "json"]);
        let printed: serde_json::Value = serde_json::from_str(&stdout(&output)).unwrap();
        assert!(printed.to_string().contains(expected), "{printed}");
    }
}

#[test]
fn an_invalid_configuration_exits_with_1_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let data_dir = format!("node.data_dir={}", data.display());
    for (command, key) in [("config", "storage.log.sync"), ("start", "storage.log.sync")] {
        let mut arguments = vec![command];
        arguments.extend((command == "config").then_some("check"));
        arguments.extend(["--set", "storage.log.sync=never", "--set", &data_dir]);
        let output = odgm(&arguments);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let message = stderr(&output);
        assert!(message.contains(key) && message.contains("never") && message.contains("batch"), "{message}");
    }
    let secret = odgm(&["start", "--set", "cluster.secret_file=/nowhere", "--set", &data_dir]);
    assert_eq!(secret.status.code(), Some(1), "{secret:?}");
    assert!(stderr(&secret).contains("cluster.secret_file /nowhere"), "{secret:?}");
    assert!(!data.exists());
}
