//! Data directories written by released versions keep working: objects, events, indexes and
//! descriptions match what that version returned for them (`tests/released/*/expected.json`).

use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use odgm_harness::clock::WallClocks;
use odgm_harness::{Cluster, Setup};
use odgm_shard_protocol::model::file;
use odgm_shard_protocol::protocol::attachment::Attachment;
use odgm_shard_server::runtime::{Runtime, TokioRuntime};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zenoh::Session;
use zenoh::sample::Sample;

use crate::zenoh_client::{Answers, ask, session, until};

/// 18 December 2026, hours after the last write.
const WRITTEN_UNIX_S: i64 = 1_797_552_000;
/// The same for the data of version 0.2.0.
const APPLICATION_WRITTEN_UNIX_S: i64 = 1_798_380_000;
/// The same for the data of version 0.3.0.
const FORMAT_6_WRITTEN_UNIX_S: i64 = 1_798_728_000;
/// Longer values are recorded by their hash.
const SHOWN_BYTES: usize = 64;

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_cleanly_stopped_node_is_preserved() {
    is_kept("clean").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_killed_node_is_preserved() {
    is_kept("killed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_with_a_compacted_log_is_preserved() {
    is_kept("compacted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_killed_node_with_a_compacted_log_is_preserved() {
    is_kept("compacted-killed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_with_the_log_on_fjall_is_preserved() {
    is_kept("fjall-log").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_killed_node_with_the_log_on_fjall_is_preserved() {
    is_kept("fjall-log-killed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_6_that_was_written_behind_is_preserved() {
    reopen("format-6-flushed-killed", FORMAT_6_WRITTEN_UNIX_S).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_6_in_memory_and_in_journals_is_preserved() {
    reopen("format-6-robot-compacted-killed", FORMAT_6_WRITTEN_UNIX_S).await;
}

/// The reader for damaged replicas shares no code with the engine that wrote these files.
#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_of_intact_released_data_loses_nothing() {
    for (name, written_unix_s) in
        [("compacted-killed", WRITTEN_UNIX_S), ("format-6-robot-compacted-killed", FORMAT_6_WRITTEN_UNIX_S)]
    {
        let (mut node, expected) = unpack(name);
        let replicas: Vec<_> = node[0].data_dir().join("shards").read_dir().unwrap().flatten().collect();
        replicas.iter().for_each(|replica| std::fs::write(replica.path().join("damaged"), "").unwrap());
        let repaired = crate::salvage::repair(&node[0]);
        assert_eq!(
            (repaired["done"].to_string().matches("salvaged").count(), &repaired["lost"]),
            (replicas.len(), &json!([]))
        );
        keep_time(&mut node, written_unix_s);
        node[0].launch();
        assert_kept(&mut node, &expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_claims_and_indexes_of_format_5_keep_working() {
    let (_node, session, expected) = reopen("application-killed", APPLICATION_WRITTEN_UNIX_S).await;
    let command = async |rest: String| ask(&session, &format!("odgm/@cmd/{rest}"), None).await;
    for locks in ["locks", "locks-single"] {
        let token = expected["application"]["tokens"][locks].as_u64().unwrap();
        command(format!("{locks}/0/dock?op=lock;ttl=1m;wait=10ms;rid=next")).await.refused("LOCKED");
        command(format!("{locks}/0/dock?op=touch;ttl=1m;if_created={token}")).await.one();
        command(format!("{locks}/0/dock?op=delete;if_created={token}")).await.one();
        // The data includes waiters, and the first of them now holds the lock.
        let held = numbers(&ask(&session, &format!("odgm/{locks}/0/dock"), None).await.one());
        assert!(*held.user == *b"second" && held.revision > token);
        command(format!("{locks}/0/dock?op=touch;ttl=1m;if_created={}", held.revision)).await.one();
    }
    for _ in 0..3 {
        command("orders/0?op=claim;ttl=1m".to_owned()).await.one();
    }
    command("orders/0?op=claim;ttl=1m".to_owned()).await.refused("NOT_FOUND");
    let revision = &expected["application"]["claim"]["revision"];
    command(format!("orders/0/z/claim?op=touch;ttl=1m;if_revision={revision}")).await.one();
}

/// Prepares a node on the data, and returns it with the recorded replies.
pub(crate) fn unpack(name: &str) -> (Cluster, Value) {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name);
    // Some records name the kind of a sample as Python prints it.
    let expected =
        std::fs::read_to_string(released.join("expected.json")).unwrap().replace("SampleKind.", "");
    let expected: Value = serde_json::from_str(&expected).unwrap();
    let settings = vec![format!("storage={}", expected["config"]["storage"])];
    let node = Cluster::prepare(&Setup { nodes: 1, settings, ..Setup::default() });
    let data = node[0].data_dir();
    std::fs::create_dir(data).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("xzmf").arg(released.join("data.tar.gz")).arg("-C").arg(data);
    assert!(tar.status().unwrap().success());
    (node, expected)
}

/// Starts a node on the data twice; the second start reads what this version has written.
async fn reopen(name: &str, written_unix_s: i64) -> (Cluster, Session, Value) {
    let (mut node, expected) = unpack(name);
    keep_time(&mut node, written_unix_s);

    node[0].launch();
    assert_kept(&mut node, &expected).await;
    assert_eq!(node[0].terminate(), Some(0), "{}", node[0].log());
    node[0].launch();
    let session = assert_kept(&mut node, &expected).await;
    (node, session, expected)
}

/// Checks the data, and that writes continue after the last revision.
async fn is_kept(name: &str) {
    let (_node, session, expected) = reopen(name, WRITTEN_UNIX_S).await;
    for (collection, then) in expected["collections"].as_object().unwrap() {
        // crc32("alice") is odd.
        let last = then["partitions"][1]["revision"].as_u64().unwrap();
        let put = ask(&session, &format!("odgm/@cmd/{collection}/1/alice?op=put"), Some(b"new")).await.one();
        let got = ask(&session, &format!("odgm/{collection}/1/alice"), None).await.one();
        assert_eq!((numbers(&put).revision, numbers(&got).revision), (last + 1, last + 1));
        assert_eq!(*got.payload().to_bytes(), *b"new");
    }
}

/// Sets the node's clock to the time when the data was written, regardless of the real time. A clock that was
/// set back shifts the expiry times of keys, which counts as a change.
fn keep_time(node: &mut Cluster, written_unix_s: i64) {
    let clocks = WallClocks::create(node.dir()).unwrap();
    // NTP64: the upper 32 bits are whole seconds.
    let now = i64::try_from(TokioRuntime::wall_clock() >> 32).unwrap();
    clocks.set(0, written_unix_s - now).unwrap();
    node[0].set_environment(clocks.environment(0));
}

/// Waits until the node is ready and checks its data. Returns the session used for the queries.
async fn assert_kept(node: &mut Cluster, expected: &Value) -> Session {
    node[0].await_ready();
    let session = session(node[0].endpoint()).await;
    for (collection, then) in expected["collections"].as_object().unwrap() {
        let partitions = then["partitions"].as_array().unwrap();
        // A node is ready before its shards have a leader.
        let counts = format!("odgm/{collection}/*/*?count=1");
        until(&session, &counts, |answers| answers.codes() == vec!["END"; partitions.len()]).await;
        let questions = expected["questions"].as_array().unwrap();
        let now = state(&session, collection, partitions, questions).await;
        if let Some(difference) = difference(then, &now) {
            panic!("{collection}{difference}\n{}", node[0].log());
        }
    }
    session
}

/// Returns everything a client can observe about a collection, in the format of the recorded data.
async fn state(session: &Session, collection: &str, partitions: &[Value], questions: &[Value]) -> Value {
    let mut told = Vec::new();
    for (number, then) in partitions.iter().enumerate() {
        // The history of a repartitioned collection does not begin at 1.
        let first =
            then["events"][0]["revision"].as_u64().unwrap_or_else(|| then["revision"].as_u64().unwrap() + 1);
        told.push(partition(session, collection, number, first).await);
    }
    let mut indexed = json!({});
    for question in questions.iter().map(|question| question.as_str().unwrap()) {
        let mut found = Vec::new();
        for number in 0..partitions.len() {
            let answers = ask(session, &format!("odgm/{collection}/{number}/*?{question}"), None).await;
            found.push(answers.keys().iter().map(|key| json!(object_and_entry(key).0)).collect::<Vec<_>>());
        }
        indexed[question] = json!(found);
    }
    let described = ask(session, &format!("odgm/@admin/collections/{collection}"), None).await.one();
    let meta = ask(session, &format!("odgm/@meta/{collection}"), None).await.one();
    let parse = |sample: Sample| serde_json::from_slice::<Value>(&sample.payload().to_bytes()).unwrap();
    // Version 0.3.0 also reported these fields without `op`, which the command line of 0.2.0 rejects.
    let status = ask(session, &format!("odgm/@admin/collections/{collection}?op=status"), None).await.one();
    let [mut described, status] = [described, status].map(parse);
    for field in ["cluster", "origin"] {
        described[field] = status[field].clone();
    }
    json!({"described": described, "meta": parse(meta), "indexed": indexed, "partitions": told})
}

async fn partition(session: &Session, collection: &str, number: usize, first: u64) -> Value {
    let keys = ask(session, &format!("odgm/{collection}/{number}/**?end=1"), None).await;
    let events = ask(session, &format!("odgm/@ev/{collection}/{number}/**?from={first};end=1"), None).await;
    // The collections of the mirrors and syncs keep no events.
    let end = if ["odgm-mirrors", "odgm-sync"].contains(&collection) { "UNSUPPORTED" } else { "END" };
    assert_eq!((keys.codes(), events.codes()), (vec!["END"], vec![end]), "{collection}/{number}");
    let mut incarnations: Vec<_> = keys.samples.iter().chain(&events.samples).map(incarnation).collect();
    incarnations.sort();
    incarnations.dedup();
    let records = |answers: &Answers| answers.samples.iter().map(record).collect::<Vec<_>>();
    let mut sorted = records(&keys);
    sorted.sort_by_key(|record| ["object", "entry"].map(|name| record[name].as_str().map(str::to_owned)));
    json!({
        "revision": keys.errors[0]["revision"],
        "incarnation": keys.errors[0]["incarnation"],
        "incarnations": incarnations,
        "keys": sorted,
        "events": records(&events),
    })
}

fn numbers(sample: &Sample) -> Attachment {
    Attachment::decode(&sample.attachment().unwrap().to_bytes().into_owned().into()).unwrap()
}

fn incarnation(sample: &Sample) -> String {
    numbers(sample).incarnation.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn record(sample: &Sample) -> Value {
    let (object, entry) = object_and_entry(sample.key_expr().as_str());
    let numbers = numbers(sample);
    json!({
        "object": object,
        "entry": entry,
        "kind": sample.kind().to_string(),
        "encoding": sample.encoding().to_string(),
        "value": bytes(&sample.payload().to_bytes()),
        "timestamp": sample.timestamp().unwrap().to_string(),
        "revision": numbers.revision,
        "created": numbers.created_revision,
        "version": numbers.version,
        "expires": numbers.expires_unix_ms,
        "attachment": bytes(&numbers.user),
    })
}

/// Returns the object and entry of a data key or an event key.
fn object_and_entry(key: &str) -> (&str, &str) {
    let data = key.strip_prefix("odgm/@ev/").or_else(|| key.strip_prefix("odgm/")).unwrap();
    let path = data.splitn(3, '/').nth(2).unwrap();
    path.split_once('/').unwrap_or((path, ""))
}

fn bytes(bytes: &[u8]) -> String {
    if bytes.len() > SHOWN_BYTES {
        return format!("{} bytes, sha256 {}", bytes.len(), file::Sha256(Sha256::digest(bytes).into()));
    }
    BASE64_STANDARD.encode(bytes)
}

/// Returns the first difference between the recorded and the current value. Additional fields are ignored.
fn difference(then: &Value, now: &Value) -> Option<String> {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => then.iter().find_map(|(name, then)| {
            let inner = difference(then, now.get(name).unwrap_or(&Value::Null))?;
            Some(format!(".{name}{inner}"))
        }),
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            let mut pairs = then.iter().zip(now).enumerate();
            pairs.find_map(|(n, (then, now))| Some(format!("[{n}]{}", difference(then, now)?)))
        }
        _ => (then != now).then(|| format!(": {then} became {now}")),
    }
}
