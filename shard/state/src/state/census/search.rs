//! Finds the locks and the queue items of a partition for an operator, with a bounded number of reads.
//!
//! Commands keep no counts for this. Locks and claims are found by their deadlines, which are usually near, and
//! failed items by a walk that runs only while some objects are unaccounted for.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{DataView, Direction, Keyspace};

use super::{Census, HeldClaim, HeldLock, HoldTimes, Locks, NAMED, WorkQueue};
use crate::ntp::unix_ms;
use crate::state::coordination::{self, Coordination, LOCK_ROWS, Queue, UNCLAIMED_END, Waiter};
use crate::state::layout::{self, Head, Row};
use crate::state::{ClaimEntry, Due, Failure, Horizon, ObjectView, hold};
use crate::{Error, Result};

/// Maximum number of waiters that are named for one lock.
const NAMED_WAITERS: usize = 5;
/// Length at which a value is truncated.
const EXCERPT_BYTES: usize = 120;
/// Number of consecutive index rows that cost about as much as reading one object.
const ROWS_PER_READ: usize = 10;

impl ObjectView {
    /// Returns whether a worker has ever claimed from the partition.
    ///
    /// # Errors
    /// Fails if the storage does.
    pub fn is_queue(&self) -> Result<bool> {
        Ok(Coordination::read(self.healthy()?)?.queue != Queue::Unused)
    }
}

impl Census {
    /// Examines a partition at a log time. Each step reads at most `limit` objects. Blocks on disk I/O.
    ///
    /// # Errors
    /// See [`ObjectView::get`].
    pub fn take(view: &ObjectView, now: &Horizon, limit: usize) -> Result<Self> {
        let rows = limit.saturating_mul(ROWS_PER_READ);
        let search = Search {
            view: view.healthy()?,
            summary: Coordination::read(view.healthy()?)?,
            objects: view.usage()?.objects,
            deadlines: view.due(now.unix_ms.saturating_add(1), u64::MAX, rows)?,
            now,
            limit,
            rows,
        };
        let locks = search.locks()?;
        Ok(Census { queue: search.queue(search.objects.saturating_sub(locks.held))?, locks })
    }
}

struct Search<'a> {
    view: &'a dyn DataView,
    summary: Coordination,
    objects: u64,
    /// The keys that expire next.
    deadlines: Vec<Due>,
    now: &'a Horizon,
    /// The number of objects, and of index rows, that one step may read.
    limit: usize,
    rows: usize,
}

impl Search<'_> {
    fn locks(&self) -> Result<Locks> {
        let (contended, (others, is_partial)) = (self.contended()?, self.possible_locks()?);
        let (mut locks, mut reads) = (Locks { is_partial, ..Locks::default() }, self.limit);
        for object in contended.iter().chain(others.difference(&contended)) {
            let head =
                layout::read_head(self.view, object)?.filter(|head| head.expires_unix_ms > self.now.unix_ms);
            // A lock from an earlier version or from a backup is not marked.
            let Some(head) = head.filter(|head| head.is_lock || contended.contains(object)) else { continue };
            let (waiting, waiters) = self.waiters(object, &mut reads)?;
            (locks.held, locks.waiting) = (locks.held + 1, locks.waiting + waiting);
            if locks.named.len() < NAMED {
                let (holder, times) =
                    self.holder(&ObjectKey { object: object.clone(), entry: None })?.unzip();
                locks.named.push(HeldLock {
                    object: object.to_string(),
                    holder: holder.unwrap_or_default(),
                    token: head.created_revision,
                    expires_unix_ms: head.expires_unix_ms,
                    waiting,
                    waiters,
                    times,
                });
            }
        }
        Ok(locks)
    }

    fn contended(&self) -> Result<BTreeSet<ObjectId>> {
        let (from, to) = (Bound::Included(LOCK_ROWS.0.into()), Bound::Excluded(LOCK_ROWS.1.into()));
        let limit = if self.summary.waiting_bytes == 0 { 0 } else { self.limit };
        let rows = self.view.scan(Keyspace::Index, from, to, Direction::Forward).take(limit);
        rows.map(|row| coordination::parse_object(&row?.0[LOCK_ROWS.0.len()..])).collect()
    }

    /// Returns the objects that may be locks, and whether some are left out.
    fn possible_locks(&self) -> Result<(BTreeSet<ObjectId>, bool)> {
        let has_more = self.deadlines.len() == self.rows;
        // A series has many deadlines, but few objects.
        if has_more && self.objects <= self.limit as u64 {
            return Ok((self.heads().map(|head| Ok(head?.0)).collect::<Result<_>>()?, false));
        }
        let mut own = self.deadlines.iter().filter(|due| due.key.entry.is_none());
        let objects = own.by_ref().take(self.limit).map(|due| due.key.object.clone()).collect();
        Ok((objects, has_more || own.next().is_some()))
    }

    /// Counts and names the waiters of a lock. Once `reads` are used up, those that have lost their place count too.
    fn waiters(&self, object: &ObjectId, reads: &mut usize) -> Result<(u64, Vec<String>)> {
        let row = self.view.get(Keyspace::Index, &coordination::lock_key(object))?;
        let ids: Vec<u128> =
            row.map_or_else(|| Ok(Vec::new()), |row| layout::decode_record("lock queue", &row))?;
        let (mut waiting, mut names) = (ids.len() as u64, Vec::new());
        for id in ids.into_iter().take(*reads) {
            *reads -= 1;
            let row = self.view.get(Keyspace::Index, &coordination::waiter_key(object, id))?;
            let waiter: Waiter = layout::decode_record("lock waiter", &row.unwrap_or_default())?;
            if waiter.until_unix_ms <= self.now.unix_ms {
                waiting -= 1;
            } else if names.len() < NAMED_WAITERS {
                names.push(excerpt(&waiter.request.payload));
            }
        }
        Ok((waiting, names))
    }

    /// `items` is the number of objects that are not locks.
    fn queue(&self, items: u64) -> Result<WorkQueue> {
        if self.summary.queue != Queue::Ready {
            let is_used = self.summary.queue == Queue::Building;
            return Ok(WorkQueue { is_used, is_partial: is_used, ready: items, ..WorkQueue::default() });
        }
        let [claimed, delayed] = [ClaimEntry::Held, ClaimEntry::Delay].map(|entry| {
            self.deadlines.iter().filter(|due| ClaimEntry::of(&due.key) == Some(entry)).count() as u64
        });
        let mut queue = WorkQueue { is_used: true, claimed, delayed, ..WorkQueue::default() };
        queue.add_claims(self.claims()?);
        let from = Bound::Included(coordination::unclaimed_key(self.summary.oldest_unclaimed, ""));
        let unclaimed =
            self.view.scan(Keyspace::Index, from, Bound::Excluded(UNCLAIMED_END), Direction::Forward);
        for row in unclaimed.take(self.rows) {
            let (key, _) = row?;
            if queue.ready == 0 {
                let (_, object) = coordination::parse_unclaimed_key(&key)?;
                queue.oldest_unix_ms = self.value(&object)?.map(|stored| unix_ms(stored.time));
                queue.oldest = Some(object.to_string());
            }
            queue.ready += 1;
        }
        let others = items.saturating_sub(queue.ready + claimed + delayed);
        self.find_failed(&mut queue, others)?;
        if queue.failed < others {
            queue.is_partial = self.objects > self.limit as u64 || self.deadlines.len() == self.rows;
            queue.ready += if queue.ready == self.rows as u64 { others - queue.failed } else { 0 };
        }
        Ok(queue)
    }

    fn claims(&self) -> Result<Vec<HeldClaim>> {
        let keys = self.deadlines.iter().map(|due| &due.key);
        let mut claims = Vec::new();
        for key in keys.filter(|key| ClaimEntry::of(key) == Some(ClaimEntry::Held)).take(self.limit) {
            if let Some((worker, times)) = self.holder(key)? {
                claims.push(HeldClaim { object: key.object.to_string(), worker, times });
            }
        }
        Ok(claims)
    }

    /// Returns who holds a lock or a claim, and for how long.
    fn holder(&self, key: &ObjectKey) -> Result<Option<(String, HoldTimes)>> {
        let Some(stored) = layout::read_value(self.view, key)? else { return Ok(None) };
        let row = self.view.get(Keyspace::Index, &hold::row_key(key))?;
        let age = hold::age(row.as_deref(), stored.summary(), self.now);
        let left_ms = self.now.deadline(stored.time, stored.expires_unix_ms).saturating_sub(self.now.unix_ms);
        let times = HoldTimes { held_ms: age.ms, is_exact: age.is_exact, left_ms };
        Ok(Some((excerpt(&stored.value.payload), times)))
    }

    fn find_failed(&self, queue: &mut WorkQueue, most: u64) -> Result<()> {
        let mut heads = self.heads();
        while queue.failed < most
            && let Some((object, head)) = heads.next().transpose()?
        {
            if head.entries > 0
                && let Some(stored) = layout::read_value_row(self.view, &ClaimEntry::Failed.key(&object))?
            {
                queue.failed += 1;
                if queue.failures.len() < NAMED {
                    // A client may have written the entry.
                    let Failure { attempts, reason } =
                        serde_json::from_slice(&stored.value.payload).unwrap_or_default();
                    queue
                        .failures
                        .push((object.to_string(), Failure { attempts, reason: excerpt(reason.as_bytes()) }));
                }
            }
        }
        Ok(())
    }

    /// Iterates over the first objects. It seeks past their values and entries, which may be large.
    fn heads(&self) -> impl Iterator<Item = Result<(ObjectId, Head)>> {
        let mut from = Bound::<Bytes>::Unbounded;
        let mut next = move || {
            let mut rows = self.view.scan(Keyspace::Data, from.clone(), Bound::Unbounded, Direction::Forward);
            let Some((key, row)) = rows.next().transpose()? else { return Ok::<_, Error>(None) };
            let (object, head) = match layout::parse_row(&key)? {
                Row::Head(object) => (object, Some(layout::decode_head_row(&row)?.head)),
                // The entries of a large deleted object outlive its head.
                Row::Key(key) => (key.object, None),
            };
            from = Bound::Included(layout::object_end(&object));
            Ok(Some(head.map(|head| (object, head))))
        };
        std::iter::from_fn(move || next().transpose()).take(self.limit).filter_map(Result::transpose)
    }

    fn value(&self, object: &ObjectId) -> Result<Option<layout::Stored>> {
        layout::read_value(self.view, &ObjectKey { object: object.clone(), entry: None })
    }
}

fn excerpt(value: &[u8]) -> String {
    match value.get(..EXCERPT_BYTES).filter(|start| start.len() < value.len()) {
        Some(start) => {
            format!("{}…", String::from_utf8_lossy(start).trim_end_matches(char::REPLACEMENT_CHARACTER))
        }
        None => String::from_utf8_lossy(value).into_owned(),
    }
}
