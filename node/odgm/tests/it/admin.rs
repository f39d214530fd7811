//! `@admin` as used by a stock zenoh client: retries, listings and rejected requests.

use odgm_harness::Node;
use serde_json::Value;

use crate::zenoh_client::{Answers, answered, ask, until_with};

fn json(answers: Answers) -> Value {
    serde_json::from_slice(&answers.one().payload().to_bytes()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_returns_the_original_reply_and_has_no_effect() {
    let mut node = Node::start();
    let session = answered(node.endpoint()).await;
    let create = "odgm/@admin/collections/users?op=create;rid=a";
    let one = Some(&b"partitions: 1"[..]);
    let first = json(ask(&session, create, one).await)["incarnation"].clone();
    assert_eq!(json(ask(&session, create, one).await)["incarnation"], first);
    ask(&session, create, Some(b"partitions: 2")).await.refused("INVALID_PARAMETER");
    ask(&session, "odgm/@admin/collections/users?op=create", one).await.refused("EXISTS");
    let delete = "odgm/@admin/collections/users?op=delete;rid=b";
    let deleted = json(ask(&session, delete, None).await);
    assert_eq!(deleted["deleted"], "users");
    assert_eq!(json(ask(&session, delete, None).await), deleted);
    // A late retry neither creates nor deletes, even after the node has restarted.
    node.kill();
    node.restart();
    let session = answered(node.endpoint()).await;
    assert_eq!(json(ask(&session, create, one).await)["incarnation"], first);
    ask(&session, "odgm/@meta/users", None).await.refused("NO_COLLECTION");
    let again = json(ask(&session, "odgm/@admin/collections/users?op=create;rid=c", one).await);
    assert_ne!(again["incarnation"], first);
    assert_eq!(json(ask(&session, delete, None).await), deleted);
    assert_eq!(json(ask(&session, "odgm/@meta/users", None).await)["incarnation"], again["incarnation"]);
    let gone = "odgm/@admin/collections/nobody?op=delete;rid=d";
    let refused = ask(&session, gone, None).await.refused("NO_COLLECTION").clone();
    ask(&session, "odgm/@admin/collections/nobody?op=create", one).await.one();
    assert_eq!(*ask(&session, gone, None).await.refused("NO_COLLECTION"), refused);
    let long = format!("odgm/@admin/collections/users?op=delete;rid={}", "x".repeat(65));
    ask(&session, &long, None).await.refused("INVALID_PARAMETER");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_unknown_paths_are_rejected_rather_than_ignored() {
    let node = Node::start();
    let session = answered(node.endpoint()).await;
    for (path, code) in [
        ("nope", "INVALID_KEY"),
        ("shards", "INVALID_KEY"),
        ("shards/default", "INVALID_KEY"),
        ("collections/default/0", "INVALID_KEY"),
        ("shards/default/4", "NO_COLLECTION"),
        ("shards/nobody/0?op=status", "NO_COLLECTION"),
    ] {
        ask(&session, &format!("odgm/@admin/{path}"), None).await.refused(code);
    }
    assert_eq!(json(ask(&session, "odgm/@admin/shards/default/3", None).await)["partition"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_or_acknowledged_after_a_collection_is_deleted() {
    let node = Node::start();
    let session = answered(node.endpoint()).await;
    for kind in ["raft", "mst", "eventual", "none"] {
        let create = format!("{{replication: {kind}, partitions: 1}}");
        ask(&session, "odgm/@admin/collections/users?op=create", Some(create.as_bytes())).await.one();
        let put = "odgm/@cmd/users/*/alice?op=put";
        until_with(&session, put, Some(b"kept"), |answers| !answers.samples.is_empty()).await;
        ask(&session, "odgm/@admin/collections/users?op=delete", None).await.one();
        let late = ask(&session, put, Some(b"lost")).await;
        assert!(late.samples.is_empty(), "{kind}: {late:?}");
        assert!(ask(&session, "odgm/users/*/alice", None).await.samples.is_empty(), "{kind}");
        // Writes acknowledged from now on are stored in the new collection.
        ask(&session, "odgm/@admin/collections/users?op=create", Some(create.as_bytes())).await.one();
        until_with(&session, put, Some(b"new"), |answers| !answers.samples.is_empty()).await;
        assert_eq!(ask(&session, "odgm/@ev/users/*/**", None).await.samples.len(), 1, "{kind}");
        ask(&session, "odgm/@admin/collections/users?op=delete", None).await.one();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_limits_can_be_changed_at_runtime() {
    let node = Node::start();
    let session = answered(node.endpoint()).await;
    let create = br#"{"partitions": 1, "limits": {"value_bytes": "1KiB"}}"#;
    let users = json(ask(&session, "odgm/@admin/collections/users?op=create", Some(create)).await);
    assert_eq!(users["limits"]["value_bytes"], "1KiB");
    let put = "odgm/@cmd/users/0/alice?op=put";
    until_with(&session, put, Some(&[7; 1024]), |answers| !answers.samples.is_empty()).await;
    assert_eq!(ask(&session, put, Some(&[7; 1025])).await.refused("TOO_LARGE")["limit"], 1024);
    let txn =
        serde_json::json!({"then": [{"put": {"object": "bob", "value": "x".repeat(1025)}}]}).to_string();
    ask(&session, "odgm/@cmd/users/0?op=txn", Some(txn.as_bytes())).await.refused("TOO_LARGE");
    // The limits of a collection are capped by the limits of its nodes.
    let update = "odgm/@admin/collections/users?op=update";
    ask(&session, update, Some(br#"{"limits": {"value_bytes": "1GiB"}}"#)).await.one();
    until_with(&session, put, Some(&[7; 1025]), |answers| !answers.samples.is_empty()).await;
    assert_eq!(
        ask(&session, put, Some(&vec![7; (8 << 20) + 1])).await.refused("TOO_LARGE")["limit"],
        8 << 20
    );
    for wrong in [r#"{"limits": {"value_bytes": 0}}"#, r#"{"limits": {"keys": 7}}"#] {
        ask(&session, update, Some(wrong.as_bytes())).await.refused("INVALID_PARAMETER");
    }
    ask(&session, update, Some(b"limits: {}")).await.one();
    assert_eq!(
        json(ask(&session, "odgm/@admin/collections/users", None).await)["limits"],
        serde_json::json!({})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_items_can_be_queried_and_invalid_requests_are_rejected() {
    let node = Node::start();
    let session = answered(node.endpoint()).await;
    for part in ["collections", "nodes"] {
        let plain = json(ask(&session, &format!("odgm/@admin/{part}"), None).await);
        assert_eq!(json(ask(&session, &format!("odgm/@admin/{part}?op=list"), None).await), plain);
        let name = plain[0]["name"].as_str().unwrap();
        assert_eq!(json(ask(&session, &format!("odgm/@admin/{part}/{name}"), None).await), plain[0]);
    }
    ask(&session, "odgm/@admin/nodes/nobody", None).await.refused("NOT_FOUND");
    ask(&session, "odgm/@admin/nodes/nobody?op=replace", None).await.refused("NOT_FOUND");
    let transfer = "odgm/@admin/shards/default/3?op=transfer;to=odgm-0";
    assert_eq!(json(ask(&session, transfer, None).await)["serving"], "odgm-0");
    for wrong in [
        "partitions: 1\npartitions: 2",
        r#"{"partitions":1,"partitions":2}"#,
        "indexes: [{name: a, path: /a~2}]",
        "partitions: 1.5",
        "[]",
        "a: *b",
    ] {
        let refused = ask(&session, "odgm/@admin/collections/users?op=create", Some(wrong.as_bytes())).await;
        refused.refused("INVALID_PARAMETER");
    }
    ask(&session, "odgm/@meta/users", None).await.refused("NO_COLLECTION");
}
