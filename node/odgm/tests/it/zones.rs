//! Zones that are set on a running cluster.

use odgm_harness::{Cluster, Setup, stdout, until};

#[test]
fn the_status_names_a_critical_zone_until_replicas_and_votes_have_left_it() {
    let mut cluster = Cluster::prepare(&Setup { nodes: 6, ..Setup::default() });
    for (node, zone) in cluster.iter_mut().zip("aaabbb".chars()) {
        node.set(&format!("node.zone={zone}"));
    }
    cluster.restart();
    cluster[0].done(&["put", "default/a", "1"]);
    let status = |cluster: &Cluster| stdout(&cluster[0].run(&["cluster", "status"]));
    until("the status warns", || status(&cluster).contains("the loss of zone a would stop"));
    for node in [2, 5] {
        cluster[node].terminate();
        cluster[node].set("node.zone=c");
        cluster[node].restart();
    }
    until("no zone is critical", || status(&cluster).starts_with("healthy"));
    until("the replicas have moved", || {
        cluster[0].json(&["node", "list"]).as_array().unwrap().iter().all(|node| node["moving"] == 0)
    });
    assert_eq!(cluster[0].shard("@system").unwrap()["voters"].as_array().unwrap().len(), 5);
    cluster[..2].iter_mut().for_each(|node| node.kill());
    for key in 0..8 {
        cluster[2].done(&["put", &format!("default/{key}"), "1"]);
    }
    assert_eq!(cluster[2].done(&["get", "default/a"]), "1");
    cluster[2].done(&["collection", "delete", "default", "--yes"]);
}
