//! What a get on captured keys asks for. Parameters that are not read here belong to the application.

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::model::series::Thinning;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration, percent_decode, shown};
use odgm_shard_protocol::protocol::{Refusal, request};
use odgm_transport::session::Query;
use odgm_transport::time_window::TimeWindow;
use odgm_transport::{KeyExpr, intersects, keyexpr};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::inbox::{CaptureInbox, Get};
use super::rmw::{self, Attachment, Gid};
use crate::cluster::capture::Capture;

/// Maximum number of samples of a key for an advanced subscriber, which buffers all of them.
const MAX_HISTORY: usize = 1000;

#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) capture: Arc<Capture>,
    pub(super) keys: KeyExpr<'static>,
    pub(super) window: Option<TimeWindow>,
    /// The moment whose state is read instead of the present one.
    pub(super) at: Option<Moment>,
    pub(super) thinning: Option<Thinning>,
    /// The number of newest samples of each key, unless all in the window are wanted.
    pub(super) newest: Option<usize>,
    /// The wall clock, NTP64.
    pub(super) now: u64,
    /// How long the caller of a series waits. zenoh tells a queryable neither that, nor when the caller gives up.
    pub(super) timeout: Option<Duration>,
    pub(super) is_for_subscriber: bool,
    pub(super) inbox: Arc<CaptureInbox>,
    /// The result of [`answering::find`](super::answering::find), for a subscriber.
    pub(super) answering: BTreeMap<ObjectKey, Vec<Option<Gid>>>,
}

/// The publishers of a key that answer a subscriber themselves.
pub(super) struct Answering(Vec<Option<Gid>>);

impl Answering {
    /// Returns whether one of them published this value.
    pub(super) fn has(&self, value: &Value) -> bool {
        Attachment::of(value).is_some_and(|it| self.0.contains(&Some(it.gid)))
    }
}

impl Wanted {
    /// `now` is NTP64.
    pub(super) fn parse(
        inbox: Arc<CaptureInbox>,
        Get { capture, query, keys, is_for_subscriber, .. }: &Get,
        now: u64,
    ) -> Result<Self, Refusal> {
        let invalid = |text| {
            Refusal::parameter(format!(
                "_time={} is not a zenoh time range such as [now(-1h)..]",
                shown(text)
            ))
        };
        let window = parameter(query, "_time")
            .map(|text| TimeWindow::parse(text, now).ok_or_else(|| invalid(text)))
            .transpose()?;
        let thinning = if capture.series.is_some() { request::thinning(&query.parameters)? } else { None };
        // Without `_time`, zenoh would pass on only one reply for each key.
        if thinning.is_some() && window.is_none() {
            return Err(Refusal::parameter("step requires _time, such as _time=[now(-1d)..]"));
        }
        let at = parameter(query, "at").map(|text| {
            let moment = percent_decode(text).and_then(|text| text.parse().ok()).filter(|_| window.is_none());
            moment.ok_or_else(|| {
                Refusal::parameter(format!("at must be {}, and excludes _time", Moment::SYNTAX))
            })
        });
        let depth =
            parameter(query, "_max").and_then(|max| max.parse().ok()).unwrap_or(MAX_HISTORY).min(MAX_HISTORY);
        let newest = if *is_for_subscriber { Some(depth) } else { window.is_none().then_some(1) };
        let timeout = capture.series.and_then(|_| duration(parameter(query, "timeout")?));
        Ok(Wanted {
            capture: capture.clone(),
            keys: keys.clone(),
            window,
            at: at.transpose()?,
            thinning,
            newest,
            now,
            timeout: timeout.map(|timeout| timeout.min(MAX_TIMEOUT)),
            is_for_subscriber: *is_for_subscriber,
            inbox,
            answering: BTreeMap::new(),
        })
    }

    /// Returns `None` if the answer of a live publisher replaces all stored samples of a key.
    pub(super) fn answering(&self, name: &str, stored: &ObjectKey) -> Option<Answering> {
        let alive = self.answering.get(stored).cloned().unwrap_or_default();
        (alive.is_empty() || rmw::accumulates(name)).then_some(Answering(alive))
    }

    /// Returns whether another capture answers for all of `keys`. Of two captures, the series answers for the past.
    pub(super) fn leaves(&self, keys: &keyexpr) -> bool {
        let is_past = self.window.is_some() || self.is_for_subscriber;
        is_past != self.capture.series.is_some() && self.capture.shares(keys)
    }

    /// Returns whether this capture answers for a key.
    pub(super) fn includes(&self, keys: &keyexpr) -> bool {
        intersects(&self.keys, keys) && !self.leaves(keys)
    }
}

pub(super) fn parameter<'a>(query: &'a Query, name: &str) -> Option<&'a str> {
    query.parameters.split(';').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}
