//! The rows of locks and work queues. A held lock and a claim are ordinary values; these rows only record who
//! waits for a lock, and which objects can be claimed. All are in the keyspace `Index`.
//!
//! | key | value |
//! |---|---|
//! | `cs` | version byte 2, then bincode of [`Coordination`] |
//! | `cd` object | the own value of an object that is being deleted, see `trail` |
//! | `cj` … | the delivered objects, see `job` |
//! | `cl` object | version byte 2, then bincode of the ids of the lock's waiters, first come first |
//! | `cw` object `00` waiter id (16, big-endian) | version byte 2, then bincode of a [`Waiter`] |
//! | `cu` place (8, big-endian) object | empty: the object is unclaimed. Its place is usually its first revision, which objects may share after a repartition |
//! | `cb` | the id of the last object that was examined for its `cu` row, until all were |

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectId;
use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};
use serde::{Deserialize, Serialize};

use super::command::LockRequest;
use super::expiry::{Horizon, read_steps};
use super::layout;
use super::visibility::Visibility;
use crate::ntp::ntp64_ms;
use crate::planted::{Bug, planted};
use crate::{Error, Result};

/// The bounds of all keys of this module, and of the clock steps.
pub(super) const ALL_ROWS: (&[u8], &[u8]) = (b"c", b"d");
/// The bounds of the keys of the locks that have waiters.
pub(super) const LOCK_ROWS: (&[u8], &[u8]) = (b"cl", b"cm");
pub(super) const BUILD_POSITION: Bytes = Bytes::from_static(b"cb");
/// The first key after all rows of unclaimed objects.
pub(super) const UNCLAIMED_END: Bytes = Bytes::from_static(b"cv");
/// Maximum number of objects that one claim examines. Changing it requires a new format.
pub(super) const STEP_OBJECTS: usize = 1000;
const SUMMARY: &[u8] = b"cs";
const UNCLAIMED: &[u8] = b"cu";

/// A summary of the rows, which lets a partition without waiters and claims skip all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Coordination {
    /// The total size of all waiters.
    pub(super) waiting_bytes: u64,
    pub(super) queue: Queue,
    /// No unclaimed object has a lower first revision. A scan from here skips the tombstones of finished work.
    pub(super) oldest_unclaimed: u64,
}

/// Whether a partition records its unclaimed objects. The first claim starts that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Queue {
    #[default]
    Unused,
    /// Changed objects are recorded, and the others up to [`BUILD_POSITION`].
    Building,
    Ready,
}

/// A caller that waits for a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Waiter {
    pub(super) request: LockRequest,
    /// The log time at which the caller loses its place, in Unix milliseconds.
    pub(super) until_unix_ms: u64,
}

impl Waiter {
    pub(super) fn has_place(&self, now: &Horizon) -> bool {
        let duration_ms = self.request.wait_ms.saturating_add(self.request.ttl_ms);
        let queued = ntp64_ms(self.until_unix_ms.saturating_sub(duration_ms));
        let ignores_steps = planted(Bug::PlacesIgnoreSteps) && now.may_have_passed(self.until_unix_ms);
        !now.has_passed(queued, self.until_unix_ms) && !ignores_steps
    }
}

impl Coordination {
    pub(super) fn read(view: &dyn DataView) -> Result<Self> {
        let row = view.get(Keyspace::Index, SUMMARY)?;
        row.map_or_else(|| Ok(Self::default()), |row| layout::decode_record("coordination", &row))
    }

    /// The default has no row, so the rows do not depend on how commands are split across batches.
    pub(super) fn write(&self, batch: &mut WriteBatch) {
        let row = (*self != Self::default()).then(|| layout::encode_record(self));
        batch.operations.push((Keyspace::Index, Bytes::from_static(SUMMARY), row));
    }
}

/// Returns whether a partition has an unclaimed object that has not expired, or objects that no claim has examined.
pub(super) fn has_unclaimed(view: &dyn DataView, now_ms: u64) -> Result<bool> {
    let summary = Coordination::read(view)?;
    if summary.queue != Queue::Ready {
        return Ok(view
            .scan_starts(Keyspace::Data, Bound::Unbounded, Bound::Unbounded, Direction::Forward)
            .next()
            .is_some());
    }
    let (from, to) =
        (Bound::Included(unclaimed_key(summary.oldest_unclaimed, "")), Bound::Excluded(UNCLAIMED_END));
    let horizon = Some(Horizon { unix_ms: now_ms, steps: read_steps(view)? });
    let visibility = Visibility { horizon, ..Visibility::default() };
    for row in view.scan(Keyspace::Index, from, to, Direction::Forward).take(STEP_OBJECTS) {
        let object = parse_unclaimed_key(&row?.0)?.1;
        let Some(head) = layout::read_head_row(view, &object)? else { return Ok(true) };
        if !visibility.object_has_expired(view, &object, &head)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn lock_key(object: &ObjectId) -> Bytes {
    [LOCK_ROWS.0, object.as_str().as_bytes()].concat().into()
}

pub(super) fn waiter_key(object: &ObjectId, waiter: u128) -> Bytes {
    [b"cw", object.as_str().as_bytes(), &[0], &waiter.to_be_bytes()].concat().into()
}

/// Returns the key of an unclaimed object. With an empty id, returns the lower bound of such keys.
pub(super) fn unclaimed_key(created_revision: u64, object: &str) -> Bytes {
    [UNCLAIMED, &created_revision.to_be_bytes(), object.as_bytes()].concat().into()
}

/// Returns the first revision and the id in the key of an unclaimed object.
pub(super) fn parse_unclaimed_key(key: &[u8]) -> Result<(u64, ObjectId)> {
    let parts = key.strip_prefix(UNCLAIMED).and_then(|rest| rest.split_first_chunk());
    let (number, object) = parts.ok_or_else(|| damaged(key))?;
    Ok((u64::from_be_bytes(*number), parse_object(object)?))
}

pub(super) fn parse_object(row: &[u8]) -> Result<ObjectId> {
    std::str::from_utf8(row).ok().and_then(|id| ObjectId::parse(id).ok()).ok_or_else(|| damaged(row))
}

fn damaged(bytes: &[u8]) -> Error {
    Error::Internal(format!("damaged row of a work queue: {}", bytes.escape_ascii()))
}
