//! Events as server-sent events. The id of each is the position in all partitions, so `Last-Event-ID` resumes the
//! stream at any node, without a gap or a repetition.
//!
//! A stream is `stale` while partitions are unavailable. It continues as long as any of them responds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use odgm_shard_client::{ClientError, Event, Place, PreviousValues, Resumed};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::capture::CapturedNames;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::body::streamed;
use super::error::{HttpError, Result};
use super::event_id::{Places, decode_id, encode_id, resumed_places};
use super::headers::invalid;
use super::preview::{self, Preview};
use super::reach::{Probed, Reach};
use super::seats::{Kind, Occupied, Seat};
use super::site::Site;
use super::target::{Objects, Parameters, take_flag};
use super::{frame, past};
use crate::clients::access::Access;
use crate::json::event_kind;

/// A stream repeats its id at this interval, which keeps proxies from closing it and detects a lost caller.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The same with `heartbeat=1`, which adds the state as an event, because an `EventSource` reports nothing else.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The interval at which a stream reads the results of its probes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The range of the delay after which a caller that was sent away connects again, in milliseconds.
const BUSY_RETRY_MS: std::ops::Range<u32> = 2_000..6_000;
/// The headers of a stream. The second one makes nginx pass each event on at once.
const HEADERS: [(HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "text/event-stream"), (HeaderName::from_static("x-accel-buffering"), "no")];

type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

/// The parameters and headers of a request for a stream.
struct Options {
    from: Option<u64>,
    resumed: Option<Places>,
    preview: Option<Preview>,
    has_heartbeat: bool,
    wants_previous: bool,
}

struct Events {
    site: Arc<Site>,
    collection: CollectionName,
    captured: CapturedNames,
    preview: Option<Preview>,
    has_heartbeat: bool,
    watch: Resumed<'static>,
    previous: Option<PreviousValues>,
    probed: Probed,
    /// What the caller was last told.
    reported: Reach,
    /// The partitions that have been unavailable since the stream began, so it has no position from which to replay.
    unplaced: BTreeSet<Partition>,
    check_at: Instant,
    repeat_at: Instant,
    /// The stream ends when the users or roles change, so that its caller logs in again.
    access: watch::Receiver<Option<Access>>,
    _seat: Occupied,
}

pub(super) async fn stream(
    site: &Arc<Site>,
    seat: &Arc<Seat>,
    objects: Objects,
    parameters: Parameters,
    (headers, access): (&HeaderMap, watch::Receiver<Option<Access>>),
) -> Result<Response> {
    let Options { from, resumed, preview, has_heartbeat, wants_previous } =
        Options::parse(parameters, headers)?;
    if wants_previous {
        Box::pin(past::check_previous(&site.client, &objects)).await?;
    }
    let previous = wants_previous.then(|| past::previous_values(&site.client, &objects)).transpose()?;
    let place = |partition| match &resumed {
        Some(places) => places.get(&partition).cloned(),
        None => from.map(|next| Place { next: next.max(1), incarnation: None }),
    };
    // One object is watched in its own partition, whichever the path names.
    let partition = objects.partition.filter(|_| objects.object().is_none());
    let Objects { collection, pattern, captured, .. } = objects;
    let opening = async {
        let seat = seat.occupy(Kind::EventStreams)?;
        let watch = site.watcher.watch_from(&collection, &pattern, partition, place).await?;
        let probed = site.probes.of(&collection, watch.places().keys().copied().collect()).await;
        let reach = probed.reach();
        match reach.outage() {
            Some(outage) if !reach.is_partial() => Err(HttpError::from(outage)),
            _ => Ok((seat, watch, probed)),
        }
    };
    let (seat, watch, probed) = match opening.await {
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
    let mut events = Events {
        site: site.clone(),
        collection,
        captured,
        preview,
        has_heartbeat,
        watch,
        previous,
        probed,
        reported: Reach::default(),
        unplaced: BTreeSet::new(),
        check_at: Instant::now(),
        repeat_at: Instant::now(),
        access,
        _seat: seat,
    };
    first.push_str(&events.check(Instant::now()));
    let rest = stream::unfold(Some(events), async |events| {
        let mut events = events?;
        let (frame, continues) = events.next_frame().await?;
        Some((stream::iter(frame), continues.then_some(events)))
    });
    Ok((HEADERS, streamed(first.into(), rest.flatten())).into_response())
}

impl Options {
    fn parse(mut parameters: Parameters, headers: &HeaderMap) -> Result<Self> {
        let from = parameters.remove("from").filter(|from| from != "now").map(|from| from.parse::<u64>());
        let from = from.transpose().map_err(|_| invalid("from must be a revision or now"))?;
        let preview = Preview::take(&mut parameters, preview::MAX_IN_JSON)?;
        let has_heartbeat = take_flag(&mut parameters, "heartbeat")?;
        let wants_previous = take_flag(&mut parameters, "previous")?;
        if wants_previous && preview.is_none() {
            return Err(invalid("in an event stream, previous needs the parameter preview"));
        }
        let id = parameters.remove("after").filter(|id| !id.is_empty());
        let in_url = id
            .map(|id| decode_id(&id).ok_or_else(|| invalid("after must be the id of an event")))
            .transpose()?;
        if !parameters.is_empty() {
            return Err(invalid(
                "an event stream takes only the parameters after, from, heartbeat, preview and previous",
            ));
        }
        // An `EventSource` reconnects to its first URL, with the newer id in the header.
        Ok(Options {
            from,
            resumed: resumed_places(headers)?.or(in_url),
            preview,
            has_heartbeat,
            wants_previous,
        })
    }
}

/// Returns a stream that ends at once, because an `EventSource` never connects again after a status other than 200.
fn retry_later(refusal: &Refusal, resumed: Option<&Places>) -> Response {
    (HEADERS, [(header::RETRY_AFTER, "2"), (header::CONNECTION, "close")], busy_frame(refusal, resumed))
        .into_response()
}

fn busy_frame(refusal: &Refusal, places: Option<&Places>) -> String {
    let id = places.map(|places| format!("id: {}\n", encode_id(places))).unwrap_or_default();
    format!("retry: {}\n{id}{}", rand::random_range(BUSY_RETRY_MS), refusal_frame("busy", refusal))
}

impl Events {
    /// Returns the pieces of the next frames, which may be none, and whether the stream continues after them.
    async fn next_frame(&mut self) -> Option<(Pieces, bool)> {
        let next = tokio::select! {
            biased;
            _ = self.access.changed() => return None,
            () = sleep_until(self.check_at) => None,
            next = self.watch.next() => Some(next),
        };
        let (pieces, continues) = match next {
            None => (whole(self.check(Instant::now())), true),
            Some(Ok(next)) => match self.change(next?.1).await {
                Ok(pieces) => (pieces, true),
                // Without a new id, the caller resumes before this change.
                Err(HttpError { refusal, .. }) if refusal.code.retry() => {
                    (whole(busy_frame(&refusal, None)), false)
                }
                Err(HttpError { refusal, .. }) => (whole(refusal_frame("refused", &refusal)), false),
            },
            Some(Err(error)) => {
                let (frame, continues) = self.failure(error).await;
                (whole(frame), continues)
            }
        };
        // The gap precedes the first id that would hide it from a caller that reconnects.
        Some((Box::new(self.gap().into_iter().chain(pieces)), continues))
    }

    async fn change(&mut self, event: Event) -> Result<Pieces> {
        if !self.captured.selects(&event.key) {
            return Ok(whole(String::new()));
        }
        metrics::counter!("odgm_http_events_total").increment(1);
        let id = encode_id(self.watch.places());
        let Some(values) = &mut self.previous else {
            return Ok(Box::new(frame::pieces(&self.collection, &self.captured, self.preview, &id, event)));
        };
        let (kind, previous) = (event_kind(&event), Box::pin(values.of(&event)).await?);
        let previous = past::previous_member(&self.captured, self.preview, &event.key, previous);
        let data = frame::change_json(&self.collection, &self.captured, self.preview, (event, previous));
        Ok(whole(format!("id: {id}\nevent: {kind}\ndata: {data}\n\n")))
    }

    /// Returns the frame for an error of the watch, and whether the stream continues after it.
    async fn failure(&mut self, error: ClientError) -> (String, bool) {
        let refusal = HttpError::from(error).refusal;
        if refusal.code == Code::Compacted {
            // A new incarnation may have other partitions.
            let partitions = self.watch.places().keys().copied().collect();
            self.probed = self.site.probes.of(&self.collection, partitions).await;
            return (refusal_frame("compacted", &refusal), true);
        }
        if !refusal.code.retry() {
            return (refusal_frame("refused", &refusal), false);
        }
        let reach = self.probed.reach();
        if reach.is_partial() {
            return (String::new(), true);
        }
        (busy_frame(&reach.outage().unwrap_or(*refusal), Some(self.watch.places())), false)
    }

    /// Returns the frame that is due, if the state has changed or must be repeated.
    fn check(&mut self, now: Instant) -> String {
        self.check_at = now + CHECK_INTERVAL;
        let reach = self.probed.reach();
        let has_changed = reach.unavailable != self.reported.unavailable;
        if !has_changed && now < self.repeat_at {
            return String::new();
        }
        self.repeat_at = now + if self.has_heartbeat { HEARTBEAT } else { KEEP_ALIVE };
        self.unplaced.extend(reach.unavailable.iter().filter(|it| !has_position(self.watch.places(), **it)));
        self.reported = reach;
        let state = match self.reported.outage() {
            Some(outage) => refusal_frame("stale", &outage),
            None if has_changed || self.has_heartbeat => "event: live\ndata: {}\n\n".to_owned(),
            None => "\n".to_owned(),
        };
        format!("id: {}\n{state}", encode_id(self.watch.places()))
    }

    /// Reports the partitions that have just got their first position. Other nodes may have changed them before.
    fn gap(&mut self) -> Option<Bytes> {
        let before = self.unplaced.len();
        self.unplaced.retain(|partition| !has_position(self.watch.places(), *partition));
        (self.unplaced.len() < before).then(|| {
            let gap = Refusal::new(Code::Compacted, "a partition was unavailable when the stream began");
            refusal_frame("compacted", &gap).into()
        })
    }
}

fn has_position(places: &Places, partition: Partition) -> bool {
    places.get(&partition).is_some_and(|place| place.next > 0)
}

fn whole(frame: String) -> Pieces {
    Box::new((!frame.is_empty()).then(|| Bytes::from(frame)).into_iter())
}

fn refusal_frame(event: &str, refusal: &Refusal) -> String {
    format!("event: {event}\ndata: {}\n\n", String::from_utf8_lossy(&refusal.encode().payload))
}
