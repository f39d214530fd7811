//! When keys end: rows in order of their deadlines, beside the deadline in the value's own record.
//!
//! The rows are the data layer's ([`odgm_storage::data::expiry`]), over rows of `Data`. There is no clock
//! here: a key is stored until a command that every replica applies deletes it. A reader brings a [`Horizon`] to hide it sooner.

use odgm_storage::data::{DataView, Keyspace, WriteBatch, expiry};
use serde::{Deserialize, Serialize};

use super::layout::{self, Row};
use crate::object::ObjectKey;
use crate::{Error, Result};

/// A key whose time is over, or will be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Due {
    /// The key.
    pub key: ObjectKey,
    /// Its deadline, Unix milliseconds.
    pub expires_unix_ms: u64,
}

/// A moment of log time: keys with a deadline up to it have expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Horizon {
    unix_ms: u64,
    /// The oldest first.
    earlier: Vec<EarlierClock>,
}

/// The clock of the keys that were written before log time stepped ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EarlierClock {
    /// Log time before the step, NTP64.
    pub(crate) step_from: u64,
    /// Log time after the step.
    pub(crate) step_to_unix_ms: u64,
    /// The moment by this clock.
    pub(crate) unix_ms: u64,
}

impl Horizon {
    /// At a time, Unix milliseconds, of a clock that never stepped.
    pub fn at(unix_ms: u64) -> Self {
        Horizon::after_steps(unix_ms, Vec::new())
    }

    pub(crate) fn after_steps(unix_ms: u64, earlier: Vec<EarlierClock>) -> Self {
        Horizon { unix_ms, earlier }
    }

    /// The moment by the present clock: no later deadline has passed.
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    pub(crate) fn may_have_passed(&self, deadline: u64) -> bool {
        (1..=self.unix_ms).contains(&deadline)
    }

    /// Whether a key has expired, by its commit time (NTP64) and its deadline.
    pub(crate) fn has_passed(&self, written: u64, deadline: u64) -> bool {
        // An increment keeps the deadline of a value that was written before the step.
        let is_before =
            |clock: &&EarlierClock| written <= clock.step_from || deadline <= clock.step_to_unix_ms;
        self.may_have_passed(deadline)
            && self.earlier.iter().find(is_before).is_none_or(|clock| deadline <= clock.unix_ms)
    }
}

/// Adds to `batch` what moves the deadline of a key; 0 is never.
pub(crate) fn change(batch: &mut WriteBatch, key: &ObjectKey, before: u64, after: u64) -> Result<()> {
    let deadline = |unix_ms: u64| (unix_ms > 0).then_some(unix_ms);
    expiry::change(batch, Keyspace::Data, &layout::value_key(key), deadline(before), deadline(after))?;
    Ok(())
}

/// At most `limit` keys with a deadline from `from_unix_ms` to `now_unix_ms`, the earliest first.
pub(crate) fn due(
    view: &dyn DataView,
    from_unix_ms: u64,
    now_unix_ms: u64,
    limit: usize,
) -> Result<Vec<Due>> {
    keys_of(expiry::expired_since(view, from_unix_ms, now_unix_ms, limit)?)
}

/// The next page of [`due`], behind the last key of the previous one.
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
