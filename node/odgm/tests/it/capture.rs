//! Captured keys, as stock zenoh sessions see them.

mod access;
mod delayed;
mod failover;
mod names;
mod newest;
mod order;
mod refusals;

use std::collections::BTreeMap;

use odgm_harness::{Node, eventually};
use zenoh::Session;
use zenoh::qos::CongestionControl;
use zenoh::sample::{Sample, SampleKind};

use crate::quota::describe;
use crate::zenoh_client::{ask, session, until};

async fn put(session: &Session, key: &str, value: &str) {
    session.put(key, value).congestion_control(CongestionControl::Block).await.unwrap();
}

async fn delete(session: &Session, key: &str) {
    session.delete(key).congestion_control(CongestionControl::Block).await.unwrap();
}

fn text(sample: &Sample) -> String {
    match sample.kind() {
        SampleKind::Put => sample.payload().try_to_string().unwrap().into_owned(),
        SampleKind::Delete => "deleted".to_owned(),
    }
}

/// Returns the values by key. Fails on an error reply or a repeated key.
async fn values(session: &Session, selector: &str) -> BTreeMap<String, String> {
    let answers = ask(session, selector, None).await;
    let values: BTreeMap<_, _> =
        answers.samples.iter().map(|it| (it.key_expr().to_string(), text(it))).collect();
    assert!(answers.errors.is_empty() && values.len() == answers.samples.len(), "{selector}: {answers:?}");
    values
}

async fn history(session: &Session, key: &str) -> Vec<String> {
    ask(session, &format!("{key}?_time=[now(-1h)..]"), None).await.samples.iter().map(text).collect()
}

/// Waits until the samples of a session are stored and answered in all partitions, and leaves none.
async fn await_capture(session: &Session, prefix: &str) {
    let probes = format!("{prefix}/probe/**");
    eventually("the keys are captured", async || {
        for number in 0..16 {
            put(session, &format!("{prefix}/probe/{number}"), "").await;
        }
        ask(session, &probes, None).await.samples.len() == 16
    })
    .await;
    delete(session, &probes).await;
    until(session, &probes, |answers| answers.samples.is_empty()).await;
}

fn dropped(node: &Node, collection: &str, reason: &str) -> u64 {
    let name = format!("odgm_capture_dropped_total{{collection=\"{collection}\",reason=\"{reason}\"}} ");
    node.fetch("/metrics").lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_answers_on_the_original_keys_and_keeps_them_across_a_crash() {
    let kinds = ["raft", "mst", "eventual", "none"];
    let collections = kinds.map(|kind| {
        format!("{{name: {kind}, partitions: 2, replication: {kind}, capture: [{{keys: {kind}/**, object_chunks: 2}}]}}")
    });
    let mut node = Node::start_with(None, &[&format!("collections=[{}]", collections.join(", "))]);
    let client = session(node.endpoint()).await;
    let paths = ["", "/a", "/a/b", "/a/b/c", "/a/b/c/d/e", "/a%2Fb/c", "/a/b%", "/ü/x::y/z@1", "/a/b/\t"];
    let mut expected = BTreeMap::new();
    for kind in kinds {
        await_capture(&client, kind).await;
        let mut stored: BTreeMap<_, _> =
            paths.map(|path| (format!("{kind}{path}"), format!("at {path}"))).into();
        for (key, value) in &stored {
            put(&client, key, value).await;
        }
        assert_eq!(values(&client, &format!("{kind}/**")).await, stored);
        assert_eq!(values(&client, &format!("{kind}/*/b/**?mine=1")).await.len(), 4);
        assert_eq!(node.done(&["get", &format!("{kind}/a%2Fb/c%2Fd%2Fe")]), "at /a/b/c/d/e");

        // Keys are independent: the longer ones stay.
        let key = format!("{kind}/a/b");
        delete(&client, &key).await;
        stored.remove(&key);
        assert!(values(&client, &key).await.is_empty());
        assert_eq!(values(&client, &format!("{kind}/**")).await, stored);
        client.put(&key, "{}").encoding("application/json").attachment("by alice").await.unwrap();
        let found = ask(&client, &key, None).await.one();
        assert_eq!(found.encoding().to_string(), "application/json");
        assert_eq!(found.attachment().unwrap().try_to_string().unwrap(), "by alice");
        stored.insert(key.clone(), "{}".to_owned());

        assert_eq!(history(&client, &key).await, ["at /a/b", "deleted", "{}"]);
        assert!(values(&client, &format!("{kind}/**?_time=[..now(-1h)]")).await.is_empty());
        ask(&client, &format!("{key}?_time=yesterday"), None).await.refused("INVALID_PARAMETER");
        assert!(ask(&client, &key, Some(b"a call")).await.samples.is_empty());
        expected.insert(format!("{kind}/**"), stored);
    }
    node.kill();
    node.restart();
    let client = session(node.endpoint()).await;
    for (selector, stored) in expected {
        eventually("the keys are served again", async || values(&client, &selector).await == stored).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn captures_are_created_and_changed_at_run_time() {
    let node = Node::start();
    node.done(&["collection", "create", "fleet", "--capture", "fleet/**", "--index", "battery=/battery"]);
    let client = session(node.endpoint()).await;
    await_capture(&client, "fleet").await;
    put(&client, "fleet/site1/robot7", r#"{"battery": 7}"#).await;
    assert_eq!(values(&client, "fleet/**").await.len(), 1);
    assert!(node.done(&["list", "fleet", "--index", "battery", "--lt", "20"]).contains("site1%2Frobot7"));

    // A second prefix gets its own objects, and keeps them when it becomes the first.
    describe(&node, "update", "fleet", "capture: [{keys: fleet/**}, {keys: depot/**}]");
    await_capture(&client, "depot").await;
    put(&client, "depot/site1/robot7", "parked").await;
    assert_eq!(ask(&client, "depot/site1/robot7", None).await.samples.len(), 1);
    describe(&node, "update", "fleet", &node.done(&["collection", "describe", "fleet"]));
    describe(&node, "update", "fleet", "capture: [{keys: depot/**}]");
    until(&client, "fleet/**", |answers| answers.samples.is_empty()).await;
    let depot = until(&client, "depot/**", |answers| !answers.samples.is_empty()).await;
    assert_eq!(text(&depot.one()), "parked");
    assert_eq!(node.json(&["collection", "describe", "fleet"])["capture"][0]["keys"], "depot/**");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_sample_of_a_key_waits_for_the_write_rate() {
    let collections = "collections=[{name: rated, partitions: 1, limits: {writes_per_second: 2}, capture: [{keys: rated/**}]}]";
    let node = Node::start_with(None, &[collections]);
    let client = session(node.endpoint()).await;
    eventually("the key is captured", async || {
        put(&client, "rated/a", "first").await;
        !values(&client, "rated/a").await.is_empty()
    })
    .await;
    for number in 0..=200 {
        put(&client, "rated/a", &number.to_string()).await;
    }
    eventually("the last sample is stored", async || values(&client, "rated/a").await["rated/a"] == "200")
        .await;
    assert!(dropped(&node, "rated", "quota") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn samples_are_thinned_out_and_expire_and_drops_are_counted() {
    let collections = "collections=[
        {name: slow, partitions: 1, capture: [{keys: slow/**, every: 1h}, {keys: brief/**, ttl: 1s}]},
        {name: small, partitions: 1, limits: {objects: 2, value_bytes: 8}, capture: [{keys: small/**}]}]";
    let mut node = Node::start_with(None, &[collections]);
    let client = session(node.endpoint()).await;
    for key in ["slow/a", "brief/a", "small/a"] {
        eventually("the key is captured", async || {
            put(&client, key, "first").await;
            !values(&client, key).await.is_empty()
        })
        .await;
    }
    for number in 0..50 {
        put(&client, "slow/a", &number.to_string()).await;
    }
    assert_eq!(history(&client, "slow/a").await, ["first"]);
    until(&client, "brief/a", |answers| answers.samples.is_empty()).await;

    let long = format!("small/{}", "x".repeat(256));
    for (key, value) in
        [("small/b", "1"), ("small/c", "1"), ("small/a", "too large"), (&long, "1"), ("small/b", "2")]
    {
        put(&client, key, value).await;
    }
    // The sample that is too large outdates the value of `small/a`.
    assert_eq!(Vec::from_iter(values(&client, "small/**").await.into_values()), ["2"]);
    assert_eq!(
        ["quota", "invalid_value", "key_too_long"].map(|reason| dropped(&node, "small", reason)),
        [1; 3]
    );

    // A stopping node writes the sample that waits for its interval.
    node.terminate();
    node.restart();
    let client = session(node.endpoint()).await;
    until(&client, "slow/a", |answers| !answers.samples.is_empty()).await;
    assert_eq!(history(&client, "slow/a").await, ["first", "49"]);
}
