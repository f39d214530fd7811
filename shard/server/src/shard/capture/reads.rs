//! Gets on captured keys, answered as a zenoh storage does: one sample per key, and no reply for an absent
//! key. An error reply means that the query is invalid or that its result is incomplete.

use std::sync::Arc;

use futures_util::future::{join, join_all};
use odgm_shard_protocol::model::TopicMark;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::{Plane, Refusal};
use odgm_storage::data::Direction;
use odgm_transport::session::{Query, Reply, Sample, Timestamp};
use odgm_transport::time_window::TimeWindow;
use odgm_transport::timer::BoxFuture;
use odgm_transport::{KeyExpr, Session};
use tokio_util::sync::CancellationToken;

use super::earlier::{EarlierGet, EarlierRead};
use super::inbox::{CaptureInbox, Get};
use super::wanted::{Wanted, parameter};
use super::{rmw, series};
use crate::Error;
use crate::cluster::capture::Capture;
use crate::containment::contain;
use crate::ntp::unix_ms;
use crate::replication::MaintainedBy;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;
use crate::shard::refusal;
use crate::state::{ChangeKind, HistoryBounds, ObjectView};

/// Budget used by a get in addition to its selector.
const GET_OVERHEAD_BYTES: usize = 512;

const INCOMPLETE: &str =
    "the range begins before the retained history, so samples may be missing: see events.retain";

/// A stored key with its value, or `None` for a delete, and the commit time.
type Row = (ObjectKey, Option<Value>, u64);
type Rows<'a> = Box<dyn Iterator<Item = crate::Result<Row>> + 'a>;

impl<R: Runtime> RequestHandler<R> {
    /// Queues a query if it may concern this partition. Never waits.
    pub(super) fn offer_captured(&self, inbox: &CaptureInbox, capture: &Arc<Capture>, query: Query) {
        // A query with a payload calls a service of another application.
        if query.payload.as_ref().is_some_and(|payload| !payload.is_empty()) {
            return;
        }
        let subscribed = query.key.strip_suffix("/@adv/**");
        // A query for the cache of one publisher is left to that publisher.
        if subscribed.is_none() && query.key.contains("/@adv/") && !capture.keys().contains("/@adv/") {
            return;
        }
        let Ok(keys) =
            subscribed.map_or_else(|| Ok(query.key.clone()), |keys| KeyExpr::try_from(keys.to_owned()))
        else {
            return;
        };
        let is_for_subscriber = subscribed.is_some();
        let (shard, is_wild) = (self.encoder.shard(), keys.contains('*'));
        let is_own =
            |key: &ObjectKey| capture.partitioner.partition(&key.object, shard.partitions) == shard.partition;
        let key = (!is_wild).then(|| capture.stored_key(&keys)).flatten().filter(is_own);
        if !is_wild && key.is_none() {
            return;
        }
        match self.budget.reserve(query.key.len() + query.parameters.len() + GET_OVERHEAD_BYTES) {
            Some(_reservation) => inbox.offer_get(Get {
                capture: capture.clone(),
                query,
                keys,
                key,
                is_for_subscriber,
                arrived: R::wall_clock(),
                _reservation,
            }),
            None => self.refuse(Plane::Data, query, refusal::busy("too many requests in flight")),
        }
    }

    /// Answers gets after one barrier.
    pub(super) async fn answer_captured(
        self: Arc<Self>,
        session: Arc<dyn Session>,
        inbox: Arc<CaptureInbox>,
        gets: Vec<Get>,
        stop: CancellationToken,
    ) {
        let timeout = self.limits.borrow().timeout;
        let this = self.clone();
        let barrier: BoxFuture<'static, _> = Box::pin(async move {
            this.state.read_barrier().await?;
            this.horizon.linearizable::<R>(&this.state, &this.deadlines).await
        });
        let barrier = R::timeout(timeout, barrier);
        let Some(passed) = stop.run_until_cancelled(barrier).await else { return };
        let horizon = match passed.unwrap_or(Err(Error::Timeout(timeout))) {
            Ok(horizon) => horizon,
            Err(error) => {
                let refused = refusal::of(error);
                return gets.into_iter().for_each(|get| self.refuse(Plane::Data, get.query, refused.clone()));
            }
        };
        let (points, streams): (Vec<Get>, Vec<Get>) = gets.into_iter().partition(|get| {
            get.key.is_some()
                && (get.capture.series.is_none() || asks_if_latched(get))
                && !get.is_for_subscriber
                && parameter(&get.query, "_time").is_none()
                && parameter(&get.query, "at").is_none()
        });
        let mut missed = Vec::new();
        if !points.is_empty() {
            let (this, inbox, horizon) = (self.clone(), inbox.clone(), horizon.clone());
            missed = R::seldom_blocking(move || {
                let view = this.view(horizon);
                let answer = |get: Get| match &view {
                    Ok(view) => contain(|| this.answer_captured_key(view, &inbox, get)).ok()?,
                    Err(refused) => {
                        this.refuse(Plane::Data, get.query, refused.clone());
                        None
                    }
                };
                points.into_iter().filter_map(answer).collect()
            })
            .await;
        }
        let retry = async |(earlier, get): (EarlierRead, Get)| {
            if let Some(Some(reply)) = stop.run_until_cancelled(Box::pin(earlier.run(&self, &session))).await
            {
                get.query.respond(reply);
            }
        };
        let stream =
            |get| self.clone().stream_captured(&session, inbox.clone(), get, horizon.clone(), stop.clone());
        join(join_all(streams.into_iter().map(stream)), join_all(missed.into_iter().map(retry))).await;
    }

    /// Returns the get if its earlier key is still to be read.
    fn answer_captured_key(
        &self,
        view: &ObjectView,
        inbox: &Arc<CaptureInbox>,
        get: Get,
    ) -> Option<(EarlierRead, Get)> {
        if let Some(key) = get.key.as_ref().filter(|_| asks_if_latched(&get)) {
            let value = Value { payload: TopicMark::LATCHED_REPLY.into(), ..Value::default() };
            match view.topic_mark(TopicMark::Latched, key).transpose()? {
                Ok(time) => get.query.respond(Ok(self.captured_sample(get.keys, Some(value), time))),
                Err(error) => self.refuse(Plane::Data, get.query, refusal::of(error)),
            }
            return None;
        }
        let current = |key: &ObjectKey| match view.get(key)? {
            Some(record) if view.is_outdated(key, record.time)? => Ok(None),
            found => Ok(found),
        };
        match get.key.as_ref().filter(|key| !inbox.withdrawn.contains(key)).map_or(Ok(None), current) {
            Ok(None) => return Some((EarlierGet::of(inbox, &get)?.read_of(&get.keys)?, get)),
            Ok(Some(record)) if get.query.has_room(record.value.size()) => {
                let sample = self.captured_sample(get.query.key.clone(), Some(record.value), record.time);
                self.metrics.reads_ok(Plane::Data).increment(1);
                get.query.respond(Ok(sample));
            }
            Ok(Some(_)) => {
                let busy = refusal::busy("too many large replies are waiting for their callers");
                self.refuse(Plane::Data, get.query, busy);
            }
            Err(error) => self.refuse(Plane::Data, get.query, refusal::of(error)),
        }
        None
    }

    /// Sends the samples of a series, the current values, or the retained changes in a window, preceded by the
    /// current values in it whose changes are no longer retained.
    pub(super) fn send_captured(
        &self,
        view: &ObjectView,
        wanted: &Wanted,
        reply: &dyn Fn(Reply) -> bool,
        check: &(dyn Fn() -> crate::Result<()> + Sync),
    ) -> Result<(), Refusal> {
        let send = |key: KeyExpr<'static>, mut value: Option<Value>, time| {
            if let Some(value) = value.as_mut().filter(|_| wanted.is_for_subscriber) {
                rmw::complete(&key, value, time);
            }
            let mut sample = self.captured_sample(key, value, time);
            // An advanced subscriber drops a sample whose timestamp is older than that of another key.
            sample.timestamp.take_if(|_| wanted.is_for_subscriber);
            let is_sent = reply(Ok(sample));
            self.metrics.listed.increment(is_sent.into());
            is_sent
        };
        if wanted.leaves(&wanted.keys) {
            return Ok(());
        }
        if wanted.capture.series.is_some() {
            return series::read(view, wanted, check, &mut |key, sample| {
                send(key, Some(sample.record.value), sample.time)
            })
            .map_err(refusal::of);
        }
        let (capture, window) = (&wanted.capture, wanted.window.filter(|_| !wanted.is_for_subscriber));
        let selection = capture.selection(&wanted.keys);
        // An earlier state has no history of its own, and is read without a window.
        let history = if wanted.at.is_some() { self.state.view().history() } else { view.history() }
            .map_err(refusal::of)?;
        let (mut changes, mut retained_since): (Rows<'_>, _) = (Box::new(std::iter::empty()), None);
        if let Some(window) = window.filter(|_| history.enabled) {
            retained_since = time_of(view, history.oldest, &history).map_err(refusal::of)?;
            changes = self.changes_in(view, &history, window).map_err(refusal::of)?;
        }
        let is_all_retained = retained_since
            .is_some_and(|time| history.oldest <= 1 || window.is_some_and(|it| it.is_after(time)));
        let values = (!is_all_retained).then(|| view.list(&selection, None)).into_iter().flatten();
        let values = values
            .map(|row| row.map(|(key, record)| (key, Some(record.value), record.time)))
            .filter(|row| !matches!((row, retained_since), (Ok((.., time)), Some(since)) if *time >= since));
        let has_marks = wanted.at.is_none() && view.has_outdated().map_err(refusal::of)?;
        for row in values.chain(changes) {
            let (stored, value, time) = check().and(row).map_err(refusal::of)?;
            let is_wanted = wanted.window.is_none_or(|window| window.contains(time))
                && value.as_ref().is_none_or(|value| value.encoding != Value::NONE_ENCODING)
                && selection.contains(&stored);
            let key = is_wanted.then(|| capture.original_key(&stored)).flatten();
            let Some(key) = key.filter(|key| wanted.includes(key)) else { continue };
            // An outdated value is still true of its own time.
            if window.is_none()
                && wanted.at.is_none()
                && (wanted.inbox.withdrawn.contains(&stored)
                    || has_marks && view.is_outdated(&stored, time).map_err(refusal::of)?)
            {
                continue;
            }
            let is_served = wanted
                .answering(&key, &stored)
                .is_some_and(|it| !value.as_ref().is_some_and(|value| it.has(value)));
            if is_served && !send(key, value, time) {
                break; // the caller is gone
            }
        }
        let dropped = view.dropped_until().map_err(refusal::of)?;
        let dropped = dropped.map(|until| retained_since.map_or(until, |since| until.min(since)));
        match dropped.filter(|until| window.is_some_and(|window| !window.is_after(*until))) {
            Some(until) => Err(self
                .compacted(INCOMPLETE, history.oldest)
                .with("complete_since_unix_ms", unix_ms(until) + 1)),
            None => Ok(()),
        }
    }

    /// Returns retained changes, oldest first, that include all those in `window`.
    fn changes_in<'a>(
        &self,
        view: &'a ObjectView,
        history: &HistoryBounds,
        window: TimeWindow,
    ) -> crate::Result<Rows<'a>> {
        // A divergent replica merges the changes of others late, so its history is not ordered by time.
        let is_ordered = self.state.capabilities().maintained_by == MaintainedBy::ServingReplica;
        let (mut first, mut end) = (history.oldest, history.last + 1);
        while is_ordered && first < end {
            let middle = first + (end - first) / 2;
            if time_of(view, middle, history)?.is_some_and(|time| window.is_after(time)) {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        let rows = view.changes(first, history.last, Direction::Forward).map(|change| {
            change.map(|change| match change.kind {
                ChangeKind::Put(value) => (change.key, Some(value), change.time),
                ChangeKind::Delete => (change.key, None, change.time),
            })
        });
        let is_past = move |time: u64| is_ordered && !window.contains(time);
        Ok(Box::new(rows.take_while(move |row| !row.as_ref().is_ok_and(|(.., time)| is_past(*time)))))
    }

    fn captured_sample(&self, key: KeyExpr<'static>, value: Option<Value>, time: u64) -> Sample {
        let timestamp = Some(Timestamp { time, clock: self.encoder.clock() });
        let is_put = value.is_some();
        let Value { payload, encoding, attachment } = value.unwrap_or_default();
        Sample { key, payload: is_put.then_some(payload), encoding, attachment, timestamp }
    }
}

fn asks_if_latched(get: &Get) -> bool {
    parameter(&get.query, TopicMark::LATCHED_PARAMETER).is_some()
}

/// Returns the commit time of the first retained change from `revision` on.
fn time_of(view: &ObjectView, revision: u64, history: &HistoryBounds) -> crate::Result<Option<u64>> {
    let first =
        view.changes_reading(revision, history.last, Direction::Forward, |_| false).next().transpose()?;
    Ok(first.map(|change| change.time))
}
