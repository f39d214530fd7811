//! Passes one [message](super::message) to the parsers of a shard or a client. The first byte selects the parser, and
//! with its highest bit whether the collection has several partitions.

use bytes::Bytes;
use odgm_shard::cluster::capture::{Capture, CaptureSpec, resolve};
use odgm_shard::object::Value;
use odgm_shard::protocol::request::{self, ReadRequest};
use odgm_shard::protocol::{
    Attachment, Body, Code, DataQuery, Keys, Plane, Refusal, ShardAddress, batch, bulk, encode_command, pack,
    reply,
};
use odgm_shard::state::{Change, ChangeKind, Comparison, Filter, Operation};
use odgm_transport::session::{ErrorReply, Sample};
use odgm_transport::time_window::TimeWindow;
use odgm_transport::{intersects, wire};

use super::message::{self, Message, NOW, VALUE_BYTES, key};

type Shard<'a> = (&'a Keys, &'a ShardAddress);
type Parser = fn(Shard<'_>, Message<'_>) -> Option<()>;

const PARSERS: [Parser; 8] = [command, read, history, batch, plain, captured, typed, replied];

pub(super) fn run(input: &[u8]) -> bool {
    let Some((selector, message)) = input.split_first() else { return false };
    let (keys, shard) = message::shard(if *selector < 0x80 { 1 } else { 3 });
    let parser = PARSERS[usize::from(*selector) % PARSERS.len()];
    Message::parse(message).and_then(|message| parser((&keys, &shard), message)).is_some()
}

/// Checks that a refusal blames the request, and that a client can decode it.
fn accepted<T>(parsed: Result<T, Refusal>) -> Option<T> {
    let check = |refusal: &Refusal| {
        assert_ne!(refusal.code, Code::Internal);
        assert_eq!(Refusal::decode(&refusal.encode()).as_ref(), Some(refusal));
    };
    parsed.inspect_err(check).ok()
}

/// A client encodes an accepted command so that it is parsed into the same one.
fn command((keys, shard): Shard<'_>, Message { key, parameters, body }: Message<'_>) -> Option<()> {
    let parse = |parameters, body| request::command(keys, shard, VALUE_BYTES, &key, parameters, body);
    let request = accepted(parse(parameters, body))??;
    // The client sends a packed transaction with a history as JSON, which has no attachments.
    if !(parameters.contains("pack") && matches!(request.command.operation, Operation::Txn { .. })) {
        let encoded = encode_command(&request.command, request.timeout);
        assert_eq!(parse(&encoded.parameters, encoded.body).unwrap().unwrap().command, request.command);
    }
    Some(())
}

/// A read selects the keys that zenoh matches, and its parameters can be encoded again.
fn read((keys, shard): Shard<'_>, message: Message<'_>) -> Option<()> {
    let plane = if message.key.contains("@near") { Plane::Near } else { Plane::Data };
    let parse = |parameters| request::read(keys, plane, shard, &message.key, parameters);
    let ReadRequest { query, parameters } = accepted(parse(message.parameters))??;
    if let DataQuery::Wildcard(selection) = &query {
        for stored in ["a", "ab", "a/e", "c/0"].map(key) {
            let own = keys.object(plane, &shard.collection, shard.partition, &stored);
            assert_eq!(selection.contains(&stored), intersects(&message.key, &own), "{stored}");
        }
    }
    let encoded = parameters.encode();
    let again = parse(&encoded).unwrap().unwrap().parameters;
    // The bounds of an index may change by the rounding of the JSON parser.
    assert_eq!(again, request::ReadParameters { find: again.find.clone(), ..parameters });
    Some(())
}

/// A replay, or the query of an advanced subscriber.
fn history((keys, shard): Shard<'_>, Message { key, parameters, .. }: Message<'_>) -> Option<()> {
    if !key.contains("/@adv/") {
        return accepted(request::replay(keys, shard, &key, parameters))?.map(drop);
    }
    request::cache(keys, shard, &key, parameters, NOW)?.window.iter().for_each(check_window);
    Some(())
}

fn check_window(window: &TimeWindow) {
    for time in [0, NOW, u64::MAX] {
        assert!(!(window.contains(time) && window.is_after(time)));
    }
}

/// A batch has only keys that its own key includes.
fn batch(shard: Shard<'_>, Message { key, parameters, body }: Message<'_>) -> Option<()> {
    let (plane, parser): (_, Parser) =
        if key.contains("@cmd") { (Plane::Command, command) } else { (Plane::Data, read) };
    let batch = accepted(batch::parse(shard, plane, &key, parameters, &body.payload.unwrap_or_default()))?;
    assert!(intersects(&key, &batch.reply_key));
    for (own, parameters, body) in batch.requests {
        assert!(
            key == shard.0.partition(plane, &shard.1.collection, shard.1.partition) || intersects(&key, &own)
        );
        parser(shard, Message { key: own, parameters: &parameters, body });
    }
    Some(())
}

/// The encoding of an accepted put can be sent to readers.
fn plain((keys, shard): Shard<'_>, Message { key, body, .. }: Message<'_>) -> Option<()> {
    wire::check_encoding(&wire::fitting_encoding(body.encoding.repeat(8))).unwrap();
    if let Operation::Put { value, .. } =
        accepted(request::plain(keys, shard, VALUE_BYTES, &key, body))??.operation
    {
        wire::check_encoding(&value.encoding).unwrap();
    }
    Some(())
}

/// A captured key maps to a stored key and back. The encoding holds the keys of the capture, the length of the
/// attachment is its `object_chunks`, and the payload is a stored key that a command may have written.
fn captured(_: Shard<'_>, Message { key, parameters, body }: Message<'_>) -> Option<()> {
    let mut spec = CaptureSpec::new(body.encoding);
    spec.object_chunks = body.attachment.map(|attachment| attachment.len() as u32);
    spec.strip_prefix = Some(body.payload.is_some());
    let capture = Capture::new(&resolve(&[spec], &[]).ok()?[0]).unwrap();
    let selection = capture.selection(&key);
    if let Some(text) = body.payload.as_deref().and_then(|payload| std::str::from_utf8(payload).ok()) {
        capture.keys_of_objects(text);
        let original = text.parse().ok().and_then(|stored| Some((capture.original_key(&stored)?, stored)));
        assert!(
            original
                .is_none_or(|(original, stored)| !intersects(&key, &original) || selection.contains(&stored))
        );
    }
    if !key.contains('*') && intersects(capture.keys(), &key) {
        let stored = capture.stored_key(&key)?;
        assert!(selection.contains(&stored));
        assert_eq!(capture.original_key(&stored), Some(key));
    }
    if let Some(range) = parameters.strip_prefix("_time=") {
        check_window(&TimeWindow::parse(range, NOW)?);
    }
    Some(())
}

/// What a user types for a list: the parameters are a condition, and the encoding is a pattern.
fn typed((keys, shard): Shard<'_>, Message { parameters, body, .. }: Message<'_>) -> Option<()> {
    accepted(keys.matching(Plane::Data, &shard.collection, shard.partition, &body.encoding))?;
    let filter = Filter::default().and(parameters.parse::<Comparison>().ok()?).ok()?;
    assert_eq!(filter.to_string().parse(), Ok(filter));
    Some(())
}

/// The payload is an attachment, a pack, or a reply of any other kind.
fn replied(_: Shard<'_>, Message { key, body, .. }: Message<'_>) -> Option<()> {
    let (payload, encoding) = (body.payload?, body.encoding);
    let attachment = Attachment::decode(&payload)
        .inspect(|it| assert_eq!(Attachment::decode(&it.encode()).as_ref(), Some(it)));
    let changes =
        pack::decode(&payload).inspect(|it| assert_eq!(pack::decode(&pack::encode(it)).as_ref(), Some(it)));
    let writes =
        bulk::decode(&payload).inspect(|it| assert_eq!(bulk::decode(&bulk::encode(it)).as_ref(), Some(it)));
    let _ = reply::decode(Err(ErrorReply { payload: payload.clone(), encoding: encoding.clone() }));
    let numbers = Some(Attachment::default().encode());
    let sample = Sample { key, payload: Some(payload), encoding, attachment: numbers, timestamp: None };
    let _ = (reply::decode_txn(&sample), reply::decode_claimed(&sample));
    let results = batch::decode_results(&sample);
    (attachment.is_some() || changes.is_some() || writes.is_some() || results.is_some()).then_some(())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| text.as_bytes().to_vec()));
    let with = |head: &str, payload: Bytes| [head.as_bytes(), b"\n\n\n", &payload].concat();
    let request = |parameters: &str, payload: Option<Bytes>| {
        let body = Body { payload, ..Body::default() };
        batch::Request { key: key("a/e"), parameters: parameters.to_owned(), body }
    };
    let commands = batch::encode(&[request("op=put;rid=1", Some("1".into())), request("op=increment", None)]);
    let kind = ChangeKind::Put(Value { payload: "v".into(), encoding: "e".into(), attachment: None });
    let change = Change {
        origin: Default::default(),
        key: key("a/e"),
        revision: 2,
        created_revision: 1,
        version: 2,
        expires_unix_ms: 0,
        time: NOW,
        kind,
    };
    let results =
        batch::encode_results([1; 16], &[None, Some(Err(Refusal::new(Code::Busy, "busy").encode()))]);
    let by_parser: [_; PARSERS.len()] = [
        message::commands(),
        [message::reads(), texts(&["odgm/@near/c/0/a/*\nlimit=18446744073709551615"])].concat(),
        texts(&[
            "odgm/@ev/c/0/**\nfrom=1;limit=2;pack=1;end=1",
            "odgm/@ev/c/*/a/@adv/**\n_max=2;_anyke;_time=[now(-1.5s)..now()[",
            "odgm/@ev/**/@adv/pub/1/uhlc/_\n_time=]2030-01-31T12:00:00.5Z%3B1h]",
        ]),
        vec![
            with("odgm/@cmd/c/0\nop=batch", commands),
            with("odgm/c/0/a$*/**\nop=batch", batch::encode(&[request("keys=1", None)])),
        ],
        texts(&["odgm/c/0/a\n\nunknown(4711);non-utf8(c328)\nuser\nvalue", "odgm/c/*/a/e"]),
        texts(&[
            "f/a/b%/c@\n_time=[now(-1h)..]\nf/**\n12",
            "f/**/b$*\n_time=[now(-5m);2u]\nf/*/**\n1\na/b%2Fb",
        ]),
        texts(&["k\n/battery <= 20\na$*/**/*", "k\n\"/a=b\" != idle\n**"]),
        [Attachment::default().encode(), pack::encode(&[change]), results]
            .map(|payload| with("k\n", payload))
            .into(),
    ];
    let select = |(selector, seeds): (u8, Vec<Vec<u8>>)| {
        seeds.into_iter().map(move |seed| [vec![selector], seed].concat())
    };
    (0..).zip(by_parser).flat_map(select).collect()
}
