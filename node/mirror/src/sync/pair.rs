//! The two real clusters of an attempt.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;

use odgm_shard_client::copy::{Follower, Write};
use odgm_shard_client::{ClientError, Condition, Consistency, Edit, Found, Listed, Place, Put, Selected};
use odgm_shard_protocol::model::file::{Manifest, chunk_hash};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Partition, Value};
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::transfer::Comparison;
use odgm_shard_protocol::protocol::{Cause, Code};
use odgm_shard_state::ntp::unix_ms;
use tokio::sync::Notify;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::conflicts;
use super::deferred::Deferred;
use super::files::copy_chunks;
use super::merge::Loss;
use super::plan::Step;
use super::queue::{Change, Queue};
use super::reconcile::{Clusters, Row, Search, Written};
use super::rewind::Rewind;
use super::shortened::Shortened;
use super::side::SyncSide;
use super::state::State;
use super::tenure::Tenure;
use super::version::{Mark, Stamp, Uptime, Version};
use crate::end::End;
use crate::problem::{At, Problem, Retry};
use crate::status::{Status, now_unix_ms, steady_ms};
use crate::transfers::{TRIES, Transfers};

/// Keys per page of a list, which takes about two seconds at 128 kbit/s.
pub(super) const PAGE: usize = 200;
/// A value of this size takes a second at that rate.
const LARGE_BYTES: usize = 16 << 10;

/// Identifies this start of the machine, or else this process.
static BOOT: LazyLock<u64> = LazyLock::new(|| {
    xxh3_64(odgm_transport::platform::boot_id().unwrap_or_else(|| Uuid::new_v4().to_string()).as_bytes())
});

/// What a sync keeps between its attempts.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) deferred: RefCell<Deferred>,
    transfers: Transfers,
    pub(super) has_left_a_key: Cell<bool>,
    pub(super) shortened: Shortened,
}

pub(super) struct Pair<'a> {
    pub(super) ends: [End; 2],
    /// The collection of `state`.
    records: End,
    pub(super) state: &'a State,
    pub(super) tenure: &'a Tenure,
    pub(super) link: &'a Link,
    pub(super) status: &'a Status,
    pub(super) queue: RefCell<Queue>,
    /// Notified when a turn may be able to start.
    pub(super) wake: Notify,
    /// The start of the last poll of all partitions.
    pub(super) polled: Cell<Option<u64>>,
    /// The number of changes that were seen at the site.
    pub(super) site_changes: Cell<u64>,
    /// Whether the site had none of the objects, and `site_changes` at that time.
    site_emptiness: Cell<Option<(bool, u64)>>,
    /// Whether a conflict was listed since they were last counted.
    pub(super) has_listed: Cell<bool>,
    /// A revision that each partition is known to have reached.
    reached: [Vec<Cell<u64>>; 2],
    /// Whether a node of each side has turned out to be older than version 0.4.
    is_older: [Cell<bool>; 2],
}

/// Returns whether a refusal concerns one key, and need not delay the others.
pub(super) fn concerns_key(code: Code) -> bool {
    matches!(code, Code::TooLarge | Code::Quota | Code::Locked | Code::ReadOnly | Code::Forbidden)
}

impl<'a> Pair<'a> {
    pub(super) fn new(
        ends: [End; 2],
        records: End,
        (state, tenure): (&'a State, &'a Tenure),
        link: &'a Link,
        status: &'a Status,
    ) -> Self {
        Pair {
            reached: ends.each_ref().map(|end| vec![Cell::new(0); end.partitions() as usize]),
            is_older: ends.each_ref().map(|end| Cell::new(end.identity.tag.is_none())),
            ends,
            records,
            state,
            tenure,
            link,
            status,
            queue: RefCell::default(),
            wake: Notify::new(),
            polled: Cell::new(None),
            site_changes: Cell::new(0),
            site_emptiness: Cell::new(None),
            has_listed: Cell::new(false),
        }
    }

    /// Queues a key that has changed on one side, or was found there.
    pub(super) fn note(&self, side: SyncSide, key: ObjectKey, revision: u64, is_written: bool) {
        if chunk_hash(&key).is_some() {
            return;
        }
        let mut change = Change { after: self.polled.get(), ..Change::default() };
        change.revisions[side as usize] = revision;
        change.is_written[side as usize] = is_written;
        self.site_changes.update(|count| count + u64::from(side == SyncSide::Site));
        self.queue.borrow_mut().add(key, change);
        self.wake.notify_one();
    }

    /// Records that the revisions of a side have gone back, and returns the problem that ends the attempt.
    pub(super) async fn has_lost_changes(&self, side: SyncSide) -> Problem {
        let _held = self.tenure.enter().await;
        let stored = self.state.update(|record| record.sides[side as usize].has_lost_changes = true).await;
        stored.err().unwrap_or_else(|| {
            self.ends[side as usize].side.problem(Retry::NewAttempt, "the collection has lost changes")
        })
    }

    pub(super) fn mark(&self, side: SyncSide, revision: u64) -> Mark {
        Mark {
            incarnation: hex_16(&self.ends[side as usize].identity.meta.incarnation).unwrap_or_default(),
            revision,
        }
    }

    /// Notes a revision of a partition, and returns the greatest one so far.
    pub(super) fn reach(&self, side: SyncSide, partition: Partition, revision: u64) -> u64 {
        let reached = &self.reached[side as usize][partition.0 as usize];
        reached.set(reached.get().max(revision));
        reached.get()
    }

    /// Returns whether the site was found empty, and has changed since.
    pub(super) fn may_site_be_filled(&self) -> bool {
        self.site_emptiness
            .get()
            .is_some_and(|(is_empty, changes)| is_empty && changes != self.site_changes.get())
    }

    fn locate(&self, side: SyncSide, object: &ObjectId) -> (&End, Partition) {
        let end = &self.ends[side as usize];
        (end, end.identity.meta.partition(object))
    }

    fn step_aside(&self, key: &ObjectKey) {
        self.queue.borrow_mut().step_aside(key);
        self.wake.notify_one();
    }

    async fn compare(
        &self,
        side: SyncSide,
        key: &ObjectKey,
        base: &[u8],
    ) -> Result<(Comparison, Option<Value>), ClientError> {
        let end = &self.ends[side as usize];
        if !self.is_older[side as usize].get() {
            let compared = match side {
                SyncSide::Local => Transfers::read_whole(end, key).await,
                SyncSide::Site => self.link.transfers.read(end, key, base, || self.step_aside(key)).await,
            };
            match compared {
                Err(error) if knows_no_transfers(&error) => self.is_older[side as usize].set(true),
                compared => return compared,
            }
        }
        let found = end.client.find(&end.name, key, Consistency::Strongest).await?;
        let (revision, written, deadline) =
            found.as_ref().map_or((0, 0, 0), |it| (it.revision, commit_time(it), it.expires_unix_ms));
        // Such a node does not report its time. The site has at least reached the commit time, unless it was set back.
        let is_wall_clock_closer = side == SyncSide::Local || (1..=unix_ms(written)).contains(&deadline);
        let now_ms = if is_wall_clock_closer { now_unix_ms() } else { unix_ms(written) };
        let incarnation =
            found.as_ref().map_or_else(|| self.mark(side, 0).incarnation, |found| found.incarnation);
        let value = found.and_then(|found| Write::from(Listed { key: key.clone(), found }).value);
        Ok((Comparison { incarnation, now_ms, revision, written, deadline, ..Comparison::default() }, value))
    }

    async fn send(&self, key: &ObjectKey, step: &Step, rid: &str, base: &[u8]) -> Result<Found, ClientError> {
        let end = &self.ends[step.side as usize];
        let ttl = (step.ttl_ms > 0).then(|| format!("{}ms", step.ttl_ms));
        let condition = step.if_revision.map_or(Condition::Absent, Condition::Revision);
        let collection = (&end.name, self.mark(step.side, 0).incarnation);
        let send = async |transfer, put: Option<Put>| {
            let edit = put.map_or(Edit::Delete, |put| Edit::Put(Put { ttl: ttl.clone(), ..put }));
            end.client.edit_by(transfer, collection, key, (edit, &condition), rid).await
        };
        for _ in 0..TRIES {
            let Some(value) =
                step.value.as_ref().filter(|_| step.side == SyncSide::Site && !self.is_older[1].get())
            else {
                break;
            };
            let sent =
                match self.link.transfers.prepare_put(end, key, (value, base), || self.step_aside(key)).await
                {
                    Ok(None) => break,
                    Ok(Some((transfer, delta))) => {
                        if step.if_revision.is_some() {
                            self.queue.borrow_mut().stop_sharing(key);
                        }
                        send(Some(transfer), Some(Put::value(delta))).await
                    }
                    Err(error) => Err(error),
                };
            match sent {
                Err(error) if knows_no_transfers(&error) => self.is_older[1].set(true),
                Err(error) if error.code() == Some(Code::NotFound) => {}
                sent => return sent,
            }
        }
        if step.if_revision.is_some() {
            self.queue.borrow_mut().stop_sharing(key);
        }
        send(None, step.value.clone().map(Put::from)).await
    }
}

fn knows_no_transfers(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refused) if refused.cause() == Some(Cause::UnknownParameter("transfer")))
}

fn commit_time(found: &Found) -> u64 {
    found.timestamp.map_or(0, |at| at.time)
}

fn payload(value: Option<&Value>) -> &[u8] {
    value.map_or(&[], |value| &value.payload)
}

impl Clusters for Pair<'_> {
    async fn read(
        &self,
        side: SyncSide,
        key: &ObjectKey,
        similar: Option<&Value>,
    ) -> Result<Version, Problem> {
        let (end, partition) = self.locate(side, &key.object);
        let before = self.reach(side, partition, 0);
        let (found, value) = self.compare(side, key, payload(similar)).await.at(end.side)?;
        let Comparison { reached, now_ms, steps, revision, written, deadline, is_inherited, .. } = found;
        if found.incarnation != self.mark(side, 0).incarnation {
            return Err(end.side.problem(Retry::NewAttempt, "the collection has a new incarnation"));
        } else if (1..before).contains(&reached) {
            end.check_identity().await?;
            return Err(self.has_lost_changes(side).await);
        }
        let mark = self.mark(side, before.max(revision).max(reached));
        self.reach(side, partition, mark.revision);
        let revision = value.is_some().then_some(revision);
        Ok(Version { value, stamp: Stamp { written, deadline }, now_ms, steps, revision, mark, is_inherited })
    }

    async fn entries(&self, side: SyncSide, object: &ObjectId) -> Result<Vec<ObjectKey>, Problem> {
        let (end, partition) = self.locate(side, object);
        let mut lister = end.client.list(Selected {
            collection: end.name.clone(),
            pattern: format!("{object}/*"),
            partition: Some(partition),
            values: false,
            consistency: Consistency::Strongest,
            page: PAGE,
            find: None,
        });
        let mut keys = Vec::new();
        while let Some(page) = lister.next_page().await.at(end.side)? {
            // After a repartition, another partition may have the entries.
            if page.incarnation != end.identity.meta.incarnation {
                return Err(end.side.problem(Retry::NewAttempt, "the collection has a new incarnation"));
            }
            keys.extend(
                page.objects.into_iter().map(|listed| listed.key).filter(|key| chunk_hash(key).is_none()),
            );
        }
        Ok(keys)
    }

    async fn confirm(&self, side: SyncSide) -> Result<(), Problem> {
        tokio::try_join!(self.ends[side as usize].check_identity(), self.records.check_identity()).map(drop)
    }

    async fn write(
        &self,
        key: &ObjectKey,
        step: &Step,
        rid: Uuid,
        replaced: Option<&Value>,
    ) -> Result<Written, Problem> {
        let (end, partition) = self.locate(step.side, &key.object);
        if let Some(manifest) = step.value.as_ref().and_then(|value| Manifest::of(key, value)) {
            self.step_aside(key);
            let missing = end.client.missing_chunks(&end.name, &key.object, &manifest).await.at(end.side)?;
            if !missing.is_empty() {
                let source = self.ends[step.side.other() as usize].side;
                return Box::pin(copy_chunks(self, (&key.object, missing), step, source)).await;
            }
        }
        let done = match self.send(key, step, &rid.simple().to_string(), payload(replaced)).await {
            // A delta that is repeated after its base has changed is another command. The history has the outcome.
            Err(ClientError::Refused(refused)) if refused.facts.contains_key("rid_reused") => {
                return match replaced {
                    Some(_) => Err(end
                        .side
                        .problem(Retry::Always, &format!("the outcome of a write of {key} is unknown"))),
                    None => Ok(Written::Outdated),
                };
            }
            Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Exists)) => {
                return Ok(Written::Outdated);
            }
            Err(error) if error.code().is_some_and(concerns_key) => {
                return Ok(Written::Refused(end.side.failed(error)));
            }
            Ok(done) if done.revision == 0 => return Ok(Written::Dropped),
            done => done.at(end.side)?,
        };
        self.reach(step.side, partition, done.revision);
        self.status.count_writes(&[Write { key: key.clone(), value: step.value.clone(), expiry_ms: 0 }]);
        Ok(Written::Done(self.mark(step.side, done.revision), commit_time(&done)))
    }

    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem> {
        let (end, partition) = self.locate(step.side, &key.object);
        let incarnation = Some(Uuid::from_bytes(step.after.incarnation).simple().to_string());
        let mut from = Place { next: step.after.revision + 1, incarnation };
        let follow = || Follower::new(&end.client, &end.name, partition).matching(&key.to_string());
        // From the history, a value crosses the link in one piece. So a large one is read there only if it was replaced.
        let mut is_large = step.value.as_ref().is_some_and(|value| value.size() > LARGE_BYTES);
        let mut follower = if is_large { follow().keys_only() } else { follow() };
        loop {
            let changes = match follower.changes(&from).await {
                Err(error) if matches!(error.code(), Some(Code::Compacted | Code::Unsupported)) => {
                    return Ok(Search::NotRetained);
                }
                changes => changes.at(end.side)?,
            };
            self.reach(step.side, partition, changes.revision);
            if is_large && let Some(first) = changes.events.first() {
                let now = self.read(step.side, key, step.value.as_ref()).await?;
                if now.stamp.written == commit_time(&first.found) {
                    return Ok(if now.value == step.value {
                        Search::Found(now.stamp.written)
                    } else {
                        Search::NotFound
                    });
                }
                is_large = false;
                follower = follow();
                continue;
            }
            if let Some(event) =
                changes.events.into_iter().find(|event| Write::from(event.clone()).value == step.value)
            {
                return Ok(Search::Found(commit_time(&event.found)));
            }
            // A write with the condition of a revision is the next change of its key, or never runs.
            if changes.next > changes.revision || step.if_revision.is_some() {
                return Ok(Search::NotFound);
            }
            from.next = changes.next;
        }
    }

    async fn load(&self, key: &ObjectKey) -> Result<Row, Problem> {
        self.state.load(key).await
    }

    async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem> {
        self.state.save(key, row).await
    }

    async fn forget(&self, key: &ObjectKey, marks: [Mark; 2]) -> Result<(), Problem> {
        // Without its row, only the record shows that a key which a restore brings back is not a new one.
        let (_, partition) = self.locate(SyncSide::Site, &key.object);
        let recorded = self.state.update(|record| {
            let deleted = &mut record.sides[1].deleted[partition.0 as usize];
            if *deleted < marks[1].revision {
                *deleted = self.reach(SyncSide::Site, partition, marks[1].revision);
            }
        });
        recorded.await?;
        self.link.shortened.forget(self.state, key).await?;
        self.state.forget(key).await
    }

    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem> {
        conflicts::store(self.state, key, loss).await?;
        self.status.count_conflicts(1);
        self.has_listed.set(true);
        Ok(())
    }

    fn rewind(&self, side: SyncSide) -> Option<Rewind> {
        self.state.record().sides[side as usize].rewind.clone()
    }

    fn share(&self, key: &ObjectKey) {
        self.queue.borrow_mut().share(key);
        self.wake.notify_one();
    }

    fn reserve(&self, object: &ObjectId) -> bool {
        self.queue.borrow_mut().reserve(object)
    }

    async fn is_site_complete(&self) -> Result<bool, Problem> {
        if self.state.record().sides[SyncSide::Site as usize].is_unrelated {
            return Ok(false);
        }
        if let Some((is_empty, _)) = self.site_emptiness.get().filter(|_| !self.may_site_be_filled()) {
            return Ok(!is_empty);
        }
        let changes = self.site_changes.get();
        let is_empty = self.ends[SyncSide::Site as usize].is_empty().await?;
        self.site_emptiness.set(Some((is_empty, changes)));
        Ok(!is_empty)
    }

    fn is_past_retention(&self, key: &ObjectKey, local_ms: u64) -> bool {
        let [Some(local), Some(_)] = self.ends.each_ref().map(|end| end.terms.retained_until(key)) else {
            return false;
        };
        local <= local_ms || self.ends[0].identity.drop_oldest
    }

    async fn expired_in_downtime(&self, key: &ObjectKey) -> Result<Option<u64>, Problem> {
        self.link.shortened.find(self.state, key).await
    }

    fn now(&self) -> Uptime {
        Uptime { boot: *BOOT, ms: steady_ms() }
    }
}
