//! Retry rules, tested against a scripted server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Attachment, Code, Refusal};
use odgm_transport::session::{ErrorReply, Query, Sample};
use odgm_transport::sim::{SimNetwork, SimSession};
use odgm_transport::timer::TokioTimer;
use odgm_transport::{KeyExpr, Session};
use uuid::Uuid;

use super::copy::{CopyOptions, Loader, Reader, Write};
use super::{ClientError, ClientOptions, GridClient, Put, Selected};

/// How the server handles one command.
#[derive(Clone, Copy)]
enum Step {
    Silent,
    Refuse(Code),
    /// Replies with the response to a different command.
    Foreign(Code),
    Succeed,
}

struct Grid {
    client: GridClient,
    rids: Arc<Mutex<Vec<String>>>,
    _declared: Vec<Box<dyn odgm_transport::session::Declaration>>,
    server: Arc<SimSession>,
}

fn sample(query: &Query, payload: Bytes) -> Sample {
    let attachment = Attachment { revision: 7, ..Attachment::default() };
    Sample {
        key: query.key.clone(),
        payload: Some(payload),
        encoding: String::new(),
        attachment: Some(attachment.encode()),
        timestamp: None,
    }
}

/// Creates a collection `users` with one partition whose server follows these steps and repeats the last one
/// forever.
fn grid(steps: &'static [Step], deadline: Duration) -> Grid {
    grid_that_remembers("60000", steps, deadline)
}

/// Like `grid`, with request ids retained for `window_ms` milliseconds.
fn grid_that_remembers(window_ms: &'static str, steps: &'static [Step], deadline: Duration) -> Grid {
    let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
    let (server, session) = (network.session("server"), network.session("client"));
    let rids = Arc::new(Mutex::new(Vec::new()));
    let meta = server.serve(
        &KeyExpr::try_from("odgm/@meta/*").unwrap(),
        true,
        Arc::new(move |query: Query| {
            if !query.key.as_str().ends_with("/users") {
                return query.respond(Err(Refusal::new(Code::NoCollection, "no collection").encode()));
            }
            let payload = format!(
                r#"{{"collection":"users","partitions":1,"hash":"crc32","replication":"raft","incarnation":"","shards":[{{"partition":0,"serving":"old","replicas":["old"]}}],"rid_window_ms":{window_ms}}}"#
            );
            let reply = sample(&query, Bytes::from(payload));
            query.respond(Ok(reply));
        }),
    );
    let heard = rids.clone();
    let commands = server.serve(
        &KeyExpr::try_from("odgm/@cmd/users/0/**").unwrap(),
        false,
        Arc::new(move |query: Query| {
            let mut heard = heard.lock().unwrap();
            let step = steps[heard.len().min(steps.len() - 1)];
            heard.push(query.parameters.clone());
            match step {
                Step::Silent => drop(query),
                Step::Refuse(code) => {
                    let reply = Refusal::new(code, "told to").reply_to(&query.parameters, Uuid::new_v4);
                    query.respond(reply);
                }
                Step::Foreign(code) => {
                    let reply = Refusal::new(code, "told to").reply_to("op=put;rid=another", Uuid::new_v4);
                    query.respond(reply);
                }
                Step::Succeed => {
                    let reply = sample(&query, Bytes::new());
                    query.respond(Ok(reply));
                }
            }
        }),
    );
    let options = ClientOptions { deadline, ..ClientOptions::default() };
    let client = GridClient::new(session, options);
    Grid { client, rids, _declared: vec![meta.unwrap(), commands.unwrap()], server }
}

impl Grid {
    async fn put(&self, collection: &str) -> Result<u64, ClientError> {
        let key = ObjectKey { object: ObjectId::parse("alice").unwrap(), entry: None };
        let collection = CollectionName::parse(collection).unwrap();
        self.client.put(&collection, &key, Put::value("v"), None).await.map(|done| done.revision)
    }

    fn asked(&self) -> Vec<String> {
        self.rids.lock().unwrap().clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_is_retried_with_the_same_request_id_until_it_is_decided() {
    let steps = &[
        Step::Silent,
        Step::Refuse(Code::Busy),
        Step::Refuse(Code::NotLeader),
        Step::Refuse(Code::Unavailable),
        Step::Refuse(Code::Timeout),
        Step::Succeed,
    ];
    let grid = grid(steps, Duration::from_secs(30));
    assert_eq!(grid.put("users").await, Ok(7));
    let asked = grid.asked();
    assert_eq!(asked.len(), 6);
    assert!(asked[0].contains("rid=") && asked.iter().all(|parameters| *parameters == asked[0]), "{asked:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_condition_is_not_retried() {
    let grid = grid(&[Step::Refuse(Code::Conflict)], Duration::from_secs(30));
    assert_eq!(grid.put("users").await.unwrap_err().code(), Some(Code::Conflict));
    assert_eq!(grid.asked().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_of_another_command_is_ignored() {
    let grid = grid(&[Step::Foreign(Code::Conflict), Step::Succeed], Duration::from_secs(30));
    assert_eq!(grid.put("users").await, Ok(7));
    assert_eq!(grid.asked().len(), 2);
}

#[test]
fn refusal_of_a_command_does_not_match_a_read() {
    let refuse = |code, parameters: &str| {
        let reply = Refusal::new(code, "told to").reply_to(parameters, Uuid::new_v4);
        Refusal::decode(&reply.unwrap_err()).unwrap()
    };
    let conflict = refuse(Code::Conflict, "op=put;rid=one");
    assert!(conflict.answers("op=put;rid=one"));
    assert!(!conflict.answers("op=put;rid=two") && !conflict.answers("cons=local"));
    assert!(refuse(Code::NotFound, "cons=local").answers("cons=local"));
}

#[tokio::test(flavor = "multi_thread")]
async fn outcome_without_a_reply_is_unknown_and_never_absent() {
    for step in [&[Step::Silent], &[Step::Refuse(Code::Unavailable)]] {
        let grid = grid(step, Duration::from_millis(600));
        let error = grid.put("users").await.unwrap_err();
        assert!(matches!(error, ClientError::Unknown { rid: Some(_), .. }), "{error}");
        assert!(grid.asked().len() > 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_is_not_retried_once_its_request_id_may_have_expired() {
    let grid = grid_that_remembers("800", &[Step::Silent], Duration::from_secs(60));
    let began = std::time::Instant::now();
    let error = grid.put("users").await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown { rid: Some(_), .. }), "{error}");
    assert!(error.to_string().contains("unknown"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(30) && grid.asked().len() > 2, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn outcome_stays_unknown_when_a_refusal_follows_an_unanswered_attempt() {
    let grid = grid(&[Step::Silent, Step::Refuse(Code::Busy)], Duration::from_millis(600));
    let error = grid.put("users").await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_is_refused_when_every_attempt_was_rejected_before_execution() {
    let grid = grid(&[Step::Refuse(Code::Busy)], Duration::from_millis(600));
    assert_eq!(grid.put("users").await.unwrap_err().code(), Some(Code::Busy));
    let quota = self::grid(&[Step::Refuse(Code::Quota)], Duration::from_secs(60));
    assert_eq!(quota.put("users").await.unwrap_err().code(), Some(Code::Quota));
    assert!(quota.asked().len() > 1, "final only after a repeat");
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_collection_is_reported_by_the_meta_query() {
    let grid = grid(&[Step::Succeed], Duration::from_millis(600));
    assert_eq!(grid.put("nothing").await.unwrap_err().code(), Some(Code::NoCollection));
    assert!(grid.asked().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_handle_sends_the_given_options() {
    let grid = grid(&[Step::Succeed], Duration::from_secs(30));
    let users = grid.client.collection("users").unwrap();
    let ttl = Duration::from_millis(1_500);
    users.put("alice/email", "x").ttl(ttl).if_absent().rid("r1").await.unwrap();
    users.put("alice", "x").if_revision(7).rid("r2").await.unwrap();
    users.delete("alice").if_revision(8).rid("r3").await.unwrap();
    users.increment("visits", -2).rid("r4").await.unwrap();
    users.touch("alice", Some(ttl)).rid("r5").await.unwrap();
    users.touch("alice", None).rid("r6").await.unwrap();
    let expected = [
        "op=put;if_absent=1;ttl=1500ms;rid=r1;timeout=3000ms",
        "op=put;if_revision=7;rid=r2;timeout=3000ms",
        "op=delete;if_revision=8;rid=r3;timeout=3000ms",
        "op=increment;by=-2;rid=r4;timeout=3000ms",
        "op=touch;ttl=1500ms;rid=r5;timeout=3000ms",
        "op=touch;ttl=none;rid=r6;timeout=3000ms",
    ];
    assert_eq!(grid.asked(), expected);

    let refused = users.put("alice/email/work", "x").await.unwrap_err();
    assert!(matches!(&refused, ClientError::Invalid(said) if said.contains("email/work")), "{refused}");
    let refused = users.put("alice", "x").if_revision(7).if_present().await.unwrap_err();
    assert!(matches!(&refused, ClientError::Invalid(said) if said.contains("one condition")), "{refused}");
    assert!(matches!(grid.client.collection("Users"), Err(ClientError::Invalid(_))));
    assert_eq!(grid.asked().len(), expected.len(), "nothing was asked");
}

#[tokio::test(flavor = "multi_thread")]
async fn page_that_lost_all_its_keys_is_not_mistaken_for_an_empty_page() {
    const END: &str = r#"{"code":"END","collection":"users","partition":0,"partitions":1,"incarnation":"","revision":7,"count":2}"#;
    let grid = grid(&[Step::Succeed], Duration::from_secs(30));
    let end = |query: Query| {
        query.respond(Err(ErrorReply { payload: END.into(), encoding: "application/json".into() }))
    };
    let _lists =
        grid.server.serve(&KeyExpr::try_from("odgm/users/0/**").unwrap(), false, Arc::new(end)).unwrap();
    let all = Selected {
        collection: CollectionName::parse("users").unwrap(),
        pattern: "**".into(),
        partition: None,
        values: true,
        consistency: Default::default(),
        page: 10,
        find: None,
    };
    assert_eq!(grid.client.count(all.clone()).await, Ok(2));
    let error = grid.client.list(all).next_page().await.unwrap_err();
    assert!(matches!(&error, ClientError::Malformed(said) if said.contains("END counts 2")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn bulk_load_into_many_silent_partitions_sends_few_requests_at_a_time() {
    let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
    let (server, held) = (network.session("server"), Arc::new(Mutex::new(Vec::<Query>::new())));
    let holding = held.clone();
    let hold = Arc::new(move |query| holding.lock().unwrap().push(query));
    let _commands = server.serve(&KeyExpr::try_from("odgm/@cmd/**").unwrap(), false, hold).unwrap();
    let (answered, holding) = (Mutex::new(false), held.clone());
    let answer_once = Arc::new(move |query: Query| {
        if std::mem::replace(&mut *answered.lock().unwrap(), true) {
            return holding.lock().unwrap().push(query);
        }
        let meta = r#"{"collection":"users","partitions":1000,"hash":"crc32","replication":"raft","incarnation":"","shards":[]}"#;
        let reply = sample(&query, Bytes::from(meta));
        query.respond(Ok(reply));
    });
    let _meta = server.serve(&KeyExpr::try_from("odgm/@meta/*").unwrap(), true, answer_once).unwrap();
    let client = GridClient::new(network.session("client"), ClientOptions::default());
    let users = CollectionName::parse("users").unwrap();
    let mut loader = Loader::new(&client, &users, CopyOptions::default()).await.unwrap();
    let write = |number| Write { key: format!("o{number}").parse().unwrap(), value: None, expiry_ms: 0 };
    loader.write((0..500).map(write)).await.unwrap();
    let count = |plane| held.lock().unwrap().iter().filter(|query| query.key.contains(plane)).count();

    let mut flush = std::pin::pin!(loader.flush());
    assert!(tokio::time::timeout(Duration::from_secs(2), &mut flush).await.is_err());
    assert_eq!((count("@cmd"), count("@meta")), (32, 0));
    // The attempts time out together after three seconds.
    assert!(tokio::time::timeout(Duration::from_millis(1500), &mut flush).await.is_err());
    assert_eq!(count("@meta"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_omits_incomplete_pages_and_those_of_another_layout() {
    let grid = grid(&[Step::Silent], Duration::from_secs(30));
    let _served = [(0, 4, 0), (1, 4, 1), (2, 8, 0)].map(|(partition, partitions, count)| {
        let end = serde_json::json!({
            "code": "END", "collection": "users", "partition": partition, "partitions": partitions,
            "incarnation": "", "revision": 7, "count": count,
        });
        let reply = ErrorReply { payload: end.to_string().into(), encoding: "application/json".into() };
        let key = KeyExpr::try_from(format!("odgm/users/{partition}/**")).unwrap();
        grid.server.serve(&key, false, Arc::new(move |query: Query| query.respond(Err(reply.clone()))))
    });
    let users = CollectionName::parse("users").unwrap();
    for (flag, complete) in [("keys", [true, false, false, false]), ("count", [true, true, false, false])] {
        let parameters = [(flag.to_owned(), "1".to_owned())].into();
        let pages =
            grid.client.sweep_raw((&users, 4), "*", &parameters, Duration::from_secs(30)).await.unwrap();
        assert_eq!([0, 1, 2, 3].map(|number| pages.contains_key(&Partition(number))), complete);
    }
    assert_eq!(grid.client.meta(&users).await.unwrap().partitions, 1);
    let pages = grid.client.sweep_raw((&users, 4), "*", &[].into(), Duration::from_secs(30)).await.unwrap();
    assert!(pages.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_version_0_1_is_copied_by_plain_lists_and_named_in_refusals() {
    let grid = grid(&[Step::Silent], Duration::from_secs(30));
    let revisions = Mutex::new([7, 7, 8, 8].into_iter());
    let list = move |query: Query| {
        if let Some(name) = ["pack", "tally"].into_iter().find(|name| query.parameters.contains(name)) {
            let message = format!("{name:?} is no parameter of a read, allowed are limit");
            return query.respond(Err(Refusal::new(Code::InvalidParameter, message).encode()));
        }
        let end = serde_json::json!({
            "code": "END", "collection": "users", "partition": 0, "partitions": 1, "incarnation": "",
            "revision": revisions.lock().unwrap().next(), "count": 0, "next": "more",
        });
        query.respond(Err(ErrorReply {
            payload: end.to_string().into(),
            encoding: "application/json".into(),
        }));
    };
    let _served = grid.server.serve(&KeyExpr::try_from("odgm/users/0/**").unwrap(), false, Arc::new(list));
    let users = CollectionName::parse("users").unwrap();
    let mut reader = Reader::new(&grid.client, &users, Partition(0), "**", CopyOptions::default());
    for expected in [Ok(7), Ok(7), Err(Some(Code::Compacted)), Ok(8)] {
        let page = reader.next_page().await;
        assert_eq!(page.map(|page| page.unwrap().revision).map_err(|error| error.code()), expected);
    }
    let refused = reader.next_tally().await.unwrap_err().to_string();
    assert!(refused.contains("node old runs an older version") && !refused.contains("tally"), "{refused}");
}
