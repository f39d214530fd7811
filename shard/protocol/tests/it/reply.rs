//! Replies, events, END records and refusals, as a client reads them.

use odgm_shard_protocol::model::{
    Change, ChangeKind, Done, Outcome, Record, Refusal as Refused, StepDone, TxnDone,
};
use odgm_shard_protocol::object::Value;
use odgm_shard_protocol::protocol::{
    Answer, Attachment, Code, CommandTarget, Effect, Plane, Refusal, ReplyEncoder, cursor, partition_clock,
    reply,
};
use odgm_transport::session::ErrorReply;

use super::{key, keys, shard};

fn encoder() -> ReplyEncoder {
    ReplyEncoder::new(keys(), shard(3), [0xab; 16])
}

fn record() -> Record {
    let value = Value { payload: "v".into(), encoding: "a/b".into(), attachment: Some("tag".into()) };
    Record { value, revision: 9, created_revision: 2, version: 4, expires_unix_ms: 0, time: 77 }
}

#[test]
fn read_reply_has_the_stored_value_and_the_concrete_key_of_its_plane() {
    for (plane, expected) in
        [(Plane::Data, "odgm/users/3/alice/e"), (Plane::Near, "odgm/@near/users/3/alice/e")]
    {
        let sample = encoder().record(plane, &key("alice", Some("e")), record());
        assert_eq!(sample.key.as_str(), expected);
        assert_eq!((sample.payload.as_deref(), sample.encoding.as_str()), (Some(&b"v"[..]), "a/b"));
        let timestamp = sample.timestamp.unwrap();
        assert_eq!((timestamp.time, timestamp.clock), (77, partition_clock([0xab; 16], shard(3).partition)));
        assert_eq!(reply::decode_record(&sample), Some(record()));
    }
    let bare = encoder().record_key(Plane::Data, &key("alice", None), record());
    assert_eq!(bare.payload.as_deref(), Some(&b""[..]));
    assert_eq!(Attachment::decode(bare.attachment.as_ref().unwrap()).unwrap().revision, 9);
}

#[test]
fn an_event_is_a_put_or_a_delete_with_its_own_revision() {
    let change = |kind| Change {
        origin: Default::default(),
        key: key("alice", None),
        revision: 5,
        created_revision: 1,
        version: 2,
        expires_unix_ms: 0,
        time: 6,
        kind,
    };
    let put = encoder().event(change(ChangeKind::Put(record().value)));
    assert_eq!((put.key.as_str(), put.payload.as_deref()), ("odgm/@ev/users/3/alice", Some(&b"v"[..])));
    let delete = encoder().event(change(ChangeKind::Delete));
    assert_eq!(delete.payload, None);
    for event in [put, delete] {
        assert_eq!(Attachment::decode(event.attachment.as_ref().unwrap()).unwrap().revision, 5);
    }
}

#[test]
fn command_reply_carries_revisions_version_and_increment_result() {
    let done = Done {
        revision: 3,
        created_revision: 1,
        version: 2,
        value: Some("42".into()),
        time: 8,
        ..Done::default()
    };
    let target = CommandTarget::Key(key("alice", None));
    let sample = encoder().outcome(&target, Outcome::Done(done.clone())).unwrap();
    assert_eq!(sample.key.as_str(), "odgm/@cmd/users/3/alice");
    assert_eq!(sample.payload.as_deref(), Some(&b"42"[..]));
    assert_eq!(reply::decode_done(&sample), Some(done));
}

#[test]
fn transaction_reply_is_json_on_the_partition_key() {
    let step = Done {
        revision: 3,
        created_revision: 1,
        version: 2,
        value: Some("42".into()),
        time: 8,
        ..Done::default()
    };
    let results = vec![StepDone { object: key("alice", None).object, done: step }];
    let done = TxnDone { then: true, revision: 3, time: 8, results };
    let sample = encoder().outcome(&CommandTarget::Partition, Outcome::Txn(done.clone())).unwrap();
    assert_eq!((sample.key.as_str(), sample.encoding.as_str()), ("odgm/@cmd/users/3", "application/json"));
    let json: serde_json::Value = serde_json::from_slice(sample.payload.as_deref().unwrap()).unwrap();
    assert_eq!(
        (&json["branch"], &json["revision"], &json["results"][0]["value"]),
        (&"then".into(), &3.into(), &"42".into())
    );
    assert_eq!(reply::decode_txn(&sample), Some(done));
}

#[test]
fn end_record_has_the_fields_of_the_contract() {
    let json = |reply: &ErrorReply| serde_json::from_slice::<serde_json::Value>(&reply.payload).unwrap();
    let last = key("alice", None);
    let page = encoder().end(17, 5, Some(cursor::encode(&last)));
    let incarnation = "ab".repeat(16);
    assert_eq!(
        json(&page),
        serde_json::json!({
            "code": "END", "collection": "users", "partition": 3, "partitions": 4, "incarnation": incarnation,
            "revision": 17, "count": 5, "next": cursor::encode(&last),
        })
    );
    let whole = encoder().end(17, 5, None);
    assert_eq!(json(&whole).get("next"), None);
    let Answer::End(end) = reply::decode(Err(page)) else { panic!() };
    assert_eq!((end.partition, end.count, end.next), (3, 5, Some(cursor::encode(&last))));
}

#[test]
fn refusals_report_their_effect_and_whether_to_retry() {
    let applied = |code: Code| (code.applied(), code.retry());
    for code in Code::ALL {
        let expected = match code.name() {
            "NOT_LEADER" | "BUSY" | "READ_ONLY" | "QUOTA" | "LOCKED" => (Effect::No, true),
            "UNAVAILABLE" | "TIMEOUT" => (Effect::Unknown, true),
            "INTERNAL" => (Effect::Unknown, false),
            _ => (Effect::No, false),
        };
        assert_eq!(applied(*code), expected, "{}", code.name());
        assert_eq!(Code::parse(code.name()), Some(*code));
        let refusal = Refusal::new(*code, "why").with("fact", 7).with_id("i");
        let encoded = refusal.encode();
        assert_eq!(encoded.encoding, "application/json");
        assert_eq!(reply::decode(Err(encoded)), Answer::Refused(refusal));
    }
    let conflict = Refusal::from(Refused::Conflict { revision: 9 }).encode();
    let json: serde_json::Value = serde_json::from_slice(&conflict.payload).unwrap();
    assert_eq!(
        json,
        serde_json::json!({
            "code": "CONFLICT", "message": "the object is at revision 9", "applied": "no", "retry": false, "revision": 9,
        })
    );
}

#[test]
fn state_refusals_map_to_their_codes() {
    for (refused, expected) in [
        (Refused::NotFound { entries: 2 }, Code::NotFound),
        (Refused::Exists { revision: 1 }, Code::Exists),
        (Refused::Conflict { revision: 1 }, Code::Conflict),
        (Refused::BadIncrement { reason: String::new() }, Code::InvalidParameter),
        (Refused::RidReused, Code::InvalidParameter),
    ] {
        assert_eq!(Refusal::from(refused).code, expected);
    }
    assert_eq!(Refusal::from(Refused::NotFound { entries: 2 }).facts["entries"], 2);
}

#[test]
fn error_from_another_server_is_recognized_as_foreign() {
    for payload in ["Timeout", "{}", r#"{"code":"MINE"}"#, ""] {
        let error = ErrorReply { payload: payload.into(), encoding: String::new() };
        assert_eq!(reply::decode(Err(error.clone())), Answer::Foreign(error));
    }
}

#[test]
fn a_refusal_with_an_unknown_code_keeps_its_name_and_its_fields() {
    for (applied, retry) in [("no", false), ("no", true), ("unknown", false), ("unknown", true)] {
        let sent = format!(r#"{{"code":"MINE","message":"m","applied":"{applied}","retry":{retry},"x":1}}"#);
        let error = ErrorReply { payload: sent.into(), encoding: "application/json".into() };
        let refusal = Refusal::decode(&error).unwrap();
        assert_eq!(refusal.to_string(), "MINE: m");
        assert_eq!(refusal.encode(), error);
    }
}
