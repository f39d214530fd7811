//! The two real clusters of an attempt.

use std::cell::Cell;
use std::time::Instant;

use odgm_shard_client::copy::{Follower, Write};
use odgm_shard_client::{Condition, Consistency, Edit, Listed, Place, Put, Selected};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::{hex_16, millis};
use odgm_shard_server::ntp::unix_ms;
use uuid::Uuid;

use super::conflicts;
use super::merge::Loss;
use super::plan::{Mark, Step, Version};
use super::reconcile::{Clusters, Row, Search, Written};
use super::side::SyncSide;
use super::state::State;
use crate::end::End;
use crate::problem::{At, Problem, Retry};
use crate::status::{Status, now_unix_ms};

/// Keys per page of a list, which takes about two seconds at 128 kbit/s.
pub(super) const PAGE: usize = 200;

pub(super) struct Pair<'a> {
    pub(super) ends: [End; 2],
    /// The collection of `state`.
    records: End,
    pub(super) state: State,
    status: &'a Status,
    /// A revision that each partition is known to have reached.
    reached: [Vec<Cell<u64>>; 2],
    /// The clock of each side at its last write with a deadline, and when that was acknowledged.
    clocks: [Cell<Option<(u64, Instant)>>; 2],
}

/// Returns whether a refusal concerns one key, and need not delay the others.
pub(super) fn concerns_key(code: Code) -> bool {
    matches!(code, Code::TooLarge | Code::Quota | Code::Locked | Code::ReadOnly | Code::Forbidden)
}

impl<'a> Pair<'a> {
    pub(super) fn new(ends: [End; 2], records: End, state: State, status: &'a Status) -> Self {
        let reached = ends.each_ref().map(|end| vec![Cell::new(0); end.partitions() as usize]);
        Pair { ends, records, state, status, reached, clocks: Default::default() }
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

    fn locate(&self, side: SyncSide, object: &ObjectId) -> (&End, Partition) {
        let end = &self.ends[side as usize];
        (end, end.identity.meta.partition(object))
    }
}

impl Clusters for Pair<'_> {
    async fn read(&self, side: SyncSide, key: &ObjectKey) -> Result<Version, Problem> {
        let (end, partition) = self.locate(side, &key.object);
        let before = self.reach(side, partition, 0);
        let Some(found) = end.client.find(&end.name, key, Consistency::Strongest).await.at(end.side)? else {
            return Ok(Version { mark: self.mark(side, before), ..Version::default() });
        };
        let (revision, deadline) = (found.revision, found.expires_unix_ms);
        self.reach(side, partition, revision);
        // The time left is counted from a moment that the side's own clock has passed, so that no write shortens it.
        // A moment beyond the deadline shows that the clock was set back.
        let clock =
            self.clocks[side as usize].get().map(|(then, at)| now_unix_ms().min(then + millis(at.elapsed())));
        let passed = clock
            .into_iter()
            .chain(found.timestamp.map(|at| unix_ms(at.time)))
            .filter(|at| *at < deadline)
            .max();
        let ttl_ms = deadline.saturating_sub(passed.unwrap_or_else(now_unix_ms)).max(deadline.min(1));
        let value = Write::from(Listed { key: key.clone(), found }).value;
        Ok(Version {
            value,
            deadline,
            ttl_ms,
            revision: Some(revision),
            mark: self.mark(side, before.max(revision)),
        })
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
            keys.extend(page.objects.into_iter().map(|listed| listed.key));
        }
        Ok(keys)
    }

    async fn confirm(&self, side: SyncSide) -> Result<(), Problem> {
        tokio::try_join!(self.ends[side as usize].check_identity(), self.records.check_identity()).map(drop)
    }

    async fn write(&self, key: &ObjectKey, step: &Step, rid: Uuid) -> Result<Written, Problem> {
        let ((end, partition), Step { side, ttl_ms, .. }) = (self.locate(step.side, &key.object), step);
        let (value, ttl) = (step.value.clone(), (*ttl_ms > 0).then(|| format!("{ttl_ms}ms")));
        let edit = value.clone().map_or(Edit::Delete, |value| Edit::Put(Put { ttl, ..value.into() }));
        let condition = step.if_revision.map_or(Condition::Absent, Condition::Revision);
        let collection = (&end.name, self.mark(*side, 0).incarnation);
        let done = match end.client.edit_in(collection, key, edit, condition, rid.simple().to_string()).await
        {
            Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Exists)) => {
                return Ok(Written::Outdated);
            }
            Err(error) if error.code().is_some_and(concerns_key) => {
                return Ok(Written::Refused(end.side.failed(error)));
            }
            done => done.at(end.side)?,
        };
        self.reach(*side, partition, done.revision);
        if value.is_some() && *ttl_ms > 0 {
            self.clocks[*side as usize]
                .set(Some((done.expires_unix_ms.saturating_sub(*ttl_ms), Instant::now())));
        }
        self.status.count_writes(&[Write { key: key.clone(), value: value.clone(), expiry_ms: 0 }]);
        let (revision, mark) = (value.is_some().then_some(done.revision), self.mark(*side, done.revision));
        Ok(Written::Done(Version { value, deadline: done.expires_unix_ms, ttl_ms: *ttl_ms, revision, mark }))
    }

    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem> {
        let (end, partition) = self.locate(step.side, &key.object);
        let incarnation = Some(Uuid::from_bytes(step.after.incarnation).simple().to_string());
        let mut from = Place { next: step.after.revision + 1, incarnation };
        let mut follower = Follower::new(&end.client, &end.name, partition).matching(&key.to_string());
        loop {
            let changes = match follower.changes(&from).await {
                Err(error) if matches!(error.code(), Some(Code::Compacted | Code::Unsupported)) => {
                    return Ok(Search::NotRetained);
                }
                changes => changes.at(end.side)?,
            };
            self.reach(step.side, partition, changes.revision);
            let mut writes = changes.events.into_iter().map(Write::from);
            if let Some(write) = writes.find(|write| write.value == step.value) {
                return Ok(Search::Found { deadline: write.expiry_ms });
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

    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem> {
        conflicts::store(&self.state, key, loss).await.inspect(|()| self.status.count_conflicts(1))
    }
}
