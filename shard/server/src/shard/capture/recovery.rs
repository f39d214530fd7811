//! Fetches missing samples from the caches of their publishers, while this replica is serving.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use odgm_shard_protocol::model::series::MAX_AHEAD_MS;
use odgm_shard_protocol::model::{CollectionRole, MarkedTopic, TopicMark};
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Call, PublisherId, Sample, Source};
use odgm_transport::{KeyExpr, Session};
use tokio::sync::oneshot;

use super::delete_marks;
use super::inbox::{CaptureInbox, writing_role};
use super::known::{Verdict, judge};
use super::probes::REPLY_TIMEOUT;
use super::publishers::{Published, Request};
use super::rmw;
use crate::cluster::capture::Capture;
use crate::cluster::program::TOPIC_MARKS;
use crate::ntp::unix_ms;
use crate::replication::Role;
use crate::runtime::Runtime;
use crate::shard::budget::Limits;
use crate::shard::handler::RequestHandler;
use crate::state::{Command, Operation, Upkeep};

/// Maximum number of keys with requests in flight.
const CONCURRENT_KEYS: usize = 8;
/// Maximum number of topics that one command marks.
const MARKED_KEYS: usize = 256;
/// Size in bytes of the replies of one cache, beyond which the oldest are dropped.
const REPLY_BYTES: usize = 16 << 20;
/// How often the samples of withdrawn keys are requested again, and missing marks are stored.
const WITHDRAWN_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after the state could not be read.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Recovery<R: Runtime> {
    pub(super) handler: Arc<RequestHandler<R>>,
    pub(super) session: Arc<dyn Session>,
    pub(super) inbox: Arc<CaptureInbox>,
}

impl<R: Runtime> Recovery<R> {
    /// Runs until the replica has stopped.
    pub(super) async fn run(self) {
        let state = self.handler.state.clone();
        if R::blocking(move || state.view().topic_marks().is_ok_and(|marks| !marks.is_empty())).await {
            self.inbox.delete_marks.begin();
        }
        // Most captures never see an advanced publisher.
        while self.inbox.publishers().is_empty() && self.inbox.delete_marks.is_empty() {
            self.inbox.missed.notified().await;
        }
        self.inbox.delete_marks.begin();
        let (mut status, mut limits) = (self.handler.state.status(), self.handler.limits.clone());
        // A sample that was rejected may fit the new limits.
        let admission = |limits: &Limits| {
            (limits.mode, limits.value_bytes, limits.quota, limits.role == CollectionRole::Standby)
        };
        loop {
            let (role, admitted) = (status.borrow().role, admission(&limits.borrow()));
            let (mode, .., is_standby) = admitted;
            let is_serving = writing_role(role, mode) == Role::Serving && !is_standby;
            self.inbox.publishers().set_serving(is_serving, R::uptime());
            let new_role = async { status.wait_for(|status| status.role != role).await.is_ok() };
            let new_limits = async { limits.wait_for(|limits| admission(limits) != admitted).await.is_ok() };
            tokio::select! {
                biased;
                is_running = new_role => if !is_running { return },
                true = new_limits => {}
                () = self.serve(), if is_serving => {}
            }
        }
    }

    /// Sends the requests that become due. Never completes.
    async fn serve(&self) {
        let mut running = FuturesUnordered::new();
        let mut marking = FuturesUnordered::new();
        let mut next_retry = R::uptime() + WITHDRAWN_INTERVAL;
        self.inbox.publishers().repeat_announcements();
        loop {
            let now = R::uptime();
            if now >= next_retry {
                next_retry = now + WITHDRAWN_INTERVAL;
                self.inbox
                    .withdrawn
                    .retryable()
                    .iter()
                    .for_each(|key| self.inbox.publishers().check(key, now));
                // A mark may have found no space, or nodes that did not know it.
                self.inbox.publishers().repeat_announcements();
            }
            if marking.is_empty() {
                let keys = self.inbox.publishers().take_announced(MARKED_KEYS);
                let deleted = self.inbox.delete_marks.take(MARKED_KEYS);
                let has_work = !keys.is_empty() || !deleted.is_empty();
                marking.extend(has_work.then(|| join(self.mark_latched(keys), self.mark_deleted(deleted))));
            }
            let due = std::iter::from_fn(|| self.inbox.publishers().take_due(now));
            running.extend(due.take(CONCURRENT_KEYS - running.len()).map(|(key, it)| self.recover(key, it)));
            let due = (running.len() < CONCURRENT_KEYS).then(|| self.inbox.publishers().next_due());
            let wait = due.flatten().unwrap_or(next_retry).saturating_sub(now);
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                Some(_) = marking.next() => {}
                _ = R::timeout(wait, self.inbox.missed.notified()) => {}
            }
        }
    }

    async fn recover(&self, key: ObjectKey, requests: Vec<Request>) {
        let Some((capture, name)) = self.inbox.capture_of(&key) else { return };
        let mut replies = join_all(requests.iter().map(|request| self.fetch(&name, request))).await;
        replies.sort_by_key(|samples| samples.back().map(|newest| newest.time));
        let samples: Arc<[Published]> = replies.into_iter().flatten().collect();
        let mut verdicts = vec![Verdict::Old; samples.len()];
        if !samples.is_empty() && requests.iter().any(|request| request.is_check) {
            verdicts = loop {
                match self.compare(&capture, &key, &samples).await {
                    Some(verdicts) => break verdicts,
                    None => R::sleep(RETRY_DELAY).await,
                }
            };
        }
        let (mut replies, mut asked) = (Vec::new(), BTreeMap::new());
        for (sample, verdict) in samples.iter().zip(verdicts) {
            let is_after = match (verdict.time(), sample.publisher) {
                (Some(time), Some(publisher)) => match asked.entry((publisher, time)) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(new) => *new.insert(self.has_published_since(&name, publisher, time).await),
                },
                _ => Some(false),
            };
            // An undecided sample counts as no reply, so it is requested again.
            replies.extend(is_after.map(|is_after| {
                let verdict = if is_after { Verdict::New } else { verdict };
                let is_unordered = matches!(verdict, Verdict::Unordered { .. });
                (Published { is_unordered, ..sample.clone() }, is_unordered || verdict == Verdict::New)
            }));
        }
        self.inbox.offer_replies(&capture, &key, &requests, replies);
    }

    /// In ROS, only a `transient_local` publisher has a token. Any other key is marked only if it is the first, by which
    /// the partition remembers that its deletes need marks.
    async fn mark_latched(&self, mut keys: Vec<ObjectKey>) {
        let first = keys.first().cloned();
        keys.retain(|key| self.inbox.capture_of(key).is_some_and(|(_, name)| rmw::is_topic(&name)));
        if self.handler.formats.load(Ordering::Relaxed) < TOPIC_MARKS {
            return;
        }
        let state = self.handler.state.clone();
        let unmarked = R::seldom_blocking(move || {
            let view = state.view();
            keys.retain(|key| matches!(view.topic_mark(TopicMark::Latched, key), Ok(None)));
            keys.extend(
                first.filter(|_| keys.is_empty() && view.topic_marks().is_ok_and(|all| all.is_empty())),
            );
            keys
        })
        .await;
        if unmarked.is_empty() {
            return;
        }
        let operation = Operation::Upkeep(Upkeep::MarkLatched(unmarked));
        if let Err(error) = self.handler.state.write(Command { rid: None, operation }).await {
            tracing::debug!(%error, "failed to mark topics as latched");
        }
    }

    /// Remembers deletes for longer than the history does.
    async fn mark_deleted(&self, marks: Vec<MarkedTopic>) {
        if marks.is_empty() || self.handler.formats.load(Ordering::Relaxed) < TOPIC_MARKS {
            return;
        }
        let operation = Operation::Upkeep(Upkeep::AdoptTopics(marks.clone()));
        if let Err(error) = self.handler.state.write(Command { rid: None, operation }).await {
            tracing::debug!(%error, "failed to mark keys as deleted");
            marks.into_iter().for_each(|mark| self.inbox.delete_marks.add(mark.key, mark.time, true));
            return R::sleep(RETRY_DELAY).await;
        }
        let state = self.handler.state.clone();
        if R::blocking(move || delete_marks::is_full(&state.view())).await.unwrap_or(false) {
            self.inbox.delete_marks.set_full();
        }
    }

    /// A cache resolves `now()` by its own clock, so the offset of that clock does not matter. `time` is NTP64.
    /// Returns `None` after a timeout.
    async fn has_published_since(
        &self,
        name: &KeyExpr<'static>,
        publisher: PublisherId,
        time: u64,
    ) -> Option<bool> {
        let (now_ms, changed_ms) = (unix_ms(R::wall_clock()), unix_ms(time));
        // If the clock of this node was set back, as at a boot, the age of the change is unknown.
        if changed_ms > now_ms + MAX_AHEAD_MS {
            return Some(true);
        }
        let (age_ms, deadline) = (now_ms.saturating_sub(changed_ms), R::uptime() + REPLY_TIMEOUT);
        let has_any =
            !self.query(name, publisher, 1, format!(";_time=[now(-{age_ms}ms)..]")).await.is_empty();
        (has_any || R::uptime() < deadline).then_some(has_any)
    }

    async fn fetch(&self, name: &KeyExpr<'static>, request: &Request) -> VecDeque<Published> {
        let numbers = match request.missing.as_ref().filter(|_| !request.is_check) {
            None => String::new(),
            Some(missing) if request.depth == 1 => format!(";_sn={}..", missing.start()),
            Some(missing) => format!(";_sn={}..{}", missing.start(), missing.end()),
        };
        self.query(name, request.publisher, request.depth, numbers).await
    }

    /// Returns the newest samples of a cache that a filter selects, oldest first. A failure looks like an empty cache.
    async fn query(
        &self,
        name: &KeyExpr<'static>,
        publisher: PublisherId,
        depth: u32,
        filter: String,
    ) -> VecDeque<Published> {
        let Some(cache) = publisher.cache(name) else { return VecDeque::new() };
        let call = Call { parameters: format!("_max={depth}{filter}"), ..Call::new(cache, REPLY_TIMEOUT) };
        let replies = Arc::new(Mutex::new(VecDeque::new()));
        let (open, ended) = oneshot::channel::<()>();
        let (name, received) = (name.clone(), replies.clone());
        let handler = move |sample: Sample, source: Option<Source>| {
            let _ = &open;
            if sample.key != name || source.is_some_and(|source| source.publisher != publisher) {
                return;
            }
            let mut received = received.lock().unpoisoned();
            let sample = Published { publisher: Some(publisher), ..Published::new(sample, source).1 };
            // A cache that is reached on two routes replies twice.
            if !received.contains(&sample) {
                received.push_back(sample);
            }
            let bytes = |all: &VecDeque<Published>| {
                all.iter().flat_map(|it| &it.value).map(Value::size).sum::<usize>()
            };
            while received.len() > depth as usize || (received.len() > 1 && bytes(&received) > REPLY_BYTES) {
                received.pop_front();
            }
        };
        let session = self.session.clone();
        if let Err(error) = R::blocking_on_network(move || session.query_cache(call, Arc::new(handler))).await
        {
            tracing::debug!(%error, "failed to query the cache of a publisher");
        }
        let _ = R::timeout(REPLY_TIMEOUT, ended).await;
        std::mem::take(&mut *replies.lock().unpoisoned())
    }

    /// Judges samples once those that arrived before them are stored.
    async fn compare(
        &self,
        capture: &Arc<Capture>,
        key: &ObjectKey,
        samples: &Arc<[Published]>,
    ) -> Option<Vec<Verdict>> {
        if let Some(stored) = self.inbox.flush(vec![key.clone()]) {
            stored.await.ok()?;
        }
        self.handler.state.read_barrier().await.ok()?;
        let (state, capture, key, samples) =
            (self.handler.state.clone(), capture.clone(), key.clone(), samples.clone());
        let now = R::wall_clock();
        R::blocking(move || judge(&state.view(), &capture, &key, &samples, now)).await.ok()
    }
}
