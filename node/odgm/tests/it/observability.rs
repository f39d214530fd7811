//! The commands that show sizes, health and slow requests, and the conveniences of the command line.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use odgm_harness::{Cluster, Node, Setup, collection, key, odgm, program, stdout, until};
use odgm_shard_client::Put;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn slow_request_shows_that_it_waited_for_the_other_nodes() {
    let settings = vec!["raft.election=3s..4s".into()];
    let cluster = Cluster::start(&Setup { partitions: 1, settings, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let (client, default) = (cluster.client(leader).await, collection("default"));
    client.put(&default, &key("first"), Put::value("1"), None).await.unwrap();
    let followers =
        || cluster.iter().enumerate().filter(|(number, _)| *number != leader).map(|(_, node)| node);
    followers().for_each(Node::freeze);
    let thaw = async {
        // The put has arrived once its entry is in the log.
        let is_appended = |shard: Value| shard["log"]["last"].as_u64() > shard["applied"].as_u64();
        odgm_harness::eventually("the put arrives", async || {
            is_appended(cluster[leader].shard("default").unwrap())
        })
        .await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        followers().for_each(Node::thaw);
    };
    let slow = key("slow");
    tokio::join!(client.put(&default, &slow, Put::value("1"), None), thaw).0.unwrap();

    let requests = cluster[(leader + 1) % 3].json(&["node", "slow", "--limit", "200"]);
    let mut slow = requests.as_array().unwrap().iter().filter(|it| it["key"] == "odgm/@cmd/default/0/slow");
    let slow = slow.next_back().unwrap();
    let [total, queued, syncing, replicating, applying] =
        ["total", "queued", "syncing", "replicating", "applying"]
            .map(|it| slow[format!("{it}_ms")].as_f64().unwrap());
    assert!(replicating > 0.0 && syncing > 0.0 && syncing + replicating + queued >= 900.0, "{slow}");
    assert!((queued + syncing + replicating + applying - total).abs() < 0.01, "{slow}");
    assert_eq!(slow["node"], format!("odgm-{leader}"));
    assert!(cluster[0].done(&["node", "slow"]).contains("REPLICATING"));
    assert!(cluster[0].refused(&["node", "slow", "nobody"]).contains("no node named nobody"));
}

#[test]
fn sizes_and_health_cover_the_whole_cluster() {
    let cluster = Cluster::start(&Setup::default());
    cluster[0].done(&["collection", "create", "single", "--replication", "none", "--partitions", "6"]);
    let rows: String = (0..300).map(|number| format!("{{\"id\":\"o{number:03}\"}}\n")).collect();
    for name in ["default", "single"] {
        assert!(cluster[0].run_with(&["import", name, "-", "--id", "id"], &rows).status.success());
    }
    for listed in cluster[1].json(&["collection", "list"]).as_array().unwrap() {
        // The id, the value, its encoding, and the overhead of a key.
        assert_eq!([&listed["objects"], &listed["bytes"]], [300, 300 * (4 + 13 + 16 + 16)], "{listed}");
    }
    assert!(cluster[2].done(&["collection", "list"]).contains("14.36 KiB"));
    let healthy = "healthy: 3 nodes, 2 collections, 10 partitions; tolerates 1 failure\n";
    until("the cluster is healthy", || cluster[1].done(&["status"]).starts_with(healthy));

    let arguments = ["--connect", cluster[2].endpoint(), "cluster", "status", "--watch", "-o", "json"];
    let mut watch = Command::new(program()).args(arguments).stdout(Stdio::piped()).spawn().unwrap();
    let mut screens = BufReader::new(watch.stdout.take().unwrap()).lines();
    until("the watch shows the writes", || {
        cluster[0].done(&["put", "default/a", "1"]);
        let screen: Value = serde_json::from_str(&screens.next().unwrap().unwrap()).unwrap();
        screen["traffic"][0]["writes"]["p50_ms"].as_f64().is_some_and(|latency| latency > 0.0)
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
}

#[test]
fn aliases_completions_and_manual_pages() {
    let node = Node::start();
    node.done(&["set", "default/a", "-1"]);
    assert_eq!(node.done(&["ls", "default", "--values"]), "default/a\t-1");
    node.done(&["del", "default/a"]);
    assert!(node.refused(&["get", "default/a"]).contains("NOT_FOUND"));
    for shell in ["bash", "zsh", "fish"] {
        assert!(stdout(&odgm(&["completions", shell])).contains("repartition"), "{shell}");
    }
    let script = stdout(&odgm(&["completions", "bash"]));
    let ask = "COMP_WORDS=(odgm node sl); COMP_CWORD=2; _odgm odgm sl node; echo $COMPREPLY";
    let file = node.dir().join("completions");
    std::fs::write(&file, format!("{script}\n{ask}")).unwrap();
    assert_eq!(stdout(&Command::new("bash").arg(&file).output().unwrap()), "slow\n");
    assert!(stdout(&odgm(&["man"])).contains(".TH odgm 1"));
    assert!(odgm(&["man", "--dir", node.dir().join("man").to_str().unwrap()]).status.success());
    assert!(std::fs::read_to_string(node.dir().join("man/odgm-node-slow.1")).unwrap().contains("limit"));
}
