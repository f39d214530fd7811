//! What a newcomer runs first: `odgm demo`, a temporary node, and a start that fails or says little.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use odgm_harness::{Node, odgm, odgm_with, program, stderr, stdout, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A program with its own directory for temporary files. It is killed on drop.
struct Running {
    child: Child,
    home: TempDir,
}

impl Running {
    fn start(arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("tmp")).unwrap();
        // Under nohup, the program would inherit that SIGHUP is ignored, and leave it so.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(program());
        command.args(arguments).envs(variables.iter().copied()).env("TMPDIR", "tmp").current_dir(home.path());
        let file = |name| File::create(home.path().join(name)).unwrap();
        let child = command.stdin(Stdio::piped()).stdout(file("out")).stderr(file("err")).spawn().unwrap();
        Running { child, home }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.home.path().join(name)).unwrap()
    }

    /// Waits until the standard output contains `text`, and returns all of it.
    fn printed(&mut self, text: &str) -> String {
        until(text, || {
            let has_exited = self.child.try_wait().unwrap().is_some();
            let is_printed = self.read("out").contains(text);
            assert!(is_printed || !has_exited, "{}", self.read("err"));
            is_printed
        });
        self.read("out")
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Returns the processes that work in the directory of this program, including itself.
    fn processes(&self) -> usize {
        let is_inside =
            |process: &Path| process.join("cwd").read_link().is_ok_and(|cwd| cwd.starts_with(&self.home));
        std::fs::read_dir("/proc").unwrap().flatten().filter(|process| is_inside(&process.path())).count()
    }

    fn assert_exits_and_leaves_nothing(&mut self) {
        until("the program exits", || self.child.try_wait().unwrap().is_some());
        assert_eq!(self.child.wait().unwrap().code(), Some(0), "{}", self.read("err"));
        assert_eq!(self.processes(), 0);
        assert_eq!(std::fs::read_dir(self.home.path().join("tmp")).unwrap().count(), 0);
        assert_eq!(std::fs::read_dir(self.home.path()).unwrap().count(), 3, "only tmp, out and err");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn the_commands_that_the_demo_prints_work_and_ctrl_c_leaves_nothing() {
    // The nodes of the demo would create this directory if they obeyed the variable.
    let real_data = ("ODGM_NODE__DATA_DIR", "../../real-data");
    let contexts = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&contexts, "{current: site, contexts: {site: {root: elsewhere}}}").unwrap();
    let variables = [real_data, ("ODGM_USER", "alice"), ("ODGM_CONTEXTS", contexts.path().to_str().unwrap())];
    let mut demo = Running::start(&["demo"], &variables);
    let introduction = demo.printed("Press Ctrl-C");
    let lines = introduction.lines().filter_map(|line| line.strip_prefix("  "));
    let (exports, commands): (Vec<_>, Vec<_>) = lines
        .filter(|line| !line.starts_with('#'))
        .partition(|line| line.starts_with("export ") || line.starts_with("unset "));
    let shell = |line: &str| {
        let script = [&exports[..], &[line]].concat().join("\n");
        let output = Command::new("sh").args(["-ec", &script]).envs(variables).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        stdout(&output)
    };
    assert_eq!(commands.len(), 7, "{introduction}");
    until("a battery has a history", || !shell(commands[1]).is_empty());
    until("the site lists robot4", || shell("odgm fleet").matches("robot4 ").count() >= 2);
    let printed: Vec<_> = commands.iter().map(|line| shell(line)).collect();
    assert!(printed[6].contains("robot3") && printed[6].contains("battery"), "{printed:?}");
    let batteries = shell("odgm list battery --values");
    let level = batteries.lines().next().and_then(|line| line.rsplit('\t').next()?.parse::<u8>().ok());
    assert!(level.is_some_and(|level| level <= 100), "{batteries}");

    demo.printed("odgm-2 has exited");
    until("a robot has delivered the order", || !shell("odgm list orders").contains("mine"));
    demo.printed("odgm-2 runs again");
    assert_eq!(demo.processes(), 5);
    demo.signal(Signal::INT);
    demo.assert_exits_and_leaves_nothing();
}

#[test]
fn the_nodes_of_a_killed_demo_stop() {
    let mut demo = Running::start(&["demo"], &[]);
    until("the nodes run", || demo.processes() >= 4);
    demo.child.kill().unwrap();
    until("the nodes have stopped", || demo.processes() == 0);
}

#[test]
fn a_temporary_node_ignores_the_places_and_peers_of_its_file() {
    let real = Node::start();
    let (data, cluster, clients) = (real.data_dir().display(), real.cluster.endpoint(), real.endpoint());
    let file = real.dir().join("site.yaml");
    let config = format!(
        "node: {{name: site-1, data_dir: '{data}'}}
cluster: {{peers: [{cluster}], expected_nodes: 2, bootstrap: site-0, auto_join: true}}
zenoh: {{listen: [{clients}], connect: [{clients}]}}
collections: [{{name: default, replicas: 2}}]
sync: [{{collection: default, objects: test, connect: [{clients}]}}]"
    );
    std::fs::write(&file, config).unwrap();
    let mut node =
        Running::start(&["start", "--temporary", "-o", "json", "--config", file.to_str().unwrap()], &[]);
    let addresses: Value = serde_json::from_str(&node.printed("\n")).unwrap();
    let put = odgm(&["put", "default/test", "1", "--connect", addresses["endpoint"].as_str().unwrap()]);
    assert!(put.status.success(), "{put:?}");
    node.signal(Signal::HUP);
    node.assert_exits_and_leaves_nothing();
    assert!(!node.read("err").contains("sync"), "{}", node.read("err"));
    assert_eq!(real.done(&["list", "default"]), "");
}

#[test]
fn a_node_stops_when_its_input_ends() {
    let mut node = Running::start(&["start", "--temporary", "--until-eof"], &[]);
    assert!(node.printed("\n").starts_with("tcp/127.0.0.1:"));
    drop(node.child.stdin.take());
    node.assert_exits_and_leaves_nothing();
}

#[test]
fn a_default_start_logs_a_few_lines() {
    let node = Node::start();
    until("the log says so", || node.log().contains(": ready"));
    // Warnings concern the machine, such as its limit of open files. Little memory adds a line too.
    let log = node.log();
    assert!(log.matches(" INFO ").count() <= 11 && !log.contains("HTTP limits"), "{log}");
}

#[test]
fn a_missing_collection_names_the_commands_that_help() {
    let refusal = Node::start().refused(&["put", "robots/r7", "idle"]);
    assert!(refusal.contains("NO_COLLECTION") && refusal.contains("`odgm collection create`"), "{refusal}");
}

#[test]
fn a_temporary_node_refuses_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let setting = format!("--set=node.data_dir={}", dir.path().display());
    let output =
        odgm_with(&["start", "--temporary", &setting], "", &[("TMPDIR", dir.path().to_str().unwrap())]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(stderr(&output).contains("node.data_dir cannot be set"), "{output:?}");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn a_failed_start_names_the_setting_of_each_port_that_is_taken() {
    let settings = [("zenoh.listen", "tcp/"), ("cluster.listen", "tcp/"), ("http.listen", "")];
    for taken in [&settings[..1], &settings[1..2], &settings[2..], &settings] {
        let others = Vec::from_iter(taken.iter().map(|_| TcpListener::bind("127.0.0.1:0").unwrap()));
        let flags = Vec::from_iter(taken.iter().zip(&others).map(|((setting, protocol), other)| {
            format!("--set={setting}={protocol}{}", other.local_addr().unwrap())
        }));
        let output = odgm(&Vec::from_iter(
            ["start", "--temporary"].into_iter().chain(flags.iter().map(String::as_str)),
        ));
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        for entry @ (setting, protocol) in settings {
            let remedy = format!("choose another port with --set {setting}={protocol}127.0.0.1:PORT");
            assert_eq!(stderr(&output).contains(&remedy), taken.contains(&entry), "{output:?}");
        }
    }
}
