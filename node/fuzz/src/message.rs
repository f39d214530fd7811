//! A zenoh message as the input of a fuzzer: five lines with the key, the parameters, the encoding, the attachment and
//! the payload. The payload includes all further lines. Missing lines are absent parts.

use bytes::Bytes;
use odgm_shard::object::{CollectionName, ObjectKey, Partition, Value};
use odgm_shard::protocol::{Body, Keys, ShardAddress, bulk, cursor};
use odgm_transport::KeyExpr;

/// The maximum size of a value. Small, so that inputs reach it.
pub(super) const VALUE_BYTES: u64 = 512;
/// The wall clock, in NTP64.
pub(super) const NOW: u64 = 1_800_000_000 << 32;

pub(super) struct Message<'a> {
    pub(super) key: KeyExpr<'static>,
    pub(super) parameters: &'a str,
    pub(super) body: Body,
}

impl<'a> Message<'a> {
    /// Returns `None` if zenoh would not deliver the message.
    pub(super) fn parse(input: &'a [u8]) -> Option<Self> {
        let mut lines = input.splitn(5, |byte| *byte == b'\n');
        let mut text = || std::str::from_utf8(lines.next().unwrap_or_default()).ok();
        let (key, parameters, encoding) = (text()?, text()?, text()?.to_owned());
        let attachment = lines.next().filter(|line| !line.is_empty()).map(Bytes::copy_from_slice);
        let body = Body { payload: lines.next().map(Bytes::copy_from_slice), encoding, attachment };
        Some(Message { key: KeyExpr::try_from(key.to_owned()).ok()?, parameters, body })
    }
}

/// Returns the keys of the root `odgm`, and the first partition of the collection `c`.
pub(super) fn shard(partitions: u32) -> (Keys, ShardAddress) {
    let collection = CollectionName::parse("c").unwrap();
    (Keys::new("odgm").unwrap(), ShardAddress { collection, partition: Partition(0), partitions })
}

pub(super) fn key(text: &str) -> ObjectKey {
    text.parse().unwrap()
}

/// Valid commands of every kind.
pub(super) fn commands() -> Vec<Vec<u8>> {
    let text = [
        "odgm/@cmd/c/0/a\nop=put;rid=1;ttl=2s;if_absent=1\napplication/json\nuser\n{\"n\":7,\"s\":[\"x\",1.5]}",
        "odgm/@cmd/c/*/b/e\nop=put;timeout=1s\ntext/plain;v=1\n\nblue",
        "odgm/@cmd/c/0/a\nop=merge;if_present=1;ttl=1h\n\n\n{\"n\":-2e3,\"s\":null,\"o\":{\"\\u00fc\":true}}",
        "odgm/@cmd/c/0/n\nop=increment;by=9223372036854775807;if_created=0",
        "odgm/@cmd/c/0/b/e\nop=touch;ttl=4611686018427387903ms",
        "odgm/@cmd/c/0/lock\nop=lock;rid=x;ttl=3s;wait=2s\n\n\nholder",
        "odgm/@cmd/c/0/lock\nop=lock;rid=y;ttl=1d;wait=1h",
        "odgm/@cmd/c/0\nop=claim;rid=%C3%BC;ttl=5m;wait=0\n\n\nworker",
        "odgm/@cmd/c/0/b\nop=delete;if_revision=2",
        concat!(
            "odgm/@cmd/c/0\nop=txn;rid=t\n\n\n",
            r#"{"if":[{"object":"a","absent":false},{"object":"n","value":"1"},{"object":"b","revision":"0"}],"#,
            r#""then":[{"put":{"object":"a","entry":"e","value":{"base64":"/wA="},"ttl":"1s"}},"#,
            r#"{"increment":{"object":"n","by":-3}},{"touch":{"object":"a","ttl":"none"}}],"#,
            r#""else":[{"delete":{"object":"b"}},{"merge":{"object":"m","patch":{"n":1}}}]}"#,
        ),
    ];
    let value = Value { payload: "{\"n\":1}".into(), encoding: "e".into(), attachment: Some("u".into()) };
    let packed = bulk::encode(&[
        bulk::Write { key: key("p"), value: Some(value.clone()), expiry_ms: 0 },
        bulk::Write { key: key("p/e"), value: Some(value), expiry_ms: u64::MAX },
        bulk::Write { key: key("n"), value: None, expiry_ms: 0 },
    ]);
    let packs = ["odgm/@cmd/c/0\nop=txn;pack=1\n\n\n", "odgm/@cmd/c/0\nop=txn;pack=1;history=none\n\n\n"];
    text.map(Vec::from).into_iter().chain(packs.map(|head| [head.as_bytes(), &packed].concat())).collect()
}

/// Valid reads of every kind.
pub(super) fn reads() -> Vec<Vec<u8>> {
    let (after, hit) = (cursor::encode(&key("a/e")), cursor::encode_hit(&7_u64.into(), &key("a")));
    let reads = [
        "odgm/c/0/a\ncons=local;keys=1;missing=empty",
        "odgm/**/a$*/**\ncount=1;end=1;timeout=1h",
        "odgm/c/*/*\nwhere=[[\"/n\",\"ge\",-5],[\"/s/0\",\"ne\",\"%C3%BC\"]];sum=/n;min=/s/1;max=/~0;limit=3",
        "odgm/c/0/*/e\nwhere=[[\"\",\"eq\",\"blue\"]]",
        "odgm/c/0/**\nindex=e;eq=blue",
        "odgm/c/0/**\ntally=1;incarnation=000102030405060708090a0b0c0d0e0f",
        &format!("odgm/c/0/**\npack=1;view=new;cursor={after}"),
        &format!("odgm/c/0/*\nindex=n;ge=-1e9;lt=\"z\";indexed=1;limit=5;cursor={hit}"),
    ];
    reads.map(Vec::from).into()
}
