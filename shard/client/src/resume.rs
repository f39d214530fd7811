//! A watch that misses no changes. It subscribes to the events, replays what a gap in the revisions may hide,
//! and checks each partition periodically, because a lost connection is not reported.
//!
//! The partitions are independent: one that is unavailable does not delay the others.

use std::collections::{BTreeMap, HashMap};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use odgm_shard_protocol::object::{CollectionName, ObjectId, Partition};
use odgm_shard_protocol::protocol::{Code, End, PartitionChunk, Refusal};
use odgm_transport::timer::BoxFuture;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::catch_up::{Failed, Place, Reply};
use super::page::{Pages, Selected};
use super::track::{Capacity, PAGE, Phase, Ready, Seen, Start, Track};
use super::watch::{QUEUE, QUEUE_BYTES};
use super::{ClientError, Collection, CollectionMeta, Consistency, Event, GridClient, Result, Watch};

/// Interval at which a watch checks each partition for missed events.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of moments in a check interval at which checks are sent.
const CHECK_SLOTS: u32 = 20;
/// Delay before a partition is asked again after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of requests in flight.
const REQUESTS: usize = 8;

/// A watch that misses no changes. [`Collection::watch_from_now`] and [`Collection::watch_with_values`] open
/// one, and have examples.
#[derive(Debug)]
pub struct Resumed<'a> {
    /// Nothing is borrowed; the parameter remains for programs that name it.
    lifetime: PhantomData<&'a ()>,
    pages: Arc<Pages>,
    start: Start,
    meta: Arc<CollectionMeta>,
    pub(super) live: Watch,
    /// Changes when the client has moved to another node.
    moves: Option<tokio::sync::watch::Receiver<()>>,
    pub(super) tracks: BTreeMap<Partition, Track>,
    requests: JoinSet<Result<(Reply, End), Failed>>,
    /// The request whose reply each partition awaits.
    awaited: HashMap<Partition, Id>,
    /// When the next request is due.
    wake: Instant,
    pub(super) check_interval: Duration,
    /// Whether the first list is incomplete. No change is returned before all of its values.
    is_starting: bool,
    /// Whether the watch has moved on to another incarnation.
    was_recreated: bool,
    ready: Ready,
    /// The partitions whose tracks are ahead of `places` until `ready` is empty.
    advanced: Vec<Partition>,
    places: BTreeMap<Partition, Place>,
}

/// What a watch has to report.
#[expect(clippy::large_enum_variant, reason = "returned and unpacked at once")]
pub(super) enum Step {
    Change(Seen, Event),
    /// [`Resumed::synced`] may have changed.
    Progress,
    Closed,
}

impl Collection<'_> {
    /// Watches the changes after this call. Unlike [`Collection::watch`], it replays the events that a lost
    /// connection or a slow reader would miss.
    ///
    /// If they are no longer retained, or the collection was repartitioned or created again, [`Resumed::next`] returns
    /// `COMPACTED` once and the watch continues. It needs only the permission `events`. A partition that is
    /// unavailable during this call is watched from its first reply or event.
    ///
    /// ```no_run
    /// use odgm::{ClientError, Code};
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let mut watch = robots.watch_from_now("**").await?;
    /// loop {
    ///     match watch.next().await {
    ///         Ok(Some((_, event))) => println!("{} changed, deleted: {}", event.key, event.deleted),
    ///         Ok(None) => break, // the session is closed
    ///         Err(ClientError::Unknown { .. }) => println!("waiting for the cluster"),
    ///         Err(error) if error.code() == Some(Code::Compacted) => println!("changes are missing"),
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the pattern is invalid or forbidden, the session fails, or `@meta` does not reply.
    pub async fn watch_from_now(&self, pattern: &str) -> Result<Resumed<'static>> {
        let pattern = &self.client.resolve_pattern(self.name(), pattern).await?;
        self.client.watch_from(self.name(), pattern, None, |_| None).await
    }

    /// Returns the current values as puts, marked [`Seen::Listed`], and then every later change once.
    ///
    /// If changes are no longer retained, or the collection was repartitioned or created again, the watch lists again and
    /// returns the differences, including a delete for each key that is gone. For this it remembers the name
    /// of every matching key. It needs the permissions `read` and `events`.
    ///
    /// ```no_run
    /// use odgm::Seen;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let mut watch = robots.watch_with_values("*").await?;
    /// while let Some((seen, event)) = watch.next().await? {
    ///     let kind = if seen == Seen::Listed { "listed" } else { "changed" };
    ///     println!("{kind} {}: {}", event.key, String::from_utf8_lossy(&event.found.value));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Collection::watch_from_now`].
    pub async fn watch_with_values(&self, pattern: &str) -> Result<Resumed<'static>> {
        self.watch_listed(pattern, Start::Values).await
    }

    pub(super) async fn watch_listed(&self, pattern: &str, start: Start) -> Result<Resumed<'static>> {
        let pattern = &self.client.resolve_pattern(self.name(), pattern).await?;
        let mut watch = Resumed::open(&self.client, self.name(), pattern, None, start).await?;
        watch.live.check_permission().await?;
        Ok(watch)
    }
}

impl GridClient {
    /// Like [`Collection::watch_from_now`], but continues in each partition for which `place` returns one of the
    /// [`Resumed::places`] of an earlier watch.
    ///
    /// ```no_run
    /// # async fn example(grid: odgm::GridClient) -> odgm::Result<()> {
    /// let robots = grid.collection("robots")?;
    /// let places = robots.watch_from_now("**").await?.places().clone(); // save these across a restart
    /// robots.put("r7", "written while nobody watches").await?;
    ///
    /// let mut watch =
    ///     grid.watch_from(robots.name(), "**", None, |partition| places.get(&partition).cloned()).await?;
    /// if let Some((_, event)) = watch.next().await? {
    ///     println!("{}", event.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Collection::watch_from_now`].
    pub async fn watch_from(
        &self,
        collection: &CollectionName,
        pattern: &str,
        partition: Option<Partition>,
        place: impl Fn(Partition) -> Option<Place>,
    ) -> Result<Resumed<'static>> {
        let mut watch = Resumed::open(self, collection, pattern, partition, Start::Now).await?;
        watch.live.check_permission().await?;
        for (partition, track) in &mut watch.tracks {
            if let Some(place) = place(*partition) {
                (track.phase, track.place) = (Phase::Following, place.clone());
                watch.places.insert(*partition, place);
            }
        }
        let deadline = Instant::now() + self.options.attempt;
        watch.schedule(Instant::now());
        // A watch that continues must not drop the error that reports a gap.
        let is_new = watch.tracks.values().all(|track| track.phase == Phase::Unplaced);
        for _ in 0..if is_new { watch.tracks.len() } else { 0 } {
            let Ok(Some(Ok((id, reply)))) =
                tokio::time::timeout_at(deadline, watch.requests.join_next_with_id()).await
            else {
                break;
            };
            // A failed request is repeated, and `next` reports an error that persists.
            let _ = watch.finish(id, reply);
        }
        watch.tracks.values_mut().for_each(|track| track.began_unplaced = track.phase == Phase::Unplaced);
        if watch.ready.is_empty() {
            watch.update_places();
        }
        Ok(watch)
    }

    /// Watches the keys that match `pattern`, starting at revision `from` in each partition.
    ///
    /// If the history does not reach back far enough, the collection was created again, or a partition went
    /// back in time, the watch lists the partition and continues from there. It cannot know which keys were
    /// deleted meanwhile; [`Collection::watch_with_values`] does.
    ///
    /// # Errors
    /// Fails if the pattern is invalid, the session fails, or `@meta` does not reply.
    pub async fn resume(
        &self,
        collection: &CollectionName,
        pattern: &str,
        partition: Option<Partition>,
        from: u64,
    ) -> Result<Resumed<'static>> {
        Resumed::open(self, collection, pattern, partition, Start::Revision(from)).await
    }
}

impl Resumed<'_> {
    #[inline(never)]
    pub(super) fn open<'a>(
        client: &'a GridClient,
        collection: &'a CollectionName,
        pattern: &'a str,
        partition: Option<Partition>,
        start: Start,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            // Subscribe first, so that changes that a replay misses arrive as events.
            let live = match start {
                Start::Commits => client.watch_commits(collection, pattern).await?,
                _ => {
                    client
                        .watch_in(collection, partition.map_or(PartitionChunk::Any, Into::into), pattern)
                        .await?
                }
            };
            let max_age = if matches!(start, Start::Exact(_) | Start::Commits) {
                Duration::MAX
            } else {
                Duration::ZERO
            };
            let meta = client.recent_meta(collection, max_age).await?;
            let selected = Selected {
                collection: collection.clone(),
                pattern: pattern.to_owned(),
                partition,
                values: true,
                consistency: Consistency::Strongest,
                page: PAGE,
                find: None,
            };
            let mut watch = Resumed {
                lifetime: PhantomData,
                pages: Arc::new(Pages::new(client.clone(), selected)),
                start,
                meta,
                live,
                moves: client.moving.as_ref().map(|moving| moving.moves()),
                tracks: BTreeMap::new(),
                requests: JoinSet::new(),
                awaited: HashMap::new(),
                wake: Instant::now(),
                check_interval: CHECK_INTERVAL,
                is_starting: matches!(start, Start::Values | Start::Commits),
                was_recreated: false,
                ready: Ready::new(),
                advanced: Vec::new(),
                places: BTreeMap::new(),
            };
            watch.track_partitions(start);
            Ok(watch)
        })
    }

    /// Starts in every partition that can have matching keys.
    fn track_partitions(&mut self, start: Start) {
        let Selected { collection, pattern, partition, .. } = &self.pages.selected;
        let object = pattern.split('/').next().and_then(|object| ObjectId::parse(object).ok());
        let partitions = match (partition, &object) {
            (Some(partition), _) => vec![*partition],
            (None, Some(object)) => vec![self.meta.partition(object)],
            (None, None) => (0..self.meta.partitions).map(Partition).collect(),
        };
        self.live.monitored = self.pages.client.monitor(collection, pattern, &partitions);
        let capacity = Capacity {
            events: QUEUE / partitions.len().max(1),
            bytes: self.pages.client.buffer_bytes,
            event_bytes: QUEUE_BYTES / partitions.len().max(1),
        };
        let now = Instant::now();
        let track = |partition| (partition, Track::new(partition, start, object.is_some(), capacity, now));
        self.tracks = partitions.into_iter().map(track).collect();
        self.places =
            self.tracks.iter().map(|(partition, track)| (*partition, track.place.clone())).collect();
        (self.requests, self.awaited, self.wake) = (JoinSet::new(), HashMap::new(), now);
    }

    /// Returns the positions after the changes that were returned, which suffice to resume the watch later.
    /// During a list, the position of its partition is revision 0.
    pub fn places(&self) -> &BTreeMap<Partition, Place> {
        &self.places
    }

    /// Returns the next change, or `None` when the session is closed. Each change is returned once, in order
    /// within its partition. Cancel-safe. Replayed values share the memory of the pack that they arrived in,
    /// about 64 KiB, so copy any that you keep.
    ///
    /// # Errors
    /// Fails if the cluster refuses a request or does not reply before the client's deadline. The call can be
    /// retried, and the watch continues where it was.
    pub async fn next(&mut self) -> Result<Option<(Seen, Event)>> {
        loop {
            match self.step().await? {
                Step::Change(seen, event) => return Ok(Some((seen, event))),
                Step::Progress => {}
                Step::Closed => return Ok(None),
            }
        }
    }

    /// Returns a time before which all acknowledged changes have been returned. Valid after [`Step::Progress`].
    pub(super) fn synced(&self) -> Option<Instant> {
        self.tracks.values().map(|track| track.synced).min().flatten()
    }

    /// Checks all partitions for missed events without waiting for the interval.
    pub(super) fn check_now(&mut self) {
        self.wake = Instant::now();
        self.tracks.values_mut().for_each(|track| track.due = track.due.min(self.wake));
    }

    /// Waits for the next thing to report. Cancel-safe.
    pub(super) async fn step(&mut self) -> Result<Step> {
        loop {
            if let Some((seen, event)) = self.ready.pop_front() {
                if let Some(place) = self.places.get_mut(&event.partition).filter(|_| seen != Seen::Listed) {
                    place.next = event.found.revision + 1;
                }
                return Ok(Step::Change(seen, event));
            }
            if !self.advanced.is_empty() {
                self.update_places();
                return Ok(Step::Progress);
            }
            let now = Instant::now();
            if now >= self.wake {
                self.schedule(now);
            }
            tokio::select! {
                biased;
                Some(joined) = self.requests.join_next_with_id() => {
                    // A request is cancelled only when the runtime shuts down.
                    let Ok((id, reply)) = joined else { return Ok(Step::Closed) };
                    let has_failed = reply.is_err();
                    self.finish(id, reply)?;
                    if has_failed {
                        return Ok(Step::Progress);
                    }
                }
                event = self.live.next() => match event {
                    Ok(Some(event)) => self.receive(event),
                    Ok(None) => return Ok(Step::Closed),
                    Err(ClientError::Lagged) => self.check_now(),
                    Err(error) if matches!(self.start, Start::Exact(_)) => return Err(error),
                    Err(error) => self.went_back(error)?,
                },
                Some(()) = async { self.moves.as_mut()?.changed().await.ok() } => self.check_now(),
                () = tokio::time::sleep_until(self.wake) => {}
            }
        }
    }

    fn update_places(&mut self) {
        for partition in self.advanced.drain(..) {
            let Some(track) = self.tracks.get(&partition) else { continue };
            let is_listing = matches!(track.phase, Phase::Listing(_));
            let place = if is_listing { Place { next: 0, incarnation: None } } else { track.place.clone() };
            self.places.insert(partition, place);
        }
    }

    /// Removes the changes that are ready, for a caller that needs no places.
    pub(super) fn take_ready(&mut self) -> impl Iterator<Item = Event> {
        std::mem::take(&mut self.ready).into_iter().map(|(_, event)| event)
    }

    fn receive(&mut self, event: Event) {
        let partition = event.partition;
        let Some(track) = self.tracks.get_mut(&partition) else { return };
        let now = Instant::now();
        track.note_commit(&event, self.live.commit_end, now);
        track.receive(event, now, &mut self.ready);
        if self.requests.len() < REQUESTS && !self.is_starting && !self.awaited.contains_key(&partition) {
            self.wake = self.wake.min(track.next_request());
        }
    }

    /// Sends the requests that are due, the most overdue first.
    fn schedule(&mut self, now: Instant) {
        self.is_starting &= self.tracks.values().any(|track| matches!(track.phase, Phase::Listing(_)));
        let may_ask = |(partition, track): &(&Partition, &mut Track)| {
            !(self.awaited.contains_key(*partition) || (self.is_starting && track.phase == Phase::Listed))
        };
        let mut idle: Vec<_> = self.tracks.iter_mut().filter(may_ask).collect();
        idle.sort_by_key(|(_, track)| track.next_request());
        self.wake = now + self.check_interval;
        for (&partition, track) in idle.into_iter().take(REQUESTS.saturating_sub(self.requests.len())) {
            if track.next_request() > now {
                self.wake = track.next_request();
                break;
            }
            let wall_clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let request = track.request(now, until_next_check(self.check_interval, wall_clock));
            let (pages, partitions) = (self.pages.clone(), self.meta.partitions);
            let sent = self.requests.spawn(async move { request.send(&pages, partition, partitions).await });
            self.awaited.insert(partition, sent.id());
        }
    }

    /// Takes the result of a request, and sends the next ones while its changes are consumed.
    fn finish(&mut self, id: Id, reply: Result<(Reply, End), Failed>) -> Result<()> {
        let awaited = self.awaited.extract_if(|_, awaited| *awaited == id).next();
        let track = awaited.and_then(|(partition, _)| Some((partition, self.tracks.get_mut(&partition)?)));
        let outcome = match (track, reply) {
            (None, _) => Ok(()),
            (Some((partition, track)), Ok((reply, end))) => {
                let (was_current, ready) = (track.synced.is_some(), self.ready.len());
                track.replied(reply, end, &mut self.ready);
                if was_current && self.ready.len() > ready {
                    let Selected { collection, pattern, .. } = &self.pages.selected;
                    self.pages.client.avoid_packs(&mut self.live, collection, pattern);
                }
                self.advanced.push(partition);
                Ok(())
            }
            (_, Err((error, _))) if matches!(self.start, Start::Exact(_)) => return Err(*error),
            (_, Err((_, Some(meta)))) if meta.incarnation != self.meta.incarnation => self.recreated(meta),
            (Some((partition, _)), Err((error, _))) => self.failed(partition, *error),
        };
        self.schedule(Instant::now());
        outcome
    }

    fn failed(&mut self, partition: Partition, error: ClientError) -> Result<()> {
        let Some(track) = self.tracks.get_mut(&partition) else { return Ok(()) };
        self.advanced.push(partition);
        match (&error, self.start) {
            (ClientError::Refused(refused), Start::Now) if refused.code == Code::Compacted => {
                self.live.reset(partition);
                // After a new incarnation, which was reported, a track has no position yet.
                let had_position = track.place.incarnation.is_some() || !self.was_recreated;
                match track.skip(refused, &mut self.ready) && had_position {
                    true => Err(ClientError::Refused(refused.clone().with("partition", partition.0))),
                    false => Ok(()),
                }
            }
            (ClientError::Refused(refused), _) if refused.code == Code::Compacted => {
                if !track.recover(refused, &mut self.ready) {
                    self.live.reset(partition);
                }
                Ok(())
            }
            // The collection has no events, until they are enabled.
            (ClientError::Refused(refused), Start::Now) if refused.name() == Code::Unsupported.name() => {
                track.unplace(&mut self.ready);
                track.due = Instant::now() + self.check_interval;
                Ok(())
            }
            _ => {
                (track.due, track.synced) = (Instant::now() + ERROR_PAUSE, None);
                Err(error)
            }
        }
    }

    /// Starts again in a new incarnation of the collection, whose partitions may differ.
    fn recreated(&mut self, meta: Arc<CollectionMeta>) -> Result<()> {
        let known: Vec<_> = self.tracks.values_mut().flat_map(Track::take_known).collect();
        let held: Vec<_> = self
            .tracks
            .values_mut()
            .flat_map(|track| &mut track.commits)
            .flat_map(|it| it.release_all())
            .collect();
        (self.meta, self.was_recreated) = (meta, true);
        if self.start == Start::Now {
            self.track_partitions(Start::Revision(1));
            let message = "the collection was repartitioned, or deleted and created again";
            return Err(ClientError::Refused(Refusal::new(Code::Compacted, message)));
        }
        self.track_partitions(self.start);
        for (key, version) in known {
            if let Some(track) = self.tracks.get_mut(&self.meta.partition(&key.object)) {
                track.add_known(key, version);
            }
        }
        for change in held {
            let track = self.tracks.get_mut(&self.meta.partition(&change.1.key.object));
            if let Some(commits) = track.and_then(|track| track.commits.as_mut()) {
                commits.hold(0, change);
            }
        }
        self.tracks.values_mut().for_each(Track::list);
        Ok(())
    }

    /// Handles an error of the subscription, which reports a partition that was restored from an earlier copy.
    fn went_back(&mut self, error: ClientError) -> Result<()> {
        let Some(partition) = self.live.went_back() else { return Err(error) };
        let Some(track) = self.tracks.get_mut(&partition) else { return Ok(()) };
        self.awaited.remove(&partition);
        self.advanced.push(partition);
        self.wake = Instant::now();
        if self.start == Start::Now {
            track.unplace(&mut self.ready);
            return Err(error);
        }
        track.list();
        Ok(())
    }
}

/// Shortens an interval so that it ends at a moment that all clients with similar clocks share. A node then wakes once
/// for many idle watches, and again once for the keep-alives that follow their checks.
fn until_next_check(interval: Duration, wall_clock: Duration) -> Duration {
    let late = wall_clock.as_micros().checked_rem((interval / CHECK_SLOTS).as_micros()).unwrap_or(0);
    interval.saturating_sub(Duration::from_micros(late as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_share_a_few_moments_and_are_never_late() {
        let due = |ms| {
            let now = Duration::from_millis(ms);
            let wait = until_next_check(CHECK_INTERVAL, now);
            assert!((CHECK_INTERVAL.mul_f32(0.9)..=CHECK_INTERVAL).contains(&wait));
            now + wait
        };
        assert_eq!((0..5000).map(due).collect::<std::collections::HashSet<_>>().len(), 20);
        assert_eq!(until_next_check(Duration::ZERO, CHECK_INTERVAL), Duration::ZERO);
    }
}
