//! Many independent requests in one query: `op=batch`.
//!
//! Both payloads use zenoh-ext's serialization. A request is
//! `(u8 format = 1, [(str key, str parameters, str encoding, bytes payload, bytes attachment)])`, where `key` is
//! `{object}[/{entry}]`. A reply is
//! `(u8 format = 1, bytes clock, [(u8 status, u64 time, str encoding, bytes payload, bytes attachment)])`.
//!
//! Access control sees only the key of a query. So a batch on a pattern may name only keys that the pattern includes,
//! and its plane decides whether it has commands or reads. Roles do not distinguish partitions, so a batch
//! with [`NODE_SCOPE`] may name the objects of all of them.

use bytes::{BufMut, Bytes, BytesMut};
use odgm_transport::KeyExpr;
use odgm_transport::session::{ErrorReply, Reply, Sample, Timestamp};

use super::command::Body;
use super::keys::{Keys, Plane, ShardAddress};
use super::pack::put_key;
use super::parameters::{ParameterParser, shown};
use super::refusal::{Code, Refusal};
use super::serialized::{Rest, put_length, put_sequence};
use crate::object::{ObjectKey, Partition};

/// Maximum number of requests in a batch.
pub const MAX_REQUESTS: usize = 1024;
/// Size of the values in a reply beyond which further reads are refused as `BUSY`.
pub const MAX_REPLY_BYTES: usize = 8 << 20;
/// The parameter that marks a batch.
pub const PARAMETER: &str = "op=batch";
/// The parameter of a batch for all partitions that the receiving node serves.
pub const NODE_SCOPE: &str = "scope=node";
/// The first cluster format in which all nodes accept [`NODE_SCOPE`].
pub const NODE_SCOPE_FORMATS: u32 = 6;

const FORMAT: u8 = 1;
const SUCCEEDED: u8 = 0;
const REFUSED: u8 = 1;
const UNANSWERED: u8 = 2;
/// Approximate size of a request or result without its body.
const OVERHEAD_BYTES: usize = 128;
/// Smaller parts are copied, so that a value does not keep its whole batch in memory.
const SHARE_BYTES: usize = 16 << 10;

/// One request of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The key.
    pub key: ObjectKey,
    /// The parameters that the request would have on its own.
    pub parameters: String,
    /// The payload, encoding and attachment. An empty part counts as absent.
    pub body: Body,
}

/// A parsed batch.
#[derive(Debug)]
pub struct Batch {
    /// The requests, each with the key that it would have on its own.
    pub requests: Vec<(KeyExpr<'static>, String, Body)>,
    /// A concrete key that the query includes.
    pub reply_key: KeyExpr<'static>,
}

/// Returns whether a query with these parameters is a batch.
pub fn is_batch(parameters: &str) -> bool {
    parameters.split(';').any(|pair| pair == PARAMETER)
}

/// Encodes the payload of a batch.
pub fn encode(requests: &[Request]) -> Bytes {
    let size = |request: &Request| OVERHEAD_BYTES + request.body.payload.as_ref().map_or(0, Bytes::len);
    let mut bytes = BytesMut::with_capacity(requests.iter().map(size).sum());
    bytes.put_u8(FORMAT);
    put_length(&mut bytes, requests.len());
    for Request { key, parameters, body } in requests {
        put_key(&mut bytes, key);
        put_sequence(&mut bytes, parameters.as_bytes());
        put_body(&mut bytes, &body.encoding, body.payload.as_deref(), body.attachment.as_deref());
    }
    bytes.freeze()
}

/// Parses a batch. The parameters and bodies of its requests are not checked yet.
///
/// # Errors
/// Returns a refusal that states what is invalid. No request of the batch may then run.
pub fn parse(
    shard: (&Keys, &ShardAddress),
    plane: Plane,
    key: &KeyExpr<'static>,
    parameters: &str,
    payload: &Bytes,
) -> Result<Batch, Refusal> {
    parse_with_partitions(shard, plane, key, parameters, payload).map(|(batch, _)| batch)
}

/// Like [`parse`], and also returns the partition that each request is for.
///
/// # Errors
/// See [`parse`].
pub fn parse_with_partitions(
    (keys, shard): (&Keys, &ShardAddress),
    plane: Plane,
    key: &KeyExpr<'static>,
    parameters: &str,
    payload: &Bytes,
) -> Result<(Batch, Vec<Partition>), Refusal> {
    let mut parser = ParameterParser::new(parameters)?;
    parser.text("op");
    let is_for_node = match parser.text("scope") {
        None => false,
        Some(_) if plane == Plane::Near => return Err(Refusal::parameter("a batch on @near has no scope")),
        Some(scope) if scope == "node" => true,
        Some(scope) => return Err(Refusal::parameter(format!("scope is {}, must be node", shown(&scope)))),
    };
    parser.finish(PARAMETER)?;
    let partition = keys.partition(plane, &shard.collection, shard.partition);
    let pattern = match key.as_str().strip_prefix(partition.as_str()) {
        Some("") => None,
        Some(rest) if rest.starts_with('/') => Some(key),
        _ => return Err(Refusal::key("a batch needs a concrete collection and partition")),
    };
    let malformed = || {
        Refusal::parameter(
            "the payload of a batch must be the serialization of \
             (u8 1, [(str key, str parameters, str encoding, bytes payload, bytes attachment)])",
        )
    };
    let mut rest = Rest::of(payload);
    let count = take_format(&mut rest).and_then(|()| rest.take_length()).ok_or_else(malformed)?;
    if count > MAX_REQUESTS {
        let message = format!("the batch has {count} requests, the limit is {MAX_REQUESTS}");
        return Err(Refusal::new(Code::TooLarge, message).with("limit", MAX_REQUESTS));
    }
    let (mut requests, mut owners) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let mut reply_key = pattern.is_none().then_some(partition);
    for index in 0..count {
        let mut take = || Some((rest.take_text()?, rest.take_text()?, take_body(payload, &mut rest)?));
        let (name, parameters, body) = take().ok_or_else(malformed)?;
        let object: ObjectKey = name.parse().map_err(|error| Refusal::from(error).with("request", index))?;
        let key_in = |partition| keys.object(plane, &shard.collection, partition, &object);
        if pattern.is_some_and(|pattern| !pattern.includes(&key_in(shard.partition))) {
            let message = format!("the key of the batch does not include {}", shown(name));
            return Err(Refusal::new(Code::Forbidden, message).with("request", index));
        }
        reply_key.get_or_insert_with(|| key_in(shard.partition));
        let owner = if is_for_node {
            keys.partitioner().partition(&object.object, shard.partitions)
        } else {
            shard.partition
        };
        owners.push(owner);
        requests.push((key_in(owner), parameters.to_owned(), body));
    }
    match reply_key.filter(|_| count > 0) {
        _ if !rest.is_empty() => Err(malformed()),
        None => Err(Refusal::parameter("the batch has no requests")),
        Some(reply_key) => Ok((Batch { reply_key, requests }, owners)),
    }
}

/// Encodes the payload of a reply. `None` stands for a request that ended without a reply. If the results
/// of other partitions have other clock ids, the reply lists one for each result.
pub fn encode_results(clock: [u8; 16], results: &[Option<Reply>]) -> Bytes {
    let values: usize = results.iter().flatten().flatten().map(Sample::size).sum();
    let mut bytes = BytesMut::with_capacity(values + OVERHEAD_BYTES * results.len());
    bytes.put_u8(FORMAT);
    let clocks = results
        .iter()
        .map(|result| result.iter().flatten().find_map(|it| it.timestamp).map_or(clock, |it| it.clock));
    match clocks.clone().all(|own| own == clock) {
        true => put_sequence(&mut bytes, &clock),
        false => put_sequence(&mut bytes, Vec::from_iter(clocks).as_flattened()),
    }
    put_length(&mut bytes, results.len());
    for result in results {
        let (status, time, encoding, payload, attachment) = match result {
            Some(Ok(Sample { payload, encoding, attachment, timestamp, .. })) => {
                let time = timestamp.map_or(0, |timestamp| timestamp.time);
                (SUCCEEDED, time, encoding.as_str(), payload.as_deref(), attachment.as_deref())
            }
            Some(Err(error)) => (REFUSED, 0, error.encoding.as_str(), Some(&error.payload[..]), None),
            None => (UNANSWERED, 0, "", None, None),
        };
        bytes.put_u8(status);
        bytes.put_u64_le(time);
        put_body(&mut bytes, encoding, payload, attachment);
    }
    bytes.freeze()
}

/// Decodes the reply to a batch. Every sample gets the key of the reply. Returns `None` if it is malformed.
pub fn decode_results(reply: &Sample) -> Option<Vec<Option<Reply>>> {
    let payload = reply.payload.as_ref()?;
    let mut rest = Rest::of(payload);
    take_format(&mut rest)?;
    let (clocks, []) = rest.take_sequence()?.as_chunks() else { return None };
    let count = rest.take_length().filter(|count| *count <= MAX_REQUESTS)?;
    let result = |index| {
        let clock = *clocks.get(if clocks.len() == 1 { 0 } else { index })?;
        let (status, time) = (rest.take(1)?[0], rest.take_u64()?);
        let Body { payload, encoding, attachment } = take_body(payload, &mut rest)?;
        let (payload, timestamp) = (payload.unwrap_or_default(), Some(Timestamp { time, clock }));
        match status {
            SUCCEEDED => Some(Some(Ok(Sample {
                key: reply.key.clone(),
                payload: Some(payload),
                encoding,
                attachment,
                timestamp,
            }))),
            REFUSED => Some(Some(Err(ErrorReply { payload, encoding }))),
            UNANSWERED => Some(None),
            _ => None,
        }
    };
    let results = (0..count).map(result).collect::<Option<_>>()?;
    rest.is_empty().then_some(results)
}

fn take_format(rest: &mut Rest<'_>) -> Option<()> {
    (rest.take(1)? == [FORMAT]).then_some(())
}

fn put_body(bytes: &mut BytesMut, encoding: &str, payload: Option<&[u8]>, attachment: Option<&[u8]>) {
    put_sequence(bytes, encoding.as_bytes());
    put_sequence(bytes, payload.unwrap_or_default());
    put_sequence(bytes, attachment.unwrap_or_default());
}

fn take_body(whole: &Bytes, rest: &mut Rest<'_>) -> Option<Body> {
    let part = |part: &[u8]| match part.len() {
        0 => None,
        1..SHARE_BYTES => Some(Bytes::copy_from_slice(part)),
        _ => Some(whole.slice_ref(part)),
    };
    let encoding = rest.take_text()?.to_owned();
    Some(Body { encoding, payload: part(rest.take_sequence()?), attachment: part(rest.take_sequence()?) })
}
