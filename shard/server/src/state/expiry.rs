//! Key expiry: rows ordered by deadline, in addition to the deadline in each value's record.
//!
//! The data layer manages these rows ([`odgm_storage::data::expiry`]), which refer to rows of `Data`. No
//! clock is used here: a key is stored until a command applied by every replica deletes it. A reader passes a
//! [`Horizon`] to hide the key sooner.

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{DataView, Keyspace, WriteBatch, expiry};

use super::layout::{self, Row};
use crate::state::Due;
use crate::{Error, Result};

/// A point in log time. Keys with a deadline up to it have expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Horizon {
    unix_ms: u64,
    /// Earlier clocks, oldest first.
    earlier: Vec<EarlierClock>,
}

/// The clock for keys that were written before log time stepped forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EarlierClock {
    /// Log time before the step, NTP64.
    pub(crate) step_from: u64,
    /// Log time after the step.
    pub(crate) step_to_unix_ms: u64,
    /// The time of the horizon on this clock.
    pub(crate) unix_ms: u64,
}

impl Horizon {
    /// Creates a horizon at `unix_ms` for a clock that never stepped.
    pub fn at(unix_ms: u64) -> Self {
        Horizon::after_steps(unix_ms, Vec::new())
    }

    pub(crate) fn after_steps(unix_ms: u64, earlier: Vec<EarlierClock>) -> Self {
        Horizon { unix_ms, earlier }
    }

    /// Returns the time of the horizon on the current clock. No later deadline has passed.
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    pub(crate) fn may_have_passed(&self, deadline: u64) -> bool {
        (1..=self.unix_ms).contains(&deadline)
    }

    /// Returns whether a key has expired, given its commit time (NTP64) and its deadline.
    pub(crate) fn has_passed(&self, written: u64, deadline: u64) -> bool {
        // An increment keeps the deadline of a value that was written before the step.
        let is_before =
            |clock: &&EarlierClock| written <= clock.step_from || deadline <= clock.step_to_unix_ms;
        self.may_have_passed(deadline)
            && self.earlier.iter().find(is_before).is_none_or(|clock| deadline <= clock.unix_ms)
    }
}

/// Adds the operations that move the deadline of a key to `batch`; 0 means never.
pub(crate) fn change(batch: &mut WriteBatch, key: &ObjectKey, before: u64, after: u64) -> Result<()> {
    let deadline = |unix_ms: u64| (unix_ms > 0).then_some(unix_ms);
    expiry::change(batch, Keyspace::Data, &layout::value_key(key), deadline(before), deadline(after))?;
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
