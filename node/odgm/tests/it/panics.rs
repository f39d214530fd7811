//! Planted panics. One in a request is contained, and one in the state machine stops the node. To test another
//! build of the program, name it in `ODGM`.

use futures_util::future::join_all;
use odgm::Code;
use odgm_harness::{Node, eventually};

use crate::http::curl::curl;
use crate::zenoh_client::{answered, ask};

fn planted_node() -> Node {
    let mut node = Node::start_with(None, &["http.data=true"]);
    node.kill();
    node.set_environment([("ODGM_TEST_PANIC".to_owned(), "1".to_owned())]);
    node.restart();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_request_is_refused_and_the_node_goes_on() {
    let mut node = planted_node();
    let (session, client) = (answered(node.endpoint()).await, node.client().await);
    let things = client.collection("default").unwrap();
    things.put("panic-in-reading", "x").await.unwrap();
    let object = odgm::object::ObjectId::parse("panic-in-decoding").unwrap();
    let partition = client.partition(things.name(), &object).await.unwrap();
    let selectors = [
        format!("odgm/default/{partition}/panic-in-decoding"),
        format!("odgm/@near/default/{partition}/panic-in-decoding"),
        format!("odgm/@cmd/default/{partition}/panic-in-decoding?op=increment"),
        format!("odgm/@ev/default/{partition}/panic-in-decoding"),
        "odgm/@admin/collections/panic-in-decoding?op=create".to_owned(),
        "odgm/default/*/panic-in-reading".to_owned(),
        "odgm/default/*/panic-in-r$*".to_owned(),
    ];
    for selector in &selectors {
        let answers = ask(&session, selector, None).await;
        let id = answers.refused("INTERNAL")["id"].as_str().unwrap();
        eventually("the id is logged", async || {
            node.log().lines().any(|line| line.contains(id) && line.contains("planted"))
        })
        .await;
    }
    session.put(format!("odgm/default/{partition}/panic-in-decoding"), "x").await.unwrap();
    assert_eq!(curl(&node, "odgm/default/*/panic-in-http", &[]).refusal(), "500 INTERNAL");
    let counted = format!("odgm_request_panics_total {}\n", selectors.len() + 2);
    eventually("the panics are counted", async || node.fetch("/metrics").contains(&counted)).await;

    // Concurrent calls share batches, whose other requests must not suffer.
    let keys: Vec<_> =
        (0..100).map(|n| format!("o/{}{n}", if n % 10 == 5 { "panic-in-decoding" } else { "" })).collect();
    let puts = join_all(keys.iter().map(|key| things.put(key, "x").into_future())).await;
    for (key, put) in keys.iter().zip(puts) {
        assert_eq!(put.is_err(), key.contains("panic"), "{key}: {put:?}");
    }
    let has_batches = |line: &str| line.starts_with("odgm_batches_total") && !line.ends_with(" 0");
    eventually("batches were used", async || node.fetch("/metrics").lines().any(has_batches)).await;
    assert_eq!(things.get("panic-in-reading").await.unwrap_err().code(), Some(Code::Internal));
    assert!(things.get("o/99").await.unwrap().is_some());
    node.await_ready();
    assert_eq!(node.terminate(), Some(0));
}

#[test]
fn a_panic_in_the_state_machine_stops_the_node() {
    let mut node = planted_node();
    assert_eq!(curl(&node, "odgm/default/*/panic-in-applying", &["-X", "PUT"]).status, 0);
    assert_eq!(node.await_end(), Some(70));
}

#[test]
fn no_build_profile_turns_unwinding_off() {
    let manifest = include_str!("../../../../Cargo.toml");
    assert!(manifest.lines().filter(|line| line.starts_with("panic")).eq([r#"panic = "unwind""#]));
}
