//! The state of a watch in one partition: which events it returns, and which request it needs next. Sends
//! nothing and reads no clock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::{End, Refusal};
use tokio::time::Instant;

use super::Event;
use super::catch_up::{Place, Reply, Request};
use super::commits::Commits;
use super::listed::{KnownKeys, PageRevisions, Version};
use super::page::Listed;

/// Number of changes in the first page of a replay, and of keys in each page of a list.
pub(super) const PAGE: usize = 1000;
/// Target size of a replay page, estimated from the previous page: large enough to amortize the request, and
/// small enough to hold several pages in memory.
const PAGE_BYTES: usize = 8 << 20;
/// Minimum and maximum number of changes per page.
const PAGES: RangeInclusive<usize> = 16..=20_000;
/// Size of a change, excluding its value.
const CHANGE_BYTES: usize = 256;
/// Minimum time between the replays that gaps cause. A watch of some keys sees a gap before most events.
const GAP_PAUSE: Duration = Duration::from_millis(50);

/// Delay before a list is repeated because the history has moved past it.
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// The source of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// Received live, as it was published.
    Live,
    /// Replayed from the history.
    Replayed,
    /// Taken from a list of the current values; earlier changes are unknown.
    Listed,
}

/// Changes that are ready to be returned.
pub(super) type Ready = VecDeque<(Seen, Event)>;

/// Where a watch starts, which also decides how it recovers if changes are no longer retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// At a revision. Recovers by a list.
    Revision(u64),
    /// With the current values. Recovers by a list, and returns its differences.
    Values,
    /// Like `Values`, but only whole commits become ready.
    Commits,
    /// At the current revision. Reports the loss and never lists, so it needs no permission to read.
    Now,
    /// At a revision. Returns every error, and leaves the recovery to the caller.
    Exact(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The position is unknown. The next event or a [`Request::Position`] sets it.
    Unplaced,
    /// A list is in progress, and continues after this cursor.
    Listing(Option<String>),
    /// The list is complete, and the replay of later changes is next.
    Listed,
    /// Events are returned in revision order, and gaps are replayed.
    Following,
}

/// The state of a watch in one partition.
#[derive(Debug)]
pub(super) struct Track {
    partition: Partition,
    pub(super) phase: Phase,
    pub(super) place: Place,
    /// The changes before this revision are no longer retained, and their loss was reported.
    lost_until: u64,
    /// Whether the watch began without a position, and has returned nothing yet. The position that arrives later
    /// may be past events that are still on their way.
    pub(super) began_unplaced: bool,
    /// Events that follow a gap, with their arrival times.
    pending: VecDeque<(Instant, Event)>,
    pending_bytes: usize,
    capacity: Capacity,
    listed: PageRevisions,
    keys: Option<KnownKeys>,
    pub(super) commits: Option<Commits<(Seen, Event)>>,
    /// When the last event arrived before which all commits were complete.
    opened: Instant,
    /// The continuity of the object, if the watch covers only one.
    object: Option<Continuity>,
    /// Maximum number of changes in the next page of a replay.
    page: usize,
    /// A further limit on that number.
    pub(super) max_page: usize,
    /// The last replay that was answered.
    pub(super) replayed: Option<Replayed>,
    /// When the last request was sent.
    asked: Instant,
    /// The revision at which the last replay started.
    asked_from: u64,
    /// When the first page of the last list was requested.
    listed_at: Instant,
    /// When the next request is needed.
    pub(super) due: Instant,
    /// All changes that were acknowledged before this time are ready or returned.
    pub(super) synced: Option<Instant>,
}

/// What a replay has shown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replayed {
    pub(super) asked: Instant,
    pub(super) changes: usize,
    /// The last revision of the partition, unless the events of a deleted object are still to follow it.
    pub(super) head: Option<u64>,
}

/// What a track may hold in memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    /// The number of events that follow a gap. A replay returns those that do not fit.
    pub(super) events: usize,
    /// The size of those events, and of a page.
    pub(super) bytes: usize,
    /// A further limit on the size of those events.
    pub(super) event_bytes: usize,
}

/// Proves without a replay that a gap contains no change of the only watched object.
#[derive(Debug, Default)]
struct Continuity {
    /// The first revision and the version of the object in its last event.
    last: (u64, u64),
    /// A revision at which no object was being deleted in steps. The delete events of such an object mix
    /// with the events of its successor.
    settled: u64,
}

impl Continuity {
    fn is_next(&self, event: &Event) -> bool {
        let (created, version) = (event.found.created_revision, event.found.version);
        !event.deleted && version > 1 && self.last == (created, version - 1) && created <= self.settled
    }
}

impl Track {
    pub(super) fn new(
        partition: Partition,
        start: Start,
        is_one_object: bool,
        capacity: Capacity,
        now: Instant,
    ) -> Self {
        let (phase, next) = match start {
            Start::Revision(revision) | Start::Exact(revision) => (Phase::Following, revision),
            Start::Values | Start::Commits => (Phase::Listing(None), 0),
            Start::Now => (Phase::Unplaced, 0),
        };
        Track {
            partition,
            phase,
            place: Place { next, incarnation: None },
            lost_until: 0,
            began_unplaced: false,
            pending: VecDeque::new(),
            pending_bytes: 0,
            capacity,
            listed: PageRevisions::default(),
            keys: matches!(start, Start::Values | Start::Commits).then(KnownKeys::default),
            commits: (start == Start::Commits).then(Commits::new),
            opened: now,
            object: is_one_object.then(Continuity::default),
            page: if capacity.bytes < PAGE_BYTES { *PAGES.start() } else { PAGE },
            max_page: usize::MAX,
            replayed: None,
            asked: now,
            asked_from: 0,
            listed_at: now,
            due: now,
            synced: None,
        }
    }

    /// Returns the request to send now. Unless something happens, the next one is due after `interval`.
    pub(super) fn request(&mut self, now: Instant, interval: Duration) -> Request {
        (self.asked, self.due) = (now, now + interval);
        match &self.phase {
            Phase::Unplaced => Request::Position,
            Phase::Listing(cursor) if self.commits.as_ref().is_some_and(|it| it.needs_view) => {
                Request::View(cursor.clone())
            }
            Phase::Listing(cursor) => Request::List(cursor.clone()),
            Phase::Listed | Phase::Following => {
                let next = self.place.next.max(self.lost_until);
                self.asked_from = next;
                let place = Place { next, incarnation: self.place.incarnation.clone() };
                let limit = self.page.min(self.max_page);
                let expects_nothing =
                    self.phase == Phase::Following && self.synced.is_some() && self.pending.is_empty();
                match expects_nothing && self.object.is_some() && self.commits.is_none() {
                    true => Request::Check(place, limit),
                    false => Request::Replay(place, limit),
                }
            }
        }
    }

    /// Returns when the next request is needed.
    pub(super) fn next_request(&self) -> Instant {
        let since = match &self.commits {
            _ if self.synced.is_none() || self.phase != Phase::Following => return self.due,
            _ if !self.pending.is_empty() => self.asked,
            // The rest of the commit may be lost, or concern other keys.
            Some(commits) if commits.is_open() => self.asked.max(self.opened),
            _ => return self.due,
        };
        self.due.min(since + GAP_PAUSE)
    }

    /// Takes the last revision of the commit of a live event, if it is known. Call it before [`Track::receive`].
    pub(super) fn note_commit(&mut self, event: &Event, end: Option<u64>, now: Instant) {
        let Some(commits) = &mut self.commits else { return };
        if !commits.is_open() {
            self.opened = now;
        }
        if let Some(end) = end
            .filter(|_| self.place.incarnation.as_deref().and_then(hex_16) == Some(event.found.incarnation))
        {
            commits.note_end(end);
        }
    }

    /// Makes the complete commits ready. `end` is the revision of a view, which is that of a commit.
    fn release(&mut self, end: Option<u64>, ready: &mut Ready) {
        if let Some(commits) = self.commits.as_mut().filter(|_| self.phase == Phase::Following) {
            end.into_iter().for_each(|end| commits.note_end(end));
            ready.extend(commits.release(self.place.next));
        }
    }

    fn push(&mut self, seen: Seen, event: Event, ready: &mut Ready) {
        match &mut self.commits {
            Some(commits) => {
                commits.hold(if seen == Seen::Listed { 0 } else { event.found.revision }, (seen, event))
            }
            None => ready.push_back((seen, event)),
        }
    }

    /// Takes a live event.
    pub(super) fn receive(&mut self, event: Event, now: Instant, ready: &mut Ready) {
        if self.began_unplaced && event.found.revision < self.place.next {
            self.phase = Phase::Unplaced;
        }
        self.pending_bytes += weight(&event);
        self.pending.push_back((now, event));
        self.drain(ready);
        while self.pending.len() > self.capacity.events.max(1)
            || self.pending_bytes > self.capacity.bytes.min(self.capacity.event_bytes)
        {
            self.take_pending();
            self.due = self.due.min(self.asked + GAP_PAUSE);
        }
    }

    fn take_pending(&mut self) -> Option<Event> {
        let (_, event) = self.pending.pop_front()?;
        self.pending_bytes -= weight(&event);
        Some(event)
    }

    /// Returns the pending events up to the first gap.
    fn drain(&mut self, ready: &mut Ready) {
        while let Some((_, event)) = self.pending.front() {
            let (revision, incarnation) = (event.found.revision, event.found.incarnation);
            match self.phase {
                Phase::Listing(_) | Phase::Listed => return,
                Phase::Unplaced => {
                    self.follow(revision, format!("{:032x}", u128::from_be_bytes(incarnation)))
                }
                Phase::Following
                    if self.place.incarnation.as_deref().and_then(hex_16) != Some(incarnation) =>
                {
                    return;
                }
                Phase::Following if revision <= self.place.next.max(self.lost_until) => {}
                Phase::Following if self.object.as_ref().is_some_and(|object| object.is_next(event)) => {}
                Phase::Following => return,
            }
            let Some(event) = self.take_pending() else { return };
            self.accept(Seen::Live, event, ready);
            self.release(None, ready);
        }
    }

    fn follow(&mut self, next: u64, incarnation: String) {
        (self.phase, self.place) = (Phase::Following, Place { next, incarnation: Some(incarnation) });
    }

    /// Returns a change that follows no gap, unless it was already returned.
    fn accept(&mut self, seen: Seen, event: Event, ready: &mut Ready) {
        if event.found.revision < self.place.next {
            return;
        }
        (self.place.next, self.began_unplaced) = (event.found.revision + 1, false);
        if let Some(object) = &mut self.object {
            object.last = (event.found.created_revision, event.found.version);
        }
        if !self.listed.cover(&event) {
            self.emit(seen, event, ready);
        }
    }

    fn emit(&mut self, seen: Seen, event: Event, ready: &mut Ready) {
        if self.keys.as_mut().is_none_or(|keys| keys.note(&event)) {
            self.push(seen, event, ready);
        }
    }

    /// Takes the reply to the last request.
    pub(super) fn replied(&mut self, reply: Reply, end: End, ready: &mut Ready) {
        match reply {
            Reply::Position if self.phase == Phase::Unplaced => {
                self.follow(end.revision + 1, end.incarnation);
                self.synced = Some(self.asked);
            }
            // An event has set the position, and more may be lost since.
            Reply::Position => self.due = self.asked,
            Reply::List(keys) => self.take_page(keys, end, ready),
            Reply::Replay(events) => {
                let bytes = events.iter().map(|event| weight(event) - CHANGE_BYTES).sum();
                let head = (end.deleting != Some(true)).then_some(end.revision);
                self.replayed = Some(Replayed { asked: self.asked, changes: events.len(), head });
                self.page = next_page(events.len(), bytes, self.capacity.bytes);
                events.into_iter().for_each(|event| self.accept(Seen::Replayed, event, ready));
                let next = end.next.and_then(|next| next.parse().ok()).unwrap_or(end.revision + 1);
                self.follow(next.max(self.place.next), end.incarnation);
                self.release(Some(end.revision), ready);
                if next <= end.revision {
                    self.due = self.asked;
                    return;
                }
                // The replay covers everything that was published before it was requested.
                while self.pending.front().is_some_and(|(arrived, _)| *arrived < self.asked) {
                    self.take_pending();
                }
                (self.synced, self.listed) = (Some(self.asked), PageRevisions::default());
                if let Some(object) = self.object.as_mut().filter(|_| end.deleting == Some(false)) {
                    object.settled = end.revision;
                }
                self.drain(ready);
            }
        }
    }

    fn take_page(&mut self, keys: Vec<Listed>, end: End, ready: &mut Ready) {
        match &self.place.incarnation {
            None => {
                (self.place, self.listed_at) =
                    (Place { next: end.revision + 1, incarnation: Some(end.incarnation) }, self.asked)
            }
            Some(first) if *first != end.incarnation => return self.list(),
            Some(_) => {}
        }
        let (partition, last) = (self.partition, keys.last().map(|listed| listed.key.clone()));
        self.listed.push(last.filter(|_| end.next.is_some()), end.revision);
        self.commits.iter_mut().for_each(|commits| commits.note_page(end.revision));
        // An object without a value produces no event.
        for Listed { key, found } in keys.into_iter().filter(|listed| listed.found.has_value()) {
            self.emit(Seen::Listed, Event { partition, key, deleted: false, found }, ready);
        }
        if end.next.is_none() {
            self.delete_unlisted(end.revision, ready);
        }
        self.phase = end.next.map_or(Phase::Listed, |cursor| Phase::Listing(Some(cursor)));
        self.due = self.asked;
    }

    /// Returns a delete for each known key that the list since [`Track::list`] lacks.
    fn delete_unlisted(&mut self, revision: u64, ready: &mut Ready) {
        if let Some(keys) = &mut self.keys {
            let deletes: Vec<_> = keys.end_list(self.partition, revision).collect();
            deletes.into_iter().for_each(|event| self.push(Seen::Listed, event, ready));
        }
    }

    /// Removes and returns the keys that the watch has returned, so that other partitions can take them over.
    pub(super) fn take_known(&mut self) -> BTreeMap<ObjectKey, Version> {
        self.keys.take().map(KnownKeys::into_all).unwrap_or_default()
    }

    pub(super) fn add_known(&mut self, key: ObjectKey, version: Version) {
        self.keys.iter_mut().for_each(|keys| keys.add(key.clone(), version));
    }

    /// Continues after `COMPACTED` with the events that have arrived. If they do not follow without a gap, starts a list
    /// and returns `false`.
    pub(super) fn recover(&mut self, refusal: &Refusal, ready: &mut Ready) -> bool {
        let number = |name: &str| refusal.facts.get(name).and_then(serde_json::Value::as_u64);
        let is_behind = number("oldest").is_some_and(|oldest| oldest > self.asked_from)
            && refusal.facts.get("incarnation").and_then(serde_json::Value::as_str)
                == self.place.incarnation.as_deref();
        // A complete list has all writes from before its start.
        let mut loaded = (is_behind && self.phase == Phase::Listed).then_some(self.listed_at);
        if let Some(commits) = self.commits.as_mut().filter(|_| loaded.is_some()) {
            if commits.is_one_view(self.place.next.saturating_sub(1)) {
                ready.extend(commits.release_all());
            } else {
                (commits.needs_view, loaded) = (true, None);
            }
        }
        if is_behind {
            self.phase = Phase::Following;
            self.drain(ready);
            self.release(number("revision"), ready);
            if self.place.next > self.asked_from {
                let is_complete = number("revision").is_some_and(|last| last < self.place.next);
                self.synced = if is_complete { Some(self.asked) } else { self.synced.max(loaded) };
                if !is_complete {
                    self.due = self.asked + GAP_PAUSE;
                }
                return true;
            }
        }
        self.list();
        if loaded.is_some() {
            (self.synced, self.due) = (loaded, self.asked + LIST_PAUSE);
        }
        false
    }

    /// Starts again with a list.
    pub(super) fn list(&mut self) {
        self.restart(Phase::Listing(None));
        (self.pending, self.pending_bytes) = (VecDeque::new(), 0);
        self.keys.iter_mut().for_each(KnownKeys::start_list);
        self.commits.iter_mut().for_each(Commits::restart);
    }

    /// Starts again at the next event or the current revision.
    pub(super) fn unplace(&mut self, ready: &mut Ready) {
        self.restart(Phase::Unplaced);
        self.drain(ready);
    }

    fn restart(&mut self, phase: Phase) {
        (self.phase, self.place) = (phase, Place { next: 0, incarnation: None });
        (self.lost_until, self.listed, self.synced) = (0, PageRevisions::default(), None);
        self.object = self.object.take().map(|_| Continuity::default());
        self.due = self.asked + GAP_PAUSE;
    }

    /// Continues without the changes that a `COMPACTED` refusal denies. Returns `false` if all of them have
    /// arrived as events in the meantime.
    pub(super) fn skip(&mut self, refusal: &Refusal, ready: &mut Ready) -> bool {
        let oldest = refusal.facts.get("oldest").and_then(serde_json::Value::as_u64);
        let incarnation = refusal.facts.get("incarnation").and_then(serde_json::Value::as_str);
        let is_same =
            |incarnation: &&str| self.place.incarnation.as_deref().is_none_or(|own| own == *incarnation);
        let Some((oldest, incarnation)) =
            oldest.filter(|oldest| *oldest > self.asked_from).zip(incarnation.filter(is_same))
        else {
            // The retained changes of another replica, or of a restored one, may already have been returned.
            self.unplace(ready);
            return true;
        };
        let is_lost = oldest > self.place.next;
        self.follow(self.place.next, incarnation.to_owned());
        (self.lost_until, self.due) = (oldest, self.asked + GAP_PAUSE);
        self.drain(ready);
        is_lost
    }
}

/// Returns the number of changes to request in the next page, based on the sizes in the previous one.
fn next_page(changes: usize, bytes: usize, capacity: usize) -> usize {
    let mean = bytes / changes.max(1) + CHANGE_BYTES;
    match capacity {
        PAGE_BYTES.. => (PAGE_BYTES / mean).clamp(*PAGES.start(), *PAGES.end()),
        // The node sends all that was requested, also what is dropped here because it does not fit.
        _ if changes == 0 => *PAGES.start(),
        _ => (capacity / mean).max(1),
    }
}

fn weight(event: &Event) -> usize {
    event.found.value.len() + event.found.attachment.len() + CHANGE_BYTES
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::CollectionName;
    use odgm_shard_protocol::protocol::ShardAddress;

    use super::*;
    use crate::Found;

    #[test]
    fn a_late_position_does_not_hide_the_events_before_it() {
        let (now, mut ready) = (Instant::now(), Ready::new());
        let capacity = Capacity { events: 9, event_bytes: usize::MAX, bytes: usize::MAX };
        let mut track = Track::new(Partition(0), Start::Now, false, capacity, now);
        track.began_unplaced = true;
        let collection = CollectionName::parse("a").unwrap();
        let shard = ShardAddress { collection, partition: Partition(0), partitions: 1 };
        track.replied(Reply::Position, End::new(&shard, [1; 16], 2, 0, None), &mut ready);
        for revision in [1, 2, 1, 3] {
            let found = Found {
                value: Default::default(),
                encoding: String::new(),
                attachment: Default::default(),
                revision,
                created_revision: 1,
                version: revision,
                expires_unix_ms: 0,
                incarnation: [1; 16],
                timestamp: None,
            };
            let event = Event { partition: Partition(0), key: "o".parse().unwrap(), deleted: false, found };
            track.receive(event, now, &mut ready);
        }
        assert!(ready.iter().map(|(_, event)| event.found.revision).eq([1, 2, 3]));
    }

    #[test]
    fn page_holds_as_many_changes_as_fit_and_at_least_one() {
        assert_eq!(next_page(0, 0, usize::MAX), 20_000, "nothing is known");
        assert_eq!(next_page(1000, 1000 * 768, usize::MAX), 8192);
        assert_eq!(next_page(1, 0, usize::MAX), 20_000);
        assert_eq!(next_page(2, 16 << 20, usize::MAX), 16);
        assert_eq!([0, 1, 1 << 10].map(|changes| next_page(changes, 768 << 10, 64 << 10)), [16, 1, 64]);
    }
}
