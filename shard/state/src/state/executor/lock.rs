//! Locks. A lock is held while its object exists, and its first revision is the fencing token.
//!
//! Callers that find the object wait in log order. The command that removes the object also grants the lock to
//! the first waiter, so a lock with waiters is never free and no caller can overtake them. A release deletes the
//! object, so a lock is marked in its head, and an object is never both a lock and data.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use xxhash_rust::xxh3::xxh3_128;

use super::{Executor, Tried};
use crate::ntp::unix_us;
use crate::planted::{Bug, planted};
use crate::state::coordination::{self, Waiter};
use crate::state::layout::Head;
use crate::state::usage::key_bytes;
use crate::state::{ChangeKind, Done, LockRequest, MAX_WAITERS, Refusal, Step, Usage, layout};
use crate::{Error, Result};

/// A microsecond in NTP64, rounded up.
const MICROSECOND: u64 = 4295;

impl Executor<'_, '_> {
    pub(super) fn lock(&mut self, request: LockRequest) -> Tried<Done> {
        let head = match self.overlay.head(&request.object)? {
            Some(head) if !self.is_holder(&request)? => head,
            _ => return self.grant(&request).map(Ok),
        };
        let (revision, is_data) = (head.revision, self.is_data(&request.object, head)?);
        let (object, id) = (request.object.clone(), xxh3_128(&request.ticket));
        let mut queue = self.lock_queue(&object)?;
        let place = queue.iter().position(|waiter| *waiter == id);
        if request.wait_ms == 0 || is_data {
            if let Some(place) = place {
                self.take_waiter(&object, queue.remove(place))?;
                self.store_lock_queue(&object, &queue);
            }
            return Ok(Err(if is_data {
                Refusal::IsData { revision }
            } else {
                Refusal::Locked { position: None, revision }
            }));
        }
        let place = match place {
            Some(place) => {
                self.take_waiter(&object, id)?;
                if planted(Bug::RepeatLosesPlace) {
                    queue[place..].rotate_left(1);
                    self.store_lock_queue(&object, &queue);
                }
                place
            }
            None => {
                if let Some(refusal) = self.refuse_waiter(&request, &mut queue)? {
                    return Ok(Err(refusal));
                }
                queue.push(id);
                self.store_lock_queue(&object, &queue);
                queue.len() - 1
            }
        };
        self.counters.coordination.waiting_bytes += waiter_bytes(&request);
        let until_unix_ms = self.now_ms.saturating_add(request.wait_ms).saturating_add(request.ttl_ms);
        let row = layout::encode_record(&Waiter { request, until_unix_ms });
        self.overlay.set_index_row(coordination::waiter_key(&object, id), Some(row));
        Ok(Err(Refusal::Locked { position: Some(place as u64 + 1), revision }))
    }

    /// Answers a repeat of a request that was granted. The first outcome would claim a lock that may have
    /// expired, so the lock is renewed instead.
    pub(crate) fn repeat_lock(&mut self, request: &LockRequest) -> Tried<Done> {
        if self.is_holder(request)? || planted(Bug::RegrantEndedLock) {
            self.grant(request).map(Ok)
        } else {
            Ok(Err(Refusal::LockEnded))
        }
    }

    /// Grants each lock that the changes from `first` on have freed to its first waiter. Returns those grants.
    pub(super) fn hand_over_locks(&mut self, first: usize) -> Result<Vec<(LockRequest, Done)>> {
        let mut grants = Vec::new();
        if self.counters.coordination.waiting_bytes == 0 {
            return Ok(grants);
        }
        for object in self.changed_objects(first, |change| change.kind == ChangeKind::Delete) {
            if self.overlay.head(&object)?.is_some() {
                continue;
            }
            let queue = self.lock_queue(&object)?;
            let mut waiting = queue.iter();
            for id in waiting.by_ref() {
                let waiter = self.take_waiter(&object, *id)?;
                if waiter.has_place(&self.horizon()?) {
                    let done = self.grant(&waiter.request)?;
                    grants.push((waiter.request, done));
                    break;
                }
            }
            if !queue.is_empty() {
                self.store_lock_queue(&object, waiting.as_slice());
            }
        }
        Ok(grants)
    }

    /// Rejects a step that would store data in a lock. A caller that presents the token may replace the lock's value.
    pub(super) fn refuse_data_in_lock(
        &mut self,
        step: &Step,
        tokens: impl IntoIterator<Item = u64>,
    ) -> Result<Option<Refusal>> {
        let Some(head) = self.overlay.head(&step.key().object)?.filter(|head| head.is_lock) else {
            return Ok(None);
        };
        let is_allowed = match step {
            Step::Delete { .. } | Step::Touch { .. } => true,
            Step::Put { key, ttl_ms: Some(_), .. } | Step::Merge { key, .. } => {
                key.entry.is_none() && tokens.into_iter().any(|token| token == head.created_revision)
            }
            Step::Put { .. } | Step::Increment { .. } => false,
        };
        Ok((!is_allowed).then_some(Refusal::IsLock { revision: head.revision }))
    }

    /// A lock from an earlier version or from a backup is not marked, but has a deadline and an attachment.
    fn is_data(&mut self, object: &ObjectId, head: Head) -> Result<bool> {
        if head.is_lock || self.counters.upgraded.is_none() {
            return Ok(false);
        }
        Ok(head.expires_unix_ms == 0
            || self.overlay.value(&own_key(object))?.is_none_or(|stored| stored.value.attachment.is_none()))
    }

    fn is_holder(&mut self, request: &LockRequest) -> Result<bool> {
        let stored = self.overlay.value(&own_key(&request.object))?;
        Ok(stored.is_some_and(|stored| stored.value.attachment.as_ref() == Some(&request.ticket)))
    }

    fn grant(&mut self, request: &LockRequest) -> Result<Done> {
        let LockRequest { object, ticket, payload, encoding, ttl_ms, .. } = request.clone();
        let value = Value { payload, encoding, attachment: Some(ticket) };
        let is_new = self.overlay.head(&object)?.is_none();
        let is_timed = is_new && self.counters.upgraded.is_some_and(|upgraded| upgraded.timed_tokens);
        if is_timed {
            self.counters.commit_time = self.counters.commit_time.saturating_add(MICROSECOND);
        }
        let mut done = self.put(own_key(&object), value, Some(ttl_ms))?;
        if let Some(change) = self.changes.last_mut().filter(|_| is_timed) {
            // The revisions that were lost are unknown, but none was as great as this.
            done.created_revision = unix_us(done.time).max(done.revision);
            change.created_revision = done.created_revision;
        }
        if let Some(head) = self.overlay.head(&object)?.filter(|_| self.counters.upgraded.is_some()) {
            let head = Head { is_lock: true, created_revision: done.created_revision, ..head };
            self.overlay.set_head(&object, Some(head), self.counters.format)?;
            if is_new {
                self.begin_hold(&own_key(&object));
            }
        }
        let token = if planted(Bug::TokenFromVersion) { done.version } else { done.created_revision };
        Ok(Done { value: Some(Bytes::from(token.to_string())), ..done })
    }

    /// Rejects a new waiter that does not fit, after removing the waiters that have lost their place.
    fn refuse_waiter(&mut self, request: &LockRequest, queue: &mut Vec<u128>) -> Result<Option<Refusal>> {
        if self.waiter_refusal(request, queue.len()).is_none() {
            return Ok(None);
        }
        let now = self.horizon()?;
        let mut remaining = Vec::with_capacity(queue.len());
        for id in queue.iter() {
            if self.waiter(&request.object, *id)?.has_place(&now) {
                remaining.push(*id);
            } else {
                self.take_waiter(&request.object, *id)?;
            }
        }
        if remaining.len() < queue.len() {
            self.store_lock_queue(&request.object, &remaining);
            *queue = remaining;
        }
        Ok(self.waiter_refusal(request, queue.len()))
    }

    fn waiter_refusal(&self, request: &LockRequest, waiters: usize) -> Option<Refusal> {
        if waiters >= MAX_WAITERS {
            return Some(Refusal::TooManyWaiters);
        }
        let before = self.counters.charged();
        let after = Usage { bytes: before.bytes + waiter_bytes(request), ..before };
        self.share().exceeded(before, after).map(Refusal::Quota)
    }

    fn lock_queue(&self, object: &ObjectId) -> Result<Vec<u128>> {
        let row = self.overlay.index_row(&coordination::lock_key(object))?;
        row.map_or_else(|| Ok(Vec::new()), |row| layout::decode_record("lock queue", &row))
    }

    fn store_lock_queue(&mut self, object: &ObjectId, queue: &[u128]) {
        let row = (!queue.is_empty()).then(|| layout::encode_record(&queue));
        self.overlay.set_index_row(coordination::lock_key(object), row);
    }

    fn waiter(&self, object: &ObjectId, id: u128) -> Result<Waiter> {
        let row = self.overlay.index_row(&coordination::waiter_key(object, id))?;
        let row = row.ok_or_else(|| Error::Internal(format!("a waiter of the lock {object} has no row")))?;
        layout::decode_record("lock waiter", &row)
    }

    /// Removes the row of a waiter. The caller updates the queue.
    fn take_waiter(&mut self, object: &ObjectId, id: u128) -> Result<Waiter> {
        let waiter = self.waiter(object, id)?;
        self.overlay.set_index_row(coordination::waiter_key(object, id), None);
        let waiting = &mut self.counters.coordination.waiting_bytes;
        *waiting = waiting.saturating_sub(waiter_bytes(&waiter.request));
        Ok(waiter)
    }
}

fn own_key(object: &ObjectId) -> ObjectKey {
    ObjectKey { object: object.clone(), entry: None }
}

/// Returns the bytes that the value of a waiter will count once the lock is granted.
fn waiter_bytes(request: &LockRequest) -> u64 {
    let value = request.payload.len() + request.encoding.len() + request.ticket.len();
    key_bytes(&own_key(&request.object), value as u64)
}
