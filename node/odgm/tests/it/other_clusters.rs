//! Two clusters with the same root whose client sessions become connected: the older cluster continues
//! unaffected, while the newer one serves no clients and reports why.

use odgm_harness::{Cluster, Setup, odgm, stdout, until};

fn alone() -> Cluster {
    Cluster::prepare(&Setup { nodes: 1, ..Setup::default() })
}

fn await_page(cluster: &Cluster, path: &str, words: &str) {
    until(words, || cluster[0].fetch(path).contains(words));
}

/// Starts a cluster and waits until it has served clearly longer than any cluster started afterwards.
fn settle(first: &mut Cluster) {
    first[0].restart();
    first[0].done(&["put", "default/a", "1"]);
    until("it runs for a while", || first[0].status().unwrap()["node"]["uptime_ms"].as_u64() >= Some(3_000));
}

fn id(cluster: &Cluster) -> String {
    cluster[0].status().unwrap()["cluster"]["id"].as_str().unwrap().to_owned()
}

/// Asserts that `first` serves its own data, that `second` serves no clients, and that each reports the
/// other.
fn assert_apart(first: &Cluster, second: &Cluster) {
    await_page(second, "/readyz?verbose", "[-] clients: this node is not serving clients");
    let (of_first, of_second) = (id(first), id(second));
    assert!(second[0].fetch("/readyz").starts_with("HTTP/1.1 503"));
    assert!(second[0].fetch("/readyz?verbose").contains(&of_first));
    for arguments in [
        &["put", "default/a", "2"][..],
        &["get", "default/a"],
        &["collection", "delete", "default"],
        &["cluster", "status"],
    ] {
        let refused = odgm(&[&["--connect", second[0].endpoint()], arguments].concat());
        assert_eq!(refused.status.code(), Some(1), "{arguments:?}: {refused:?}");
        assert!(String::from_utf8_lossy(&refused.stderr).contains(&of_first), "{arguments:?}: {refused:?}");
    }

    assert!(first[0].is_ready(), "{}", first[0].fetch("/readyz?verbose"));
    await_page(first, "/readyz?verbose", "another cluster with this root was detected");
    assert_eq!(first[0].done(&["get", "default/a"]), "1");
    assert_eq!(first[0].done(&["put", "default/b", "1"]), "revision 1");
    let absent = odgm(&["--connect", first[0].endpoint(), "get", "default/nothing"]);
    assert!(String::from_utf8_lossy(&absent.stderr).contains("NOT_FOUND"), "{absent:?}");
    assert!(first[0].done(&["cluster", "status"]).contains(&of_second));
    let status = first[0].json(&["cluster", "status"]);
    assert_eq!(status["cluster"]["others_met"][0]["cluster"], of_second.as_str(), "{status}");
    assert!(first[0].log().contains("another cluster uses the same root"), "{}", first[0].log());
}

#[test]
fn a_new_cluster_that_dials_a_running_cluster_with_the_same_root_serves_no_clients() {
    let (mut first, mut second) = (alone(), alone());
    settle(&mut first);
    second[0].set(&format!("zenoh.connect=[{}]", first[0].endpoint()));
    second[0].launch();
    assert_apart(&first, &second);

    // With its own root, the second cluster works alongside the first.
    assert_eq!(second[0].terminate(), Some(0), "{}", second[0].log());
    second[0].set("cluster.root=mine");
    second[0].restart();
    let put = odgm(&["--connect", second[0].endpoint(), "--root", "mine", "put", "default/a", "2"]);
    assert_eq!(stdout(&put).trim(), "revision 1", "{put:?}");
    assert_eq!(first[0].done(&["get", "default/a"]), "1");
}

#[test]
fn a_new_cluster_dialed_by_a_running_cluster_with_the_same_root_serves_no_clients() {
    let (mut first, mut second) = (alone(), alone());
    first[0].set(&format!("zenoh.connect=[{}]", second[0].endpoint()));
    settle(&mut first);
    second[0].launch();
    assert_apart(&first, &second);
}
