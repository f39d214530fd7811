//! Events as server-sent events. The id of each is the position in all partitions, so `Last-Event-ID` resumes the
//! stream at any node, without a gap or a repetition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use odgm_shard_client::{ClientError, Place, Resumed};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::capture::CapturedNames;
use tokio::sync::watch;
use tokio::time::timeout;

use super::body::streamed;
use super::error::{HttpError, Result};
use super::frame;
use super::headers::{invalid, single};
use super::preview::{self, Preview};
use super::seats::{Kind, Occupied, Seat};
use super::site::Site;
use super::target::{Objects, Parameters};
use crate::clients::access::Access;

/// An idle stream repeats its id at this interval, which keeps proxies from closing it and detects a lost caller.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The range of the delay after which a caller that was sent away connects again, in milliseconds.
const BUSY_RETRY_MS: std::ops::Range<u32> = 2_000..6_000;
/// The headers of a stream. The second one makes nginx pass each event on at once.
const HEADERS: [(HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "text/event-stream"), (HeaderName::from_static("x-accel-buffering"), "no")];

type Places = BTreeMap<Partition, Place>;
type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

struct Events {
    collection: CollectionName,
    captured: CapturedNames,
    preview: Option<Preview>,
    watch: Resumed<'static>,
    /// The stream ends when the users or roles change, so that its caller logs in again.
    access: watch::Receiver<Option<Access>>,
    _seat: Occupied,
}

pub(super) async fn stream(
    site: &Site,
    seat: &Arc<Seat>,
    objects: Objects,
    mut parameters: Parameters,
    (headers, access): (&HeaderMap, watch::Receiver<Option<Access>>),
) -> Result<Response> {
    let from = parameters.remove("from").filter(|from| from != "now").map(|from| from.parse::<u64>());
    let from = from.transpose().map_err(|_| invalid("from must be a revision or now"))?;
    let preview = Preview::take(&mut parameters, preview::MAX_IN_JSON)?;
    if !parameters.is_empty() {
        return Err(invalid("an event stream takes only the parameters from and preview"));
    }
    let resumed = resumed_places(headers)?;
    let place = |partition| match &resumed {
        Some(places) => places.get(&partition).cloned(),
        None => from.map(|next| Place { next: next.max(1), incarnation: None }),
    };
    // One object is watched in its own partition, whichever the path names.
    let partition = objects.partition.filter(|_| objects.object().is_none());
    let Objects { collection, pattern, captured, .. } = objects;
    let opening = async {
        let seat = seat.occupy(Kind::EventStreams)?;
        Result::Ok((seat, site.watcher.watch_from(&collection, &pattern, partition, place).await?))
    };
    let (seat, watch) = match opening.await {
        Err(HttpError { refusal, .. }) if refusal.code.retry() => {
            return Ok(retry_later(&refusal, resumed.as_ref()));
        }
        opened => opened?,
    };
    let mut first = format!("retry: 1000\nid: {}\n\n", encode_id(watch.places()));
    if resumed.is_some_and(|places| watch.places().keys().any(|partition| !places.contains_key(partition))) {
        let gap = Refusal::new(Code::Compacted, "Last-Event-ID has no position in some of the partitions");
        first.push_str(&refusal_frame("compacted", &gap));
    }
    metrics::counter!("odgm_http_event_streams_total").increment(1);
    let events = Events { collection, captured, preview, watch, access, _seat: seat };
    let rest = stream::unfold(Some(events), async |events| {
        let mut events = events?;
        let (frame, continues) = events.next_frame().await?;
        Some((stream::iter(frame), continues.then_some(events)))
    });
    Ok((HEADERS, streamed(first.into(), rest.flatten())).into_response())
}

/// Returns a stream that ends at once, because an `EventSource` never connects again after a status other than 200.
fn retry_later(refusal: &Refusal, resumed: Option<&Places>) -> Response {
    let id = resumed.map(|places| format!("id: {}\n", encode_id(places))).unwrap_or_default();
    let frame =
        format!("retry: {}\n{id}{}", rand::random_range(BUSY_RETRY_MS), refusal_frame("busy", refusal));
    (HEADERS, [(header::RETRY_AFTER, "2"), (header::CONNECTION, "close")], frame).into_response()
}

impl Events {
    /// Returns the pieces of the next frame, and whether the stream continues after it.
    async fn next_frame(&mut self) -> Option<(Pieces, bool)> {
        let selected = async {
            loop {
                match self.watch.next().await {
                    Ok(Some((_, event))) if !self.captured.selects(&event.key) => {}
                    next => return next,
                }
            }
        };
        let next = tokio::select! {
            biased;
            _ = self.access.changed() => return None,
            next = timeout(KEEP_ALIVE, selected) => next,
        };
        let id = encode_id(self.watch.places());
        let (frame, continues) = match next {
            Ok(Ok(next)) => {
                let pieces = frame::pieces(&self.collection, &self.captured, self.preview, &id, next?.1);
                metrics::counter!("odgm_http_events_total").increment(1);
                return Some((Box::new(pieces), true));
            }
            Ok(Err(ClientError::Refused(gap))) if gap.code == Code::Compacted => {
                (refusal_frame("compacted", &gap), true)
            }
            Ok(Err(error)) => match HttpError::from(error).refusal {
                refusal if refusal.code.retry() => (format!(": {}\n\n", refusal.code.name()), true),
                refusal => (refusal_frame("refused", &refusal), false),
            },
            Err(_) => (format!("id: {id}\n\n"), true),
        };
        Some((Box::new(std::iter::once(frame.into())), continues))
    }
}

/// Returns the positions in `Last-Event-ID`.
pub(super) fn resumed_places(headers: &HeaderMap) -> Result<Option<Places>> {
    let id = single(headers, &HeaderName::from_static("last-event-id"))?;
    id.map(|id| decode_id(id).ok_or_else(|| invalid("invalid Last-Event-ID"))).transpose()
}

fn refusal_frame(event: &str, refusal: &Refusal) -> String {
    format!("event: {event}\ndata: {}\n\n", String::from_utf8_lossy(&refusal.encode().payload))
}

/// Lists the next revision of each partition, separated by dots. A revision is preceded by `INCARNATION-` if its
/// incarnation differs from the previous one. A partition without a position has an empty field.
pub(super) fn encode_id(places: &Places) -> String {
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
