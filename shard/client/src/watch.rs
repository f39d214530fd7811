//! A live stream of committed changes. Each is delivered once, in order within its partition.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use odgm_shard_protocol::model::{Change, ChangeKind};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition, Value};
use odgm_shard_protocol::protocol::event_packs::{self, Scope};
use odgm_shard_protocol::protocol::transfer::KEY_ONLY;
use odgm_shard_protocol::protocol::{Code, Keys, PartitionChunk, Plane, Refusal, commit, pack};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Declaration, Sample, Timestamp};
use tokio::sync::{mpsc, oneshot};

use super::endpoints::Pending;
use super::error::invalid;
use super::permissions::{Action, Permissions};
use super::{ClientError, Found, GridClient, Result, wire};

/// Capacity of the event queue. Further events are dropped, and the watch reports the loss.
pub(super) const QUEUE: usize = 65_536;
/// Maximum size of the events in that queue.
pub(super) const QUEUE_BYTES: usize = 64 << 20;

/// Number of partitions for which a watch makes the client check its node. Consecutive partitions usually have
/// different serving nodes.
const MONITORED: usize = 3;

/// A committed change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The partition.
    pub partition: Partition,
    /// The key.
    pub key: ObjectKey,
    /// Whether the change is a delete rather than a put.
    pub deleted: bool,
    /// The value of a put, and the metadata of the change.
    pub found: Found,
}

/// A subscription.
#[derive(Debug)]
pub struct Watch {
    keys: Keys,
    events: mpsc::Receiver<Sample>,
    /// The events of the last pack that have not been returned.
    unpacked: VecDeque<Event>,
    /// Until the first pack arrives, the keys of the same events without packs.
    plain: Option<KeyExpr<'static>>,
    /// The size of the samples in `events`.
    queued_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicBool>,
    /// The revision and the commit time of the last event of each partition and incarnation.
    seen: HashMap<(Partition, [u8; 16]), (u64, Option<u64>)>,
    /// The first event after a partition went back in time. It is returned after the error that reports this.
    held: Option<Event>,
    /// The last revision of the commit of the last event, if it tells that.
    pub(super) commit_end: Option<u64>,
    /// The subscribed key, until it is known that the login may subscribe to it.
    unchecked: Option<(Arc<Permissions>, KeyExpr<'static>)>,
    /// See [`GridClient::monitor`].
    pub(super) monitored: Vec<Pending>,
    /// The watch of the stored key, until it is known whether the pattern is an own name.
    pub(super) replacement: Option<oneshot::Receiver<Result<Watch>>>,
    _subscription: Box<dyn Declaration>,
}

impl GridClient {
    /// Watches the keys that match `pattern`: the object and entry chunks in zenoh's syntax, such as `**`.
    ///
    /// # Errors
    /// Fails if the pattern is invalid or the session fails.
    pub fn watch(&self, collection: &CollectionName, pattern: &str) -> Result<Watch> {
        let key = self.options.keys.matching(Plane::Event, collection, PartitionChunk::Any, pattern);
        self.subscribe(key.map_err(invalid)?, collection, pattern)
    }

    /// Like [`GridClient::watch`], but the events have empty values. Nodes before version 0.4 publish none.
    #[doc(hidden)]
    pub fn watch_keys(&self, collection: &CollectionName, pattern: &str) -> Result<Watch> {
        let events = self
            .options
            .keys
            .matching(Plane::Event, collection, PartitionChunk::Any, pattern)
            .map_err(invalid)?;
        let key = KeyExpr::try_from(format!("{events}{KEY_ONLY}"))
            .map_err(|error| ClientError::Invalid(error.to_string()))?;
        self.subscribe(key, collection, pattern)
    }

    /// Subscribes to the events that tell the ends of their commits, once all nodes publish those.
    pub(super) async fn watch_commits(&self, collection: &CollectionName, pattern: &str) -> Result<Watch> {
        let key = self
            .options
            .keys
            .matching(Plane::Event, collection, PartitionChunk::Any, pattern)
            .map_err(invalid)?;
        self.meta(collection).await?;
        let is_marked = self.formats.load(Ordering::Relaxed) >= commit::COMMIT_FORMATS;
        self.subscribe(if is_marked { commit::key(&key) } else { key }, collection, pattern)
    }

    /// Subscribes to packs if the pattern selects whole partitions.
    pub(super) async fn watch_in(
        &self,
        collection: &CollectionName,
        partition: PartitionChunk,
        pattern: &str,
    ) -> Result<Watch> {
        let key_of = |pattern| {
            self.options.keys.matching(Plane::Event, collection, partition, pattern).map_err(invalid)
        };
        let (key, scope) = (key_of(pattern)?, Scope::of_pattern(pattern));
        if scope.is_some() && self.formats.load(Ordering::Relaxed) == 0 {
            Box::pin(self.meta(collection)).await?;
        }
        if scope.is_none() || self.formats.load(Ordering::Relaxed) < pack::ALL_FORMATS {
            return self.subscribe(key, collection, pattern);
        }
        let packs = event_packs::key(&key_of("*")?, scope);
        let watch = self.subscribe(packs, collection, pattern)?;
        // The same roles allow both, and an error should name what the caller has asked for.
        Ok(Watch { unchecked: Some((self.permissions.clone(), key.clone())), plain: Some(key), ..watch })
    }

    /// Subscribes to the single events instead, if a watch has missed changes and never received a pack. The access rules
    /// of a router may allow only those.
    pub(super) fn avoid_packs(&self, watch: &mut Watch, collection: &CollectionName, pattern: &str) {
        if watch.events.is_empty()
            && let Some(key) = watch.plain.take()
            && let Ok(plain) = self.subscribe(key, collection, pattern)
        {
            let monitored = std::mem::take(&mut watch.monitored);
            *watch = Watch { monitored, unchecked: watch.unchecked.take(), ..plain };
        }
    }

    fn subscribe(&self, key: KeyExpr<'static>, collection: &CollectionName, pattern: &str) -> Result<Watch> {
        let (sender, events) = mpsc::channel(QUEUE);
        let lost = Arc::new(AtomicBool::new(false));
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let (overflow, queued, buffer_bytes) =
            (lost.clone(), queued_bytes.clone(), self.buffer_bytes.min(QUEUE_BYTES));
        let subscription = self.session.subscribe(
            &key,
            Arc::new(move |sample: Sample| {
                let bytes = weight(&sample);
                let is_full = queued.fetch_add(bytes, Ordering::Relaxed) > buffer_bytes;
                if is_full || sender.try_send(sample).is_err() {
                    queued.fetch_sub(bytes, Ordering::Relaxed);
                    overflow.store(true, Ordering::Release);
                }
            }),
        )?;
        Ok(Watch {
            keys: self.options.keys.clone(),
            events,
            unpacked: VecDeque::new(),
            plain: None,
            queued_bytes,
            lost,
            seen: HashMap::new(),
            held: None,
            commit_end: None,
            unchecked: Some((self.permissions.clone(), key)),
            monitored: self.monitor(collection, pattern, &[Partition(0)]),
            replacement: None,
            _subscription: subscription,
        })
    }

    /// Keeps checking that the client's node reaches the partitions of a watch, which cannot notice missing events.
    pub(super) fn monitor(
        &self,
        collection: &CollectionName,
        pattern: &str,
        partitions: &[Partition],
    ) -> Vec<Pending> {
        // Even a replica that does not serve refuses a concrete key of another partition.
        let pattern = if pattern.contains('*') { pattern.to_owned() } else { format!("{pattern}/**") };
        let key = |partition: &Partition| {
            self.options.keys.matching(Plane::Event, collection, *partition, &pattern).ok()
        };
        let monitored = if self.probes_watches { MONITORED } else { 0 };
        partitions.iter().take(monitored).filter_map(key).map(|key| self.pending(&key)).collect()
    }
}

impl Watch {
    /// Returns the next change, or `None` when the session is closed. Cancel-safe. Events that a partition's
    /// new server republishes are dropped.
    ///
    /// # Errors
    /// [`ClientError::Lagged`] once after events were dropped locally. `COMPACTED` once if the watch is ahead
    /// of a partition whose data was restored from an earlier copy; list that partition again. The watch
    /// continues after both. `FORBIDDEN` if no role of the login covers the pattern.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        if let Some(replacement) = &mut self.replacement {
            let replacement = replacement.await;
            self.replacement = None;
            if let Ok(watch) = replacement {
                *self = watch?;
            }
        }
        if let Some(event) = self.held.take() {
            return Ok(Some(event));
        }
        if self.events.is_empty() && self.unpacked.is_empty() {
            self.check_permission().await?;
        }
        loop {
            let Some(event) = self.receive().await? else { return Ok(None) };
            let (partition, found) = (event.partition, &event.found);
            let seen = self.seen.entry((partition, found.incarnation)).or_default();
            let (revision, time) = (found.revision, found.timestamp.map(|at| at.time));
            if revision > seen.0 {
                *seen = (revision, time);
                return Ok(Some(event));
            }
            // A republished event keeps its original commit time, so a later time means a different change.
            if time > seen.1 {
                let message =
                    format!("partition {partition} went back from revision {} to {revision}", seen.0);
                (*seen, self.held) = ((revision, time), Some(event));
                let refusal = Refusal::new(Code::Compacted, message).with("partition", partition.0);
                return Err(ClientError::Refused(refusal));
            }
        }
    }

    /// Returns the next event that has arrived. Cancel-safe.
    async fn receive(&mut self) -> Result<Option<Event>> {
        loop {
            if let Some(event) = self.unpacked.pop_front() {
                return Ok(Some(event));
            } else if self.events.is_empty() && self.lost.swap(false, Ordering::AcqRel) {
                return Err(ClientError::Lagged);
            }
            let Some(mut sample) = self.events.recv().await else { return Ok(None) };
            self.queued_bytes.fetch_sub(weight(&sample), Ordering::Relaxed);
            if let Some(partition) = event_packs::partition_of(&sample.key) {
                self.plain = None;
                self.unpacked.extend(unpack_in(partition, &sample)?);
                continue;
            }
            self.commit_end = commit::take_end(&mut sample);
            if let Some(key) = sample
                .key
                .as_str()
                .strip_suffix(KEY_ONLY)
                .and_then(|key| KeyExpr::try_from(key.to_owned()).ok())
            {
                sample.key = key;
            }
            let (partition, key) = wire::key(&self.keys, Plane::Event, &sample)?;
            let deleted = sample.payload.is_none();
            return Ok(Some(Event { partition, key, deleted, found: Found::read(sample)? }));
        }
    }

    /// Fails if no role of the login covers the pattern.
    pub(super) async fn check_permission(&mut self) -> Result<()> {
        if let Some((permissions, key)) = &self.unchecked
            && let Some(forbidden) = permissions.refusal(Action::Subscribe, key).await
        {
            return Err(ClientError::Refused(forbidden));
        }
        self.unchecked = None;
        Ok(())
    }

    /// Returns the partition that went back in time, after [`Watch::next`] has returned `COMPACTED`.
    pub(super) fn went_back(&self) -> Option<Partition> {
        self.held.as_ref().map(|event| event.partition)
    }

    /// Clears the position in a partition that is being listed again.
    pub(super) fn reset(&mut self, partition: Partition) {
        self.seen.retain(|(of, _), _| *of != partition);
    }
}

/// Returns the memory that a queued sample uses.
fn weight(sample: &Sample) -> usize {
    sample.size() + sample.key.len() + size_of::<Sample>()
}

/// Decodes the events of a pack.
pub(super) fn unpack(keys: &Keys, plane: Plane, sample: &Sample) -> Result<impl Iterator<Item = Event>> {
    unpack_in(wire::key(keys, plane, sample)?.0, sample)
}

fn unpack_in(partition: Partition, sample: &Sample) -> Result<impl Iterator<Item = Event> + use<>> {
    let incarnation = wire::attachment(sample)?.incarnation;
    let clock = sample.timestamp.map(|timestamp| timestamp.clock);
    let malformed = || ClientError::Malformed(format!("invalid pack on {}", sample.key));
    let changes = sample.payload.as_ref().and_then(pack::decode).ok_or_else(malformed)?;
    Ok(changes.into_iter().map(move |change| {
        let Change { key, revision, created_revision, version, expires_unix_ms, time, kind, .. } = change;
        let deleted = kind == ChangeKind::Delete;
        let value = match kind {
            ChangeKind::Put(value) => value,
            ChangeKind::Delete => Value::default(),
        };
        let found = Found {
            value: value.payload,
            encoding: value.encoding,
            attachment: value.attachment.unwrap_or_default(),
            revision,
            created_revision,
            version,
            expires_unix_ms,
            incarnation,
            timestamp: clock.map(|clock| Timestamp { time, clock }),
        };
        Event { partition, key, deleted, found }
    }))
}
