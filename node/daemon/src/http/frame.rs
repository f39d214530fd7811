//! Encodes a change as a server-sent event. A large value is encoded piece by piece as its caller reads, so the
//! streams share the value, and none holds a copy.

use std::iter;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use odgm_shard_client::Event;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::capture::CapturedNames;
use serde_json::Value;

use super::preview::{self, Preview};
use crate::json;
use crate::topics::Decoded;

/// The bytes of a value in one piece. A multiple of 3, so that base64 needs no padding in between.
const PIECE_BYTES: usize = 12 << 10;

/// Returns a change as JSON, with the member `previous` if it is given.
pub(super) fn change_json(
    collection: &CollectionName,
    captured: &CapturedNames,
    preview: Option<Preview>,
    (mut event, previous): (Event, Option<Value>),
) -> Value {
    let decoded = decode(captured, preview, &mut event);
    let mut shown = decoded.annotate(plain_json(collection, captured, preview, event));
    if let Some(previous) = previous {
        shown["previous"] = previous;
    }
    shown
}

fn decode(captured: &CapturedNames, preview: Option<Preview>, event: &mut Event) -> Decoded {
    let extent = preview::extent(preview, preview::MAX_MESSAGE_IN_JSON);
    if event.deleted {
        Decoded::Unchanged
    } else {
        Decoded::replace(captured, &event.key, &mut event.found, extent)
    }
}

fn plain_json(
    collection: &CollectionName,
    captured: &CapturedNames,
    preview: Option<Preview>,
    mut event: Event,
) -> Value {
    let cut = preview.map(|preview| preview.cut(&mut event.found.value));
    captured.named(&event.key, preview::insert(cut, json::timed_event_json(collection, &event)))
}

/// Returns the pieces of an event's frame.
pub(super) fn pieces(
    collection: &CollectionName,
    captured: &CapturedNames,
    preview: Option<Preview>,
    id: &str,
    mut event: Event,
) -> impl Iterator<Item = Bytes> + use<> {
    let decoded = decode(captured, preview, &mut event);
    let mut rest = if preview.is_none() && event.found.value.len() > PIECE_BYTES {
        std::mem::take(&mut event.found.value)
    } else {
        Bytes::new()
    };
    let start = format!("id: {id}\nevent: {}\ndata: ", json::event_kind(&event));
    let (mut data, is_text) = (
        decoded.annotate(plain_json(collection, captured, preview, event)),
        std::str::from_utf8(&rest).is_ok(),
    );
    let (first, last) = match data.as_object_mut().filter(|_| !rest.is_empty()) {
        None => (format!("{start}{data}\n\n"), None),
        Some(members) => {
            members.remove("value");
            let (others, name) = (data.to_string(), if is_text { "value" } else { "base64" });
            (format!("{start}{{\"{name}\":\""), Some(format!("\",{}\n\n", &others[1..])))
        }
    };
    let value = iter::from_fn(move || {
        let is_inside_character =
            |at: &usize| is_text && rest.get(*at).is_some_and(|byte| byte & 0xc0 == 0x80);
        let end = (1..=rest.len().min(PIECE_BYTES)).rev().find(|at| !is_inside_character(at))?;
        let piece = rest.split_to(end);
        if !is_text {
            return Some(STANDARD.encode(piece).into());
        }
        let quoted = Bytes::from(Value::from(String::from_utf8_lossy(&piece)).to_string());
        Some(quoted.slice(1..quoted.len() - 1))
    });
    iter::once(first.into()).chain(value).chain(last.map(Bytes::from))
}

#[cfg(test)]
mod tests {
    use odgm_shard_client::Found;
    use odgm_shard_protocol::object::Partition;

    use super::*;

    #[test]
    fn the_pieces_form_the_same_json_as_the_whole() {
        let collection = CollectionName::parse("a").unwrap();
        let binary = [vec![b'a'; 2 * PIECE_BYTES], vec![0xff]].concat();
        for value in [Vec::new(), b"small".to_vec(), "\"€\n😀ü".repeat(20_000).into(), binary] {
            let found = Found {
                value: value.into(),
                encoding: "text/plain".into(),
                attachment: Bytes::new(),
                revision: 1,
                created_revision: 1,
                version: 1,
                expires_unix_ms: 0,
                incarnation: [1; 16],
                timestamp: None,
            };
            let event = Event { partition: Partition(0), key: "o".parse().unwrap(), deleted: false, found };
            let pieces: Vec<_> =
                pieces(&collection, &CapturedNames::default(), None, "7", event.clone()).collect();
            assert!(pieces.iter().all(|piece| piece.len() <= 2 * PIECE_BYTES));
            let frame = String::from_utf8(pieces.concat()).unwrap();
            let data = frame.strip_prefix("id: 7\nevent: put\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
            assert_eq!(
                serde_json::from_str::<Value>(data).unwrap(),
                json::timed_event_json(&collection, &event)
            );
        }
    }
}
