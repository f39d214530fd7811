//! Events as server-sent events. The id of each is the position in all partitions, so `Last-Event-ID` resumes the
//! stream at any node, without a gap or a repetition.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use odgm_shard::client::{ClientError, Place, Resumed};
use odgm_shard::object::{CollectionName, Partition};
use odgm_shard::protocol::{Code, Refusal};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::timeout;

use super::error::{HttpError, Result};
use super::site::Site;
use super::target::{Objects, Parameters};
use crate::access::Access;
use crate::output;

/// An idle stream repeats its id at this interval, which keeps proxies from closing it and detects a lost caller.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

type Places = BTreeMap<Partition, Place>;

struct Events {
    collection: CollectionName,
    watch: Resumed<'static>,
    /// The stream ends when the users or roles change, so that its caller logs in again.
    access: watch::Receiver<Option<Access>>,
    _permit: OwnedSemaphorePermit,
}

pub(super) async fn stream(
    site: &Site,
    objects: Objects,
    mut parameters: Parameters,
    (headers, access): (&HeaderMap, watch::Receiver<Option<Access>>),
) -> Result<Response> {
    let from = parameters.remove("from").filter(|from| from != "now").map(|from| from.parse::<u64>());
    let from = from.transpose().map_err(|_| invalid("from must be a revision or now"))?;
    if !parameters.is_empty() {
        return Err(invalid("an event stream takes only the parameter from"));
    }
    let resumed = headers.get("last-event-id").map(|id| id.to_str().ok().and_then(decode_id));
    let resumed = resumed.map(|places| places.ok_or_else(|| invalid("invalid Last-Event-ID"))).transpose()?;
    let place = |partition| match &resumed {
        Some(places) => places.get(&partition).cloned(),
        None => from.map(|next| Place { next: next.max(1), incarnation: None }),
    };
    let Objects { collection, pattern, partition, .. } = objects;
    let permit = site.open_stream()?;
    let watch = site.client.watch_from(&collection, &pattern, partition, place).await?;
    let mut first = format!("retry: 1000\nid: {}\n\n", encode_id(watch.places()));
    if resumed.is_some_and(|places| watch.places().keys().any(|partition| !places.contains_key(partition))) {
        let gap = Refusal::new(Code::Compacted, "Last-Event-ID has no position in some of the partitions");
        first.push_str(&refusal_frame("compacted", &gap));
    }
    let events = Events { collection, watch, access, _permit: permit };
    let rest = stream::unfold(Some(events), async |events| {
        let mut events = events?;
        let (frame, continues) = events.next_frame().await?;
        Some((frame, continues.then_some(events)))
    });
    let body = Body::from_stream(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>));
    Ok(([(header::CONTENT_TYPE, "text/event-stream")], body).into_response())
}

impl Events {
    /// Returns the next frame, and whether the stream continues after it.
    async fn next_frame(&mut self) -> Option<(String, bool)> {
        let next = tokio::select! {
            biased;
            _ = self.access.changed() => return None,
            next = timeout(KEEP_ALIVE, self.watch.next()) => next,
        };
        let id = encode_id(self.watch.places());
        Some(match next {
            Ok(Ok(next)) => {
                let (_, event) = next?;
                let (kind, data) =
                    (output::event_kind(&event), output::timed_event_json(&self.collection, &event));
                (format!("id: {id}\nevent: {kind}\ndata: {data}\n\n"), true)
            }
            Ok(Err(ClientError::Refused(gap))) if gap.code == Code::Compacted => {
                (refusal_frame("compacted", &gap), true)
            }
            Ok(Err(error)) => match HttpError::from(error).refusal {
                refusal if refusal.code.retry() => (format!(": {}\n\n", refusal.code.name()), true),
                refusal => (refusal_frame("refused", &refusal), false),
            },
            Err(_) => (format!("id: {id}\n\n"), true),
        })
    }
}

fn refusal_frame(event: &str, refusal: &Refusal) -> String {
    format!("event: {event}\ndata: {}\n\n", String::from_utf8_lossy(&refusal.encode().payload))
}

/// Lists the next revision of each partition, separated by dots. A revision is preceded by `INCARNATION-` if its
/// incarnation differs from the previous one. A partition without a position has an empty field.
fn encode_id(places: &Places) -> String {
    let (mut id, mut position, mut incarnation) = (String::new(), 0, None);
    for (Partition(partition), place) in places.iter().filter(|(_, place)| place.next > 0) {
        id.extend((position..*partition).map(|_| '.'));
        if place.incarnation.as_deref() != incarnation {
            incarnation = place.incarnation.as_deref();
            id.extend([incarnation.unwrap_or_default(), "-"]);
        }
        id.push_str(&place.next.to_string());
        position = *partition;
    }
    id
}

fn decode_id(id: &str) -> Option<Places> {
    let (mut places, mut incarnation) = (Places::new(), "");
    for (partition, field) in (0..).zip(id.split('.')).filter(|(_, field)| !field.is_empty()) {
        let next;
        (incarnation, next) = field.split_once('-').unwrap_or((incarnation, field));
        if !matches!(incarnation.len(), 0 | 32) || !incarnation.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let (next, incarnation) = (next.parse().ok()?, Some(incarnation).filter(|it| !it.is_empty()));
        places.insert(Partition(partition), Place { next, incarnation: incarnation.map(str::to_owned) });
    }
    Some(places)
}

fn invalid(message: &str) -> HttpError {
    HttpError::new(Code::InvalidParameter, message)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn ids_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        let incarnations = [None, Some("a".repeat(32)), Some("0".repeat(32))];
        for _ in 0..1000 {
            let place = |_| {
                let incarnation = incarnations[random.random_range(0..3)].clone();
                (
                    Partition(random.random_range(0..6)),
                    Place { next: random.random_range(1..20), incarnation },
                )
            };
            let places: Places = (0..4).map(place).collect();
            assert_eq!(decode_id(&encode_id(&places)), Some(places));
        }
        assert_eq!(decode_id("abc-1"), None);
    }
}
