//! The advanced publishers of a partition's captured keys, and which of their samples are missing. Uses no clock and no
//! I/O.
//!
//! Such a publisher keeps its last samples in a cache. It may announce itself with a token, number its samples, and
//! send the last number as a heartbeat. zenoh-ext's own subscriber is not used: it delays or drops plain samples by
//! their timestamps, and would deliver a cached sample again after each restart.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_transport::KeyExpr;
use odgm_transport::session::{PublisherId, Sample, Source};

use super::rmw::{self, Attachment, Gid};
use crate::cluster::capture::Capture;

/// Maximum number of samples that a series requests from one publisher.
const MAX_DEPTH: u32 = 1000;
/// Number of new publishers after which the idle ones without a token are forgotten.
const MAX_UNANNOUNCED: usize = 1 << 14;
/// A heartbeat can overtake its sample.
const GAP_DELAY: Duration = Duration::from_millis(100);
/// The delays after requests without a reply. A token can arrive before the route to its cache.
const RETRIES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
/// How long after its recovery a sample may still arrive by itself.
const STRAGGLING: Duration = Duration::from_secs(10);

/// A captured key.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) capture: &'a Capture,
    pub(super) name: &'a str,
    pub(super) stored: &'a ObjectKey,
}

/// A sample as its publisher sent or cached it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Published {
    pub(super) publisher: Option<PublisherId>,
    pub(super) number: Option<u32>,
    /// `None` is a delete.
    pub(super) value: Option<Value>,
    /// By the clock of the publisher, NTP64.
    pub(super) time: Option<u64>,
    /// Whether a check could not tell if it was stored before.
    pub(super) is_unordered: bool,
    /// The uptime at which it was [sent](super::overtaken::sent), if it is late. A recovered sample has none.
    pub(super) sent: Option<Duration>,
}

impl Published {
    /// Separates a sample from its key.
    pub(super) fn new(sample: Sample, source: Option<Source>) -> (KeyExpr<'static>, Self) {
        let Sample { key, payload, encoding, attachment, timestamp } = sample;
        let published = Published {
            publisher: source
                .map(|it| it.publisher)
                .or_else(|| timestamp.map(|it| PublisherId::of_clock(it.clock))),
            number: source.map(|it| it.number),
            value: payload.map(|payload| Value { payload, encoding, attachment }),
            time: timestamp.map(|it| it.time),
            is_unordered: false,
            sent: None,
        };
        (key, published)
    }
}

/// What to ask one cache for.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) publisher: PublisherId,
    /// Whether to ask for the newest samples, which may have been stored already, instead of only the missing ones.
    pub(super) is_check: bool,
    pub(super) missing: Option<RangeInclusive<u32>>,
    pub(super) depth: u32,
}

/// The result of the requests for a key.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    /// The samples to store, in order.
    pub(super) samples: Vec<Published>,
    /// The number of missing samples that no cache has.
    pub(super) lost: usize,
    /// Whether the newest sample of the key is among those.
    pub(super) is_newest_lost: bool,
}

#[derive(Debug, Default)]
pub(super) struct Publishers {
    topics: BTreeMap<ObjectKey, Topic>,
    /// When the keys without a request in flight need one. Only the serving replica sends requests.
    due: BTreeMap<ObjectKey, Duration>,
    is_serving: bool,
    /// The keys with tokens that the serving replica has not taken note of.
    announced: BTreeSet<ObjectKey>,
    /// The publishers since the last were forgotten.
    added: usize,
}

#[derive(Debug, Default)]
struct Topic {
    publishers: BTreeMap<PublisherId, Publisher>,
    /// The number of newest samples that are wanted.
    depth: u32,
    is_requested: bool,
}

#[derive(Debug, Default)]
struct Publisher {
    is_alive: bool,
    gid: Option<Gid>,
    /// The first number that became known. Only a check finds the samples before it.
    first: Option<u32>,
    /// The highest number that is known to exist.
    newest: Option<u32>,
    /// The number of the last sample that arrived by itself.
    arrived: Option<u32>,
    /// The samples that were published while this replica was listening, and have not arrived.
    missing: BTreeSet<u32>,
    /// Whether the cache may have further samples that are not stored.
    needs_check: bool,
    /// A missing sample that only the first heartbeat has shown. It may have been stored and replaced since, so a
    /// check decides.
    presumed: Option<u32>,
    /// The consecutive requests without a reply.
    failures: usize,
    /// The numbers that the last reply covered, and when it arrived.
    recovered: Option<(RangeInclusive<u32>, Duration)>,
}

impl Publisher {
    fn has_work(&self) -> bool {
        self.needs_check || !self.missing.is_empty()
    }

    fn clear_work(&mut self) {
        self.missing.clear();
        (self.needs_check, self.failures) = (false, 0);
    }

    /// Notes that all samples up to `number` exist.
    fn advance(&mut self, number: u32) {
        if let Some(newest) = self.newest.filter(|newest| *newest < number) {
            self.missing.extend((newest + 1).max(number.saturating_sub(MAX_DEPTH))..=number);
            while self.missing.len() > MAX_DEPTH as usize {
                self.missing.pop_first();
            }
        }
        self.first.get_or_insert(number);
        self.newest = self.newest.max(Some(number));
    }

    fn receive(&mut self, sample: &Published, depth: u32) {
        self.gid = sample.value.as_ref().and_then(Attachment::of).map(|it| it.gid).or(self.gid);
        if let Some(number) = sample.number {
            self.advance(number);
            let replaced = if depth == 1 { 0 } else { number };
            self.missing.extract_if(replaced..=number, |_| true).for_each(drop);
        }
    }
}

impl Publishers {
    fn entry(&mut self, key: Subject<'_>, id: PublisherId) -> (&mut Publisher, u32) {
        if self.topics.get(key.stored).is_none_or(|topic| !topic.publishers.contains_key(&id)) {
            self.added += 1;
        }
        if self.added > MAX_UNANNOUNCED {
            self.added = 0;
            self.topics.retain(|_, topic| {
                topic.publishers.retain(|_, it| it.is_alive || (self.is_serving && it.has_work()));
                !topic.publishers.is_empty()
            });
        }
        let topic = self.topics.entry(key.stored.clone()).or_default();
        topic.depth = if key.capture.series.is_some() && key.capture.every.is_none() { MAX_DEPTH } else { 1 };
        (topic.publishers.entry(id).or_default(), topic.depth)
    }

    fn schedule(&mut self, key: &ObjectKey, at: Duration) {
        let is_due =
            |topic: &Topic| !topic.is_requested && topic.publishers.values().any(Publisher::has_work);
        if self.is_serving && self.topics.get(key).is_some_and(is_due) {
            self.due.entry(key.clone()).and_modify(|due| *due = at.min(*due)).or_insert(at);
        }
    }

    /// Notes that a token has appeared or disappeared.
    pub(super) fn announce(&mut self, key: Subject<'_>, id: PublisherId, is_alive: bool, now: Duration) {
        let is_serving = self.is_serving;
        self.announced.extend((is_alive && is_serving).then(|| key.stored.clone()));
        let (publisher, _) = self.entry(key, id);
        if is_alive && !publisher.is_alive {
            // A process with a fixed zenoh id numbers its samples from 0 again.
            *publisher =
                Publisher { is_alive, needs_check: true, gid: publisher.gid, ..Publisher::default() };
        } else if !is_alive {
            (publisher.is_alive, publisher.recovered) = (false, None);
            if !(is_serving && publisher.has_work()) {
                self.forget(key.stored, id);
            }
        }
        self.schedule(key.stored, now);
    }

    fn forget(&mut self, key: &ObjectKey, id: PublisherId) {
        let Some(topic) = self.topics.get_mut(key) else { return };
        topic.publishers.remove(&id);
        if topic.publishers.is_empty() && !topic.is_requested {
            self.topics.remove(key);
        }
    }

    /// Notes the number of a publisher's last sample.
    pub(super) fn heartbeat(&mut self, key: Subject<'_>, id: PublisherId, number: u32, now: Duration) {
        let (publisher, _) = self.entry(key, id);
        if publisher.newest.is_none() {
            (publisher.needs_check, publisher.failures) = (true, 0);
            // ROS sends a heartbeat only after a new sample. Other publishers may repeat theirs.
            publisher.presumed = rmw::is_topic(key.name).then_some(number);
            publisher.missing.extend(publisher.presumed);
        }
        publisher.advance(number);
        self.schedule(key.stored, now + GAP_DELAY);
    }

    /// Notes a sample that arrived by itself. Returns `false` if a recovered sample has taken its place.
    pub(super) fn arrive(
        &mut self,
        key: Subject<'_>,
        sample: &Published,
        now: impl Fn() -> Duration,
    ) -> bool {
        if let Some((id, number)) = sample.publisher.zip(sample.number) {
            let (publisher, depth) = self.entry(key, id);
            if let Some((numbers, at)) = &publisher.recovered
                && numbers.contains(&number)
                && now() < *at + STRAGGLING
            {
                return false;
            }
            if depth > 1 && number > 0 && publisher.newest.is_none() {
                (publisher.needs_check, publisher.failures) = (true, 0);
            }
            // The numbers begin again after an overflow, or after a restart that no token has shown.
            if publisher.arrived.replace(number).is_some() && number == 0 {
                (publisher.first, publisher.newest) = (None, None);
            }
        }
        let Some(topic) = self.topics.get_mut(key.stored) else { return true };
        for (id, publisher) in &mut topic.publishers {
            let is_own = sample.publisher == Some(*id);
            if is_own {
                publisher.receive(sample, topic.depth);
            }
            if topic.depth == 1 && (!is_own || sample.number == publisher.newest) {
                publisher.clear_work();
            }
        }
        self.schedule(key.stored, now() + GAP_DELAY);
        true
    }

    /// Gives up the missing samples of a key that a later write replaces.
    pub(super) fn supersede(&mut self, key: &ObjectKey) {
        let topic = self.topics.get_mut(key).into_iter();
        topic.flat_map(|topic| topic.publishers.values_mut()).for_each(Publisher::clear_work);
    }

    /// Returns the keys that have publishers.
    pub(super) fn keys(&self) -> Vec<ObjectKey> {
        self.topics.keys().cloned().collect()
    }

    /// Has the caches of a key's publishers compared with the stored state.
    pub(super) fn check(&mut self, key: &ObjectKey, now: Duration) {
        let topic = self.topics.get_mut(key).into_iter();
        topic.flat_map(|topic| topic.publishers.values_mut()).for_each(|it| it.needs_check = true);
        self.schedule(key, now);
    }

    /// Abandons the requests in flight. A replica that starts serving does not know what its predecessor stored, so it
    /// checks all caches.
    pub(super) fn set_serving(&mut self, is_serving: bool, now: Duration) {
        self.is_serving = is_serving;
        self.due.clear();
        self.topics.values_mut().for_each(|topic| topic.is_requested = false);
        for key in self.keys() {
            self.supersede(&key);
            self.check(&key, now);
        }
    }

    /// Makes [`Publishers::take_announced`] return all keys that have a token.
    pub(super) fn repeat_announcements(&mut self) {
        let announced = Vec::from_iter(self.topics.keys().filter(|key| self.has_token(key)).cloned());
        self.announced.extend(announced);
    }

    /// Returns some of the keys whose tokens have appeared, each once.
    pub(super) fn take_announced(&mut self, most: usize) -> Vec<ObjectKey> {
        std::iter::from_fn(|| self.announced.pop_first()).take(most).collect()
    }

    pub(super) fn retain(&mut self, is_captured: impl Fn(&ObjectKey) -> bool) {
        self.topics.retain(|key, _| is_captured(key));
    }

    pub(super) fn has_token(&self, key: &ObjectKey) -> bool {
        self.topics.get(key).is_some_and(|topic| topic.publishers.values().any(|it| it.is_alive))
    }

    /// Returns the publishers of the selected keys that have a token, each with its GID if that is known.
    pub(super) fn alive(
        &self,
        is_selected: impl Fn(&ObjectKey) -> bool,
    ) -> Vec<(ObjectKey, PublisherId, Option<Gid>)> {
        let topics = self.topics.iter().filter(|(key, _)| is_selected(key));
        let all = topics.flat_map(|(key, topic)| topic.publishers.iter().map(move |(id, it)| (key, id, it)));
        all.filter(|(.., it)| it.is_alive).map(|(key, id, it)| (key.clone(), *id, it.gid)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.due.is_empty()
    }

    pub(super) fn next_due(&self) -> Option<Duration> {
        self.due.values().min().copied()
    }

    /// Returns the requests for the next key that is due. They are in flight until [`Publishers::complete`].
    pub(super) fn take_due(&mut self, now: Duration) -> Option<(ObjectKey, Vec<Request>)> {
        self.due.extract_if(.., |_, due| *due <= now).find_map(|(key, _)| {
            let topic = self.topics.get_mut(&key)?;
            let request = |(id, it): (&PublisherId, &Publisher)| Request {
                publisher: *id,
                is_check: it.needs_check || it.presumed.is_some_and(|number| it.missing.contains(&number)),
                missing: it.missing.first().zip(it.missing.last()).map(|(first, last)| *first..=*last),
                depth: topic.depth,
            };
            let requests: Vec<_> =
                topic.publishers.iter().filter(|(_, it)| it.has_work()).map(request).collect();
            topic.is_requested = !requests.is_empty();
            topic.is_requested.then_some((key, requests))
        })
    }

    /// Takes the replies in the order in which they would be stored, each with whether a check found it to be new.
    pub(super) fn complete(
        &mut self,
        key: &ObjectKey,
        requests: &[Request],
        replies: Vec<(Published, bool)>,
        now: Duration,
    ) -> Recovered {
        let mut recovered = Recovered::default();
        let Some(Topic { publishers, depth, is_requested }) = self.topics.get_mut(key) else {
            return recovered;
        };
        *is_requested = false;
        let last: BTreeMap<_, _> =
            replies.iter().map(|(sample, _)| (sample.publisher, sample.number)).collect();
        let mut replied = BTreeMap::new();
        for (sample, is_new) in replies {
            let Some(publisher) = sample.publisher.and_then(|id| publishers.get_mut(&id)) else { continue };
            let first =
                *replied.entry(sample.publisher).or_insert_with(|| sample.number.filter(|_| *depth > 1));
            let is_missing =
                sample.number.filter(|number| publisher.presumed != Some(*number)).is_some_and(|number| {
                    let is_next = publisher.newest.is_some_and(|newest| newest < number);
                    publisher.missing.contains(&number) || (is_next && !publisher.missing.is_empty())
                });
            let is_replaced = *depth == 1 && (!publisher.has_work() || sample.number < publisher.arrived);
            if is_replaced {
                continue;
            }
            if is_missing || is_new {
                publisher.recovered = sample.number.map(|last| (first.unwrap_or(0)..=last, now));
                recovered
                    .samples
                    .push(Published { is_unordered: sample.is_unordered && !is_missing, ..sample.clone() });
            }
            publisher.receive(&sample, *depth);
        }
        let mut delay = GAP_DELAY;
        for request in requests {
            let Some(publisher) = publishers.get_mut(&request.publisher).filter(|it| it.has_work()) else {
                continue;
            };
            if !replied.contains_key(&Some(request.publisher))
                && let Some(retry) = RETRIES.get(publisher.failures)
            {
                (publisher.failures, delay) = (publisher.failures + 1, delay.max(*retry));
                continue;
            }
            publisher.failures = 0;
            publisher.needs_check &= !request.is_check;
            // Further samples were published while the reply was on its way.
            if let (true, Some(Some(last)), Some(first)) =
                (request.is_check && *depth > 1, last.get(&Some(request.publisher)), publisher.first)
            {
                publisher.missing.extend((*last..first).skip(1).take(MAX_DEPTH as usize));
            }
            let Some(numbers) = request.missing.clone() else { continue };
            for lost in publisher.missing.extract_if(numbers, |_| true) {
                recovered.lost += 1;
                recovered.is_newest_lost |= Some(lost) == publisher.newest && recovered.samples.is_empty();
            }
        }
        self.schedule(key, now + delay);
        recovered
    }
}
