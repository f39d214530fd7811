//! What nodes and the command line report while shards have no majority, and afterwards.

use std::process::Output;

use odgm_harness::{Cluster, Node, Plane, Setup, Wires, odgm, stderr, stdout, until};
use serde_json::{Value, json};

const WARNING: &str = "the cluster is degraded";
const RECOVERY: &str = "the cluster has recovered";

/// Returns a setup of three nodes whose leaders remain stable on a busy machine.
fn setup(more: impl IntoIterator<Item = String>) -> Setup {
    let timing = ["raft.heartbeat=400ms", "raft.election=1200ms..1800ms"].map(str::to_owned);
    Setup { settings: timing.into_iter().chain(more).collect(), ..Setup::default() }
}

fn health(node: &Node) -> Value {
    node.status().unwrap_or_default()["health"].clone()
}

/// Returns whether the last log line about availability contains this text.
fn logged_last(node: &Node, text: &str) -> bool {
    let log = node.log();
    log.lines()
        .rfind(|line| line.contains(WARNING) || line.contains(RECOVERY))
        .is_some_and(|line| line.contains(text))
}

fn first_line(output: &Output) -> String {
    stdout(output).lines().next().unwrap_or_default().to_owned()
}

/// Checks everything that `odgm-0` reports when it is alone. `run` runs a command against it.
fn assert_alone(node: &Node, run: impl Fn(&[&str]) -> Output) {
    let problem = "the cluster has no majority: odgm-0 reaches 1 of 3 nodes; absent nodes: odgm-1, odgm-2";
    until("the status shows the problem", || health(node)["cluster"]["problems"][0] == problem);
    assert_eq!(health(node)["state"], "degraded");
    assert!(node.fetch("/readyz?verbose").contains(&format!("[!] cluster: {problem}")));
    assert_eq!(health(node)["problems"][0]["message"], problem);
    assert!(node.fetch("/readyz?majority&verbose").contains("[-] majority: the node reaches no majority"));
    assert!(node.fetch("/metrics").contains("odgm_problems{state=\"unavailable\"} 2\n"));
    until("the log warns", || logged_last(node, problem));

    let text = run(&["cluster", "status"]);
    assert_eq!(text.status.code(), Some(3), "{text:?}");
    assert!(first_line(&text).starts_with(&format!("unavailable: {problem}. Start the absent")), "{text:?}");
    assert!(stderr(&text).contains("local view of odgm-0"), "{text:?}");

    let status: Value = serde_json::from_str(&stdout(&run(&["-o", "json", "cluster", "status"]))).unwrap();
    assert_eq!(status["health"]["absent"], json!(["odgm-1", "odgm-2"]));
    assert_eq!(status["cluster"]["id"], node.status().unwrap()["cluster"]["id"]);
    for listed in status["nodes"].as_array().unwrap() {
        assert_eq!(listed["state"], if listed["name"] == "odgm-0" { "present" } else { "absent" });
    }
    let shards = status["collections"][0]["shards"].as_array().unwrap();
    assert!(shards.len() == 4 && shards.iter().all(|shard| shard["serving"].is_null()), "{status}");
}

fn assert_recovers(node: &Node) {
    until("the status is healthy", || health(node)["state"] == "healthy");
    until("the log reports the recovery", || logged_last(node, RECOVERY));
}

#[test]
fn the_last_node_of_a_hibernating_cluster_reports_the_absent_nodes_even_after_a_restart() {
    let mut cluster = Cluster::start(&setup([]));
    until("the system shard hibernates", || {
        cluster[0].shard("@system").is_some_and(|shard| shard["hibernates"] == true)
    });
    cluster[1].kill();
    cluster[2].kill();
    assert_alone(&cluster[0], |arguments| cluster[0].run(arguments));
    assert!(cluster[0].is_ready());

    for command in [&["node", "list"][..], &["node", "drain", "odgm-1"], &["shard", "status", "default/0"]] {
        until("the failure names the cause", || {
            let failed = odgm(&[&["--connect", cluster[0].endpoint(), "--timeout", "1s"], command].concat());
            let said = stderr(&failed);
            let last = said.lines().last().unwrap_or_default();
            failed.status.code() == Some(3) && last.contains("absent nodes: odgm-1, odgm-2")
        });
    }

    cluster[0].kill();
    cluster[0].launch();
    assert_alone(&cluster[0], |arguments| cluster[0].run(arguments));

    cluster[1].launch();
    assert_recovers(&cluster[0]);
    until("only the absent node is reported", || {
        first_line(&cluster[0].run(&["cluster", "status"])).starts_with("degraded: absent nodes: odgm-2. ")
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_side_of_a_network_partition_reports_the_shards_that_it_has_lost() {
    let collections = "collections=[{name: default, partitions: 4, replicas: 3}, {name: single, partitions: 3, replicas: 1}]";
    let mut cluster = Cluster::prepare(&setup([collections.to_owned()]));
    let wires = Wires::between(&mut cluster, &[Plane::Clients, Plane::Cluster]);
    cluster.restart();
    until("all nodes are healthy", || cluster.iter().all(|node| health(node)["state"] == "healthy"));
    let lost = format!("single/{}", cluster[0].shard("single").unwrap()["partition"]);

    wires.cut_off(&[0]);
    assert_alone(&cluster[0], |arguments| cluster[0].run(arguments));
    let problem = format!("shards without a majority of their replicas: {lost}; absent nodes: odgm-0");
    until("the majority names the shard", || health(&cluster[1])["cluster"]["problems"] == json!([problem]));
    until("the majority warns", || logged_last(&cluster[1], &problem));
    assert!(cluster[1].done(&["cluster", "status"]).starts_with(&format!("unavailable: {problem}")));

    wires.restore();
    cluster.iter().for_each(assert_recovers);
}

#[test]
fn with_access_control_only_an_administrator_gets_the_view_of_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let (secret, password) = (file("secret", &"secret".repeat(32)), file("password", "the same password"));
    let access = "access={users: {\
        alice: {password: the same password, roles: [admin]}, bob: {password: the same password, roles: [reader]}}}";
    let settings = [access.to_owned(), format!("cluster.secret_file={secret}")];
    let mut cluster = Cluster::start(&setup(settings));
    cluster[1].kill();
    cluster[2].kill();
    let login = |user| ["--user", user, "--password-file", &password];
    assert_alone(&cluster[0], |arguments| cluster[0].run(&[&login("alice"), arguments].concat()));

    let command = ["--connect", cluster[0].endpoint(), "--timeout", "2s", "cluster", "status"];
    let denied = odgm(&[&login("bob")[..], &command].concat());
    assert_eq!((denied.status.code(), stdout(&denied).as_str()), (Some(1), ""));
    assert!(!stderr(&denied).contains("odgm-1"), "{denied:?}");
}
