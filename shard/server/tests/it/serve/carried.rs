//! Every accepted value can be serialized by zenoh and is returned unchanged.

use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_shard_server::state::{Command, Condition, Operation};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::json;
use zenoh::sample::Sample;

use super::grid::{Grid, SOON, numbers};

async fn next(events: &zenoh::pubsub::Subscriber<zenoh::handlers::FifoChannelHandler<Sample>>) -> Sample {
    tokio::time::timeout(SOON, events.recv_async()).await.expect("an event").unwrap()
}

fn encoding() -> impl Strategy<Value = String> {
    let name = prop_oneof!["application/json", "zenoh/string", "my/own", "unknown[(]99[)]"];
    let schema = prop_oneof!["[a-z;]{1,20}", "[sü]{120,140}", "s{240,270}"];
    (name, prop::option::of(schema)).prop_map(|(name, schema)| match schema {
        Some(schema) => format!("{name};{schema}"),
        None => name,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_and_subscribers_receive_exactly_what_a_transaction_stored() {
    let grid = Grid::serving(1).await;
    let events = grid.client.declare_subscriber("odgm/@ev/users/**").await.unwrap();
    // A round trip after subscribing ensures that the node knows the subscription.
    grid.get("odgm/users/0/*").await;
    let mut runner = TestRunner::deterministic();
    let case = (encoding(), "[a-zü!]{1,8}", prop::option::of("[a-z]{1,8}"), "[a-zü]{0,20}");
    let (mut stored, mut refused) = (0, 0);
    for _ in 0..200 {
        let (encoding, object, entry, value) = case.new_tree(&mut runner).unwrap().current();
        let put = json!({"put": {"object": object, "entry": entry, "value": value, "encoding": encoding}});
        let answer = grid.command("odgm/@cmd/users/0?op=txn", json!({"then": [put]}).to_string()).await;
        if !answer.is_ok() {
            assert_eq!((answer.code().as_str(), &answer.refusal()["limit"]), ("TOO_LARGE", &255.into()));
            refused += 1;
            continue;
        }
        stored += 1;
        let key = entry.map_or_else(|| object.clone(), |entry| format!("{object}/{entry}"));
        let read = grid.one(&format!("odgm/users/0/{key}")).await;
        let event = next(&events).await;
        assert_eq!(numbers(&event).1, stored);
        for sample in [read.sample(), &event] {
            let payload = sample.payload().try_to_string().unwrap().into_owned();
            assert_eq!((sample.encoding().to_string(), payload), (encoding.clone(), value.clone()));
        }
    }
    assert!(stored > 100 && refused > 10, "{stored} stored, {refused} refused");
    grid.close().await;
}

/// Earlier versions could store such an encoding.
#[tokio::test(flavor = "multi_thread")]
async fn overlong_stored_encoding_is_delivered_truncated_without_errors() {
    let grid = Grid::serving(1).await;
    let events = grid.client.declare_subscriber("odgm/@ev/users/**").await.unwrap();
    grid.get("odgm/users/0/*").await;
    let key = ObjectKey { object: ObjectId::parse("old").unwrap(), entry: None };
    let encoding = format!("application/json;{}", "s".repeat(300));
    let value = Value { payload: "{}".into(), encoding, attachment: None };
    let operation = Operation::Put { key, value, ttl_ms: None, condition: Condition::None };
    grid.replicas[0].state.apply(Command { rid: None, operation });
    let sent = format!("application/json;{}", "s".repeat(255));
    let event = next(&events).await;
    assert_eq!(event.encoding().to_string(), sent);
    for selector in
        ["odgm/users/0/old", "odgm/users/*/*", "odgm/@near/users/0/old", "odgm/@ev/users/0/**?from=1"]
    {
        let answer = grid.one(selector).await;
        assert_eq!((answer.sample().encoding().to_string(), answer.text()), (sent.clone(), "{}".into()));
    }
    grid.close().await;
}
