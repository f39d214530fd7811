//! Key expiry: rows ordered by deadline, in addition to the deadline in each value's record.
//!
//! The data layer manages these rows ([`odgm_storage::data::expiry`]), which refer to rows of `Data`. No
//! clock is used here: a key is stored until a command applied by every replica deletes it. A reader passes a
//! [`Horizon`] to hide the key sooner.

use bytes::Bytes;
pub use odgm_shard_protocol::model::clock::ClockStep;
use odgm_shard_protocol::model::clock::deadline_after;
use odgm_shard_protocol::model::series::Mark;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{DataView, Keyspace, WriteBatch, expiry};

use super::layout::{self, Row};
use crate::state::Due;
use crate::{Error, Result};

/// The row of `Index` with the recorded steps, oldest first.
pub(super) const STEPS_ROW: Bytes = Bytes::from_static(b"ct");

pub(super) fn decode_steps(row: Option<Bytes>) -> Result<Vec<ClockStep>> {
    row.map_or_else(|| Ok(Vec::new()), |row| layout::decode_record("clock steps", &row))
}

pub(super) fn read_steps(view: &dyn DataView) -> Result<Vec<ClockStep>> {
    decode_steps(view.get(Keyspace::Index, &STEPS_ROW)?)
}

/// A point in log time. A deadline has passed if log time would have reached it without the steps since it was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Horizon {
    pub unix_ms: u64,
    pub steps: Vec<ClockStep>,
}

impl Horizon {
    /// Creates a horizon at `unix_ms` for a clock that never stepped.
    pub fn at(unix_ms: u64) -> Self {
        Horizon { unix_ms, steps: Vec::new() }
    }

    /// Returns the time of the horizon on the current clock. No later deadline has passed.
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    pub(crate) fn may_have_passed(&self, deadline: u64) -> bool {
        (1..=self.unix_ms).contains(&deadline)
    }

    /// Returns whether a key has expired, given its commit time (NTP64) and its deadline.
    pub fn has_passed(&self, written: u64, deadline: u64) -> bool {
        self.may_have_passed(deadline) && self.deadline(written, deadline) <= self.unix_ms
    }

    /// Converts the deadline of such a key to the current clock.
    pub(crate) fn deadline(&self, written: u64, deadline: u64) -> u64 {
        deadline_after(&self.steps, written, deadline)
    }
}

/// Adds the operations that move the deadline of a key to `batch`. Neither 0 nor a [`Mark`] has a row.
pub(crate) fn change(batch: &mut WriteBatch, key: &ObjectKey, before: u64, after: u64) -> Result<()> {
    let deadline = |unix_ms: u64| (unix_ms > 0 && Mark::decode(key, unix_ms).is_none()).then_some(unix_ms);
    if before > 0 || after > 0 {
        expiry::change(batch, Keyspace::Data, &layout::value_key(key), deadline(before), deadline(after))?;
    }
    Ok(())
}

/// Returns at most `limit` keys with a deadline from `from_unix_ms` to `now_unix_ms`, earliest first.
pub(crate) fn due(
    view: &dyn DataView,
    from_unix_ms: u64,
    now_unix_ms: u64,
    limit: usize,
) -> Result<Vec<Due>> {
    keys_of(expiry::expired_since(view, from_unix_ms, now_unix_ms, limit)?)
}

/// Returns the next page of [`due`], after the last key of the previous page.
pub(crate) fn due_after(
    view: &dyn DataView,
    after: &Due,
    now_unix_ms: u64,
    limit: usize,
) -> Result<Vec<Due>> {
    let (keyspace, key) = (Keyspace::Data, layout::value_key(&after.key));
    let after = expiry::Expired { deadline_unix_ms: after.expires_unix_ms, keyspace, key };
    keys_of(expiry::expired_after(view, &after, now_unix_ms, limit)?)
}

fn keys_of(expired: Vec<expiry::Expired>) -> Result<Vec<Due>> {
    let due = expired.into_iter().map(|row| match layout::parse_row(&row.key)? {
        Row::Key(key) => Ok(Due { key, expires_unix_ms: row.deadline_unix_ms }),
        Row::Head(object) => Err(Error::Internal(format!("the head of {object} has a deadline"))),
    });
    due.collect()
}
