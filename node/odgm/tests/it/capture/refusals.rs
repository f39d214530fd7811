//! Captures that are refused.

use futures_util::future::join_all;
use odgm_harness::{Node, odgm, stderr};

use crate::zenoh_client::{answered, ask};

#[tokio::test(flavor = "multi_thread")]
async fn invalid_and_overlapping_captures_are_refused_even_when_requests_race() {
    let node = Node::start();
    let client = answered(node.endpoint()).await;
    let request = async |name: &str, op: &str, capture: &str| {
        let body = format!("{{partitions: 1, capture: [{capture}]}}");
        ask(&client, &format!("odgm/@admin/collections/{name}?op={op}"), Some(body.as_bytes())).await
    };
    request("fleet", "create", "{keys: fleet/**}").await.one();
    for (capture, expected) in [
        ("{keys: '**'}", "overlaps the keys of odgm"),
        ("{keys: '*/@ev/**'}", "overlaps the keys of odgm"),
        ("{keys: odgm/users/**}", "overlaps the keys of odgm"),
        ("{keys: 'fle$*/a'}", "of collection fleet"),
        ("{keys: a/**}, {keys: a/b}", "of this collection"),
        ("{keys: a//b}", "key expression"),
        ("{keys: a/**, object_chunks: 0}", "1 to 32"),
        ("{keys: a/**, every: 2h}", "1ms to 1h"),
        ("{keys: a/**, evry: 1s}", "capture[0].evry"),
    ] {
        let answers = request("other", "create", capture).await;
        let message = answers.refused("INVALID_PARAMETER")["message"].to_string();
        assert!(message.contains(expected), "{capture}: {message}");
    }
    request("fleet", "update", "{keys: fleet/**, object_chunks: 1}").await.refused("INVALID_PARAMETER");

    for name in ["a", "b"] {
        request(name, "create", "").await.one();
    }
    let racing = [("a", "update"), ("b", "update"), ("c", "create"), ("d", "create")];
    let answers = join_all(racing.map(|(name, op)| request(name, op, "{keys: depot/**}"))).await;
    assert_eq!(answers.iter().filter(|answers| !answers.samples.is_empty()).count(), 1, "{answers:?}");

    let configured = "collections=[{name: a, capture: [{keys: x/**}]}, {name: b, capture: [{keys: x/y}]}]";
    let refused = stderr(&odgm(&["config", "check", "--set", configured]));
    assert!(refused.contains("collections[1].capture") && refused.contains("of collection a"), "{refused}");
}
