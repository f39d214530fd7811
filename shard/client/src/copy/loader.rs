//! Writes many keys in few transactions, with one in flight per partition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use odgm_shard_protocol::model::clock::unix_ms;
use odgm_shard_protocol::model::series::{MAX_AHEAD_MS, time_of};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition, Partitioner};
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_protocol::protocol::refusal::repartitioning;
use odgm_shard_protocol::protocol::reply::decode_txn;
use odgm_shard_protocol::protocol::{Body, Code, Plane, Refusal, bulk, pack};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::link::longest_way;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::batch::Batch;
use super::pace::Pace;
use super::window::Admitted;
use super::{CopyOptions, Takeover, Window, Write};
use crate::retry::Retry;
use crate::write::Request;
use crate::{ClientError, Condition, Edit, Found, GridClient, Put, Result, wire};

/// Number of keys and of bytes at which a transaction is sent.
const BATCH_KEYS: usize = 2048;
const BATCH_BYTES: usize = 1 << 20;
/// Maximum total size of the unsent writes of all partitions, apart from single large objects.
const BUFFERED_BYTES: usize = 32 << 20;
/// Size above which the writes of one object are split over several transactions.
const OBJECT_BYTES: usize = 24 << 20;
/// Maximum number of transactions in flight. More would only wait on the nodes, and time out there.
const IN_FLIGHT: usize = 32;
/// By how much a transaction may extend its deadlines, beyond the time of its transfer.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(2);
/// How often they are written before a target that is always slow keeps them.
const DEADLINE_ATTEMPTS: usize = 3;

/// Writes to a collection in bulk. The writes of each partition are applied in the order of the calls. Nothing
/// is certain to be stored before [`Loader::flush`] returns. After an error, create a new loader.
#[derive(Debug)]
pub struct Loader {
    target: Arc<Target>,
    lanes: Vec<Lane>,
    batch_bytes: usize,
}

#[derive(Debug)]
struct Target {
    client: GridClient,
    collection: CollectionName,
    options: CopyOptions,
    /// The number of lanes.
    partitions: u32,
    partitioner: Partitioner,
    stored: AtomicU64,
    dropped: AtomicU64,
    in_flight: Semaphore,
    /// Both are present only after [`Loader::sharing`].
    window: Option<Arc<Window>>,
    rejected: Option<Mutex<Vec<Rejected>>>,
}

/// A write that the target may accept later.
#[derive(Debug, Clone)]
pub struct Rejected {
    /// Its key.
    pub key: ObjectKey,
    /// Whether it is a delete.
    pub is_delete: bool,
    /// The cause.
    pub refusal: Refusal,
    /// For a sample that is ahead of the target's clock: the time until it is accepted.
    pub early: Option<Duration>,
}

impl Rejected {
    /// Returns the error unless it concerns only this key, or its share of the collection.
    ///
    /// # Errors
    /// Returns any other error.
    pub fn by(error: ClientError, key: ObjectKey, is_delete: bool) -> Result<Self> {
        match error {
            ClientError::Refused(refusal)
                if matches!(refusal.code, Code::TooLarge | Code::Quota | Code::Locked) =>
            {
                Ok(Rejected { key, is_delete, refusal, early: None })
            }
            error => Err(error),
        }
    }

    /// Returns a dropped sample if that is ahead of the target's time, NTP64.
    pub fn if_early(key: ObjectKey, now: u64) -> Option<Self> {
        let ahead_ms = unix_ms(time_of(&key)?).checked_sub(unix_ms(now))?;
        let refusal = Refusal::parameter("its time is over a minute ahead of the target's clock");
        let early = Some(Duration::from_millis(ahead_ms.saturating_sub(MAX_AHEAD_MS)));
        Some(Rejected { key, is_delete: false, refusal, early })
    }
}

/// The writes of one partition.
#[derive(Debug)]
struct Lane {
    partition: Partition,
    batch: Batch,
    pace: Pace,
    /// The transaction in flight, which returns its number of writes and its duration.
    sending: Option<AbortOnDropHandle<Result<(usize, Duration)>>>,
}

impl Loader {
    /// Creates a loader.
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn new(client: &GridClient, collection: &CollectionName, options: CopyOptions) -> Result<Self> {
        Self::sharing(client, collection, options, None).await
    }

    /// Like [`Loader::new`]. With a window, requests fit the link even if that splits an object, and with
    /// [`CopyOptions::per_key`] a write that is [`Rejected`] does not fail the others.
    #[doc(hidden)]
    pub async fn sharing(
        client: &GridClient,
        collection: &CollectionName,
        options: CopyOptions,
        window: Option<Arc<Window>>,
    ) -> Result<Self> {
        let meta = client.meta(collection).await?;
        let partitions = meta.partitions.max(1);
        let lane = |partition| Lane {
            partition,
            batch: Batch::default(),
            pace: Pace::up_to(BATCH_KEYS),
            sending: None,
        };
        let target = Target {
            client: client.clone(),
            collection: collection.clone(),
            options,
            partitions,
            partitioner: meta.partitioner(),
            stored: 0.into(),
            dropped: 0.into(),
            in_flight: Semaphore::new(IN_FLIGHT),
            rejected: window.as_ref().map(|_| Mutex::default()),
            window,
        };
        Ok(Loader {
            target: Arc::new(target),
            lanes: (0..partitions).map(Partition).map(lane).collect(),
            batch_bytes: BATCH_BYTES.min(BUFFERED_BYTES / partitions as usize),
        })
    }

    /// Makes all partitions accept the writes with [`CopyOptions::fence`], and refuse those with an earlier one.
    ///
    /// # Errors
    /// `CONFLICT` if a later mirror has taken over or the collection was promoted. Otherwise as [`Loader::write`].
    pub async fn take_over(&self, takeover: Takeover) -> Result<()> {
        let of_partition = async |partition| {
            let _permit = self.target.in_flight.acquire().await;
            self.target.store(Partition(partition), &Batch::default(), Some(takeover)).await
        };
        futures_util::future::try_join_all((0..self.target.partitions).map(of_partition)).await.map(drop)
    }

    /// Returns the number of writes that are acknowledged.
    pub fn stored(&self) -> u64 {
        self.target.stored.load(Ordering::Relaxed)
    }

    /// Returns how many of the acknowledged writes were samples that a series dropped for their times.
    pub fn dropped(&self) -> u64 {
        self.target.dropped.load(Ordering::Relaxed)
    }

    /// Removes and returns the rejected writes. See [`Loader::sharing`].
    #[doc(hidden)]
    pub fn take_rejected(&self) -> Vec<Rejected> {
        self.target
            .rejected
            .as_ref()
            .map(|rejected| std::mem::take(&mut *rejected.lock().unpoisoned()))
            .unwrap_or_default()
    }

    /// Shortens the time to live of a put that the caller `sent` itself, if the target has applied it late.
    ///
    /// # Errors
    /// As [`Loader::write`].
    #[doc(hidden)]
    pub async fn correct_deadline(&self, key: &ObjectKey, sent: Instant, ttl: Duration) -> Result<()> {
        self.target.correct_deadline(&self.target.client, key, sent, ttl, DEADLINE_TOLERANCE).await
    }

    /// Adds writes, whose `expiry_ms` is Unix time. The consecutive writes of one object in a call are applied
    /// atomically, unless they exceed 24 MiB or 14,000 keys, or one follows the delete of the object. A key that
    /// has expired by the time it is sent is deleted. Waits while the partition is behind.
    ///
    /// # Errors
    /// Fails if this or an earlier write is refused, for example by a quota, or if a partition is unavailable
    /// for [`CopyOptions::max_outage`].
    pub async fn write(&mut self, writes: impl IntoIterator<Item = Write>) -> Result<()> {
        let (partitions, mut object) = (self.lanes.len() as u32, None);
        let window = self.target.window.as_deref();
        let mut max_bytes = window.map_or(usize::MAX, Window::bytes).min(OBJECT_BYTES + BATCH_BYTES);
        for write in writes {
            let lane =
                &mut self.lanes[self.target.partitioner.partition(&write.key.object, partitions).0 as usize];
            let is_next_object = object.replace(write.key.object.clone()).as_ref() != Some(&write.key.object);
            let (keys, bytes) = (lane.batch.len(), lane.batch.bytes());
            let is_full = keys >= lane.pace.keys() || bytes >= self.batch_bytes;
            let overflows = keys >= bulk::MAX_WRITES || bytes + write.size() > max_bytes;
            if (is_next_object && is_full) || overflows || !lane.batch.accepts(&write) {
                lane.send(&self.target).await?;
                max_bytes = window.map_or(max_bytes, Window::bytes).min(OBJECT_BYTES + BATCH_BYTES);
            }
            lane.batch.add(write);
        }
        Ok(())
    }

    /// Waits until all writes are acknowledged.
    ///
    /// # Errors
    /// As [`Loader::write`].
    pub async fn flush(&mut self) -> Result<()> {
        for lane in &mut self.lanes {
            lane.send(&self.target).await?;
        }
        for lane in &mut self.lanes {
            lane.finish().await?;
        }
        Ok(())
    }
}

impl Lane {
    /// Waits for the transaction in flight, and sends the next.
    async fn send(&mut self, target: &Arc<Target>) -> Result<()> {
        self.finish().await?;
        if self.batch.len() > 0 {
            let (target, partition, batch) =
                (target.clone(), self.partition, std::mem::take(&mut self.batch));
            self.sending = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                let _permit = target.in_flight.acquire().await;
                let admitted = match &target.window {
                    Some(window) => Some(window.admit(batch.bytes()).await),
                    None => None,
                };
                let started = Instant::now();
                target.store_anywhere(partition, &batch).await?;
                admitted.into_iter().for_each(Admitted::complete);
                target.stored.fetch_add(batch.len() as u64, Ordering::Relaxed);
                Ok((batch.len(), started.elapsed()))
            })));
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        let Some(sending) = &mut self.sending else { return Ok(()) };
        let sent = sending.await;
        self.sending = None;
        let (keys, took) =
            sent.map_err(|error| ClientError::Invalid(format!("the write was aborted: {error}")))??;
        self.pace.record(keys, took);
        Ok(())
    }
}

impl Target {
    /// Stores the batch of a lane. After a repartition, its writes belong to other partitions.
    async fn store_anywhere(&self, lane: Partition, batch: &Batch) -> Result<()> {
        let mut retry = Retry::copy(self.options.max_outage);
        'layouts: loop {
            let partitions = self.client.known_partitions(&self.collection).unwrap_or(self.partitions);
            let split = (partitions != self.partitions).then(|| batch.split(self.partitioner, partitions));
            let whole = split.is_none().then_some((&lane, batch));
            for (partition, part) in split.iter().flatten().chain(whole) {
                match self.store_on_time(*partition, part).await {
                    Err(error) if error.is_misdirected() => {
                        retry.after(Some(repartitioning())).await.map_err(|_| error)?;
                        continue 'layouts;
                    }
                    stored => stored?,
                }
            }
            return Ok(());
        }
    }

    /// Stores a batch. Its times to live count from the moment at which the target applies it, so after a delay the keys
    /// with deadlines are written again.
    async fn store_on_time(&self, partition: Partition, batch: &Batch) -> Result<()> {
        let mut late = None;
        for _ in 0..DEADLINE_ATTEMPTS {
            let (started, batch) = (Instant::now(), late.as_ref().unwrap_or(batch));
            self.store(partition, batch, None).await?;
            if self.options.per_key || started.elapsed() <= tolerance(batch) {
                break;
            }
            late = Some(batch.with_deadlines()).filter(|late| late.len() > 0);
            if late.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// The `expiry_ms` of the write is a time to live.
    async fn store_key(
        &self,
        client: &GridClient,
        Write { key, value, expiry_ms }: Write,
        tolerance: Duration,
    ) -> Result<()> {
        let ttl = (expiry_ms > 0).then(|| format!("{expiry_ms}ms"));
        let is_put = value.is_some();
        let edit = value.map_or(Edit::Delete, |value| Edit::Put(Put { ttl, ..value.into() }));
        let sent = Instant::now();
        let done = self.edit(client, &key, edit).await;
        if done.is_ok() && is_put && expiry_ms > 0 {
            self.correct_deadline(client, &key, sent, Duration::from_millis(expiry_ms), tolerance).await?;
        }
        let rejected = match (done, &self.rejected) {
            (Err(error), Some(_)) => Some(Rejected::by(error, key, !is_put)?),
            (Err(error), None) => return Err(error),
            (Ok(done), _) if !is_put || done.revision > 0 => return Ok(()),
            (Ok(done), _) => done.timestamp.and_then(|now| Rejected::if_early(key, now.time)),
        };
        match rejected.zip(self.rejected.as_ref()) {
            Some((rejected, all)) => all.lock().unpoisoned().push(rejected),
            None => drop(self.dropped.fetch_add(1, Ordering::Relaxed)),
        }
        Ok(())
    }

    async fn edit(&self, client: &GridClient, key: &ObjectKey, edit: Edit) -> Result<Found> {
        let request = Request::of(edit, &Condition::None)?;
        client.command(&self.collection, key, request, &wire::generated_rid()).await.and_then(Found::read)
    }

    /// Shortens a time to live that was `sent` long before the target applied it.
    async fn correct_deadline(
        &self,
        client: &GridClient,
        key: &ObjectKey,
        sent: Instant,
        ttl: Duration,
        tolerance: Duration,
    ) -> Result<()> {
        let mut last_sent = sent;
        for _ in 1..DEADLINE_ATTEMPTS {
            // The deadline of a sample follows from its time.
            if last_sent.elapsed() <= tolerance || time_of(key).is_some() {
                break;
            }
            last_sent = Instant::now();
            let left = millis(ttl.saturating_sub(sent.elapsed())).max(1);
            match self.edit(client, key, Edit::Touch(format!("{left}ms"))).await {
                Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Locked)) => break,
                touched => touched?,
            };
        }
        Ok(())
    }

    /// Sends a batch until it is acknowledged.
    async fn store(&self, partition: Partition, batch: &Batch, takeover: Option<Takeover>) -> Result<()> {
        let options = self.client.options();
        // A transfer over a slow link must be able to finish within one attempt.
        let attempt = options.attempt + longest_way(batch.bytes());
        let client = self.client.with_timeouts(options.deadline.max(attempt), attempt);
        if self.options.per_key {
            let writes = batch.writes_at(SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis));
            // A repeated attempt would wait behind the other commands of a slow link, and add to them.
            let client = client.with_timeouts(client.options().deadline, client.options().deadline);
            return futures_util::future::try_join_all(
                writes.into_iter().map(|write| self.store_key(&client, write, tolerance(batch))),
            )
            .await
            .map(drop);
        }
        let key = options.keys.partition(Plane::Command, &self.collection, partition);
        let (mut retry, mut unanswered) = (Retry::copy(self.options.max_outage), None);
        loop {
            // While the outcome is unknown, the same request is repeated so that it cannot run again later.
            let (rid, payload) = unanswered.take().unwrap_or_else(|| {
                let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis);
                (wire::generated_rid(), bulk::encode(&batch.writes_at(now)))
            });
            let mut parameters = vec![("op", "txn".to_owned()), ("pack", "1".to_owned())];
            parameters.extend(self.options.restoring.then(|| ("restoring", "1".to_owned())));
            parameters.extend((!self.options.history).then(|| ("history", "none".to_owned())));
            parameters.extend(self.options.fence.into_iter().flat_map(|fence| fence.parameters(takeover)));
            let body =
                Body { payload: Some(payload.clone()), encoding: pack::ENCODING.into(), attachment: None };
            let request = Request { parameters, body, wait: Duration::ZERO };
            match client.send(&self.collection, key.clone(), request, &rid).await {
                Ok(reply) => {
                    if batch.has_samples()
                        && let Some(done) = decode_txn(&reply)
                    {
                        let dropped = done.results.iter().filter(|step| step.done.revision == 0).count();
                        self.dropped.fetch_add(dropped as u64, Ordering::Relaxed);
                    }
                    return Ok(());
                }
                Err(error) if error.is_misdirected() => return Err(error),
                Err(error) => retry.after_error(error).await?,
            }
            unanswered = retry.is_unknown().then_some((rid, payload));
        }
    }
}

/// Returns by how much the writes of a batch may extend their deadlines.
fn tolerance(batch: &Batch) -> Duration {
    DEADLINE_TOLERANCE + longest_way(batch.bytes())
}
