//! Captured keys by their own names, on the command line and over HTTP.

use odgm_harness::{Node, stderr};

use super::{await_capture, put, values};
use crate::http::curl::curl;
use crate::zenoh_client::session;

#[tokio::test(flavor = "multi_thread")]
async fn own_names_address_the_captured_keys() {
    let fleet = "collections=[{name: users, partitions: 1}, {name: fleet, partitions: 2, capture: [{keys: fleet/**}, {keys: depot/**, object_chunks: 1}]}]";
    let node = Node::start_with(None, &[fleet, "http.data=true"]);
    let client = session(node.endpoint()).await;
    await_capture(&client, "fleet").await;
    for key in
        ["fleet/r7/battery", "fleet/r7/arm/battery", "fleet/r70/pose", "depot/d1", "depot/d1/door/state"]
    {
        put(&client, key, key).await;
        assert_eq!(values(&client, key).await.len(), 1);
        assert_eq!(node.done(&["get", &format!("fleet/{}", key.trim_start_matches("fleet/"))]), key);
        assert_eq!(curl(&node, key, &[]).body, key);
    }
    let listed = node.json(&["list", "fleet/*/battery"]);
    assert!(listed[0]["captured_key"] == "fleet/r7/battery" && listed[1].is_null(), "{listed}");
    assert!(node.done(&["list", "fleet/r7/*/*"]).starts_with("fleet/r7/arm/battery"));
    assert_eq!(curl(&node, "fleet/r7/**", &[]).body.matches("captured_key").count(), 2);
    assert_eq!(node.done(&["delete", "fleet/r7/**", "--yes"]), "deleted 2");
    node.done(&["put", "fleet/r7/battery", "15"]);
    assert_eq!(Vec::from_iter(values(&client, "fleet/**").await.into_values()), ["15", "fleet/r70/pose"]);

    node.client().await.collection("fleet").unwrap().put("r7/battery", "an entry").await.unwrap();
    assert_eq!(node.done(&["get", "fleet/r7/battery"]), "an entry");
    node.done(&["collection", "create", "arms", "--partitions", "1"]);
    crate::quota::describe(&node, "update", "arms", "capture: [{keys: arms/**, object_chunks: 1}]");
    node.done(&["put", "arms/a%", "own"]);
    node.done(&["put", "arms/a/load%25", "7"]);
    assert_eq!(node.run(&["delete", "arms/a"]).status.code(), Some(2));
    assert_eq!(node.done(&["get", "arms/a", "arms/a/load%"]), "own\n7");
    for wrong in [
        ["get", "users/a/b/c"],
        ["list", "users/a/b/c"],
        ["watch", "users/**/a/b/c"],
        ["delete", "users/a/b/c"],
    ] {
        let output = node.run(&wrong);
        assert!(
            output.status.code() == Some(2) && stderr(&output).contains("at most three parts"),
            "{output:?}"
        );
    }
}
