//! Expiry: rows of [`Keyspace::Index`] that record the deadlines of other rows.
//!
//! | key | value | purpose |
//! |---|---|---|
//! | `01` deadline (8, big-endian) keyspace (1) key | empty | queue in order of expiry |
//! | `02` keyspace (1) key | deadline (8, big-endian) | the deadline of a row |
//!
//! Deadlines are Unix milliseconds. This module reads no clock: a row stays readable until a caller sweeps it
//! with an explicit time, so replicas that sweep according to the same log stay identical.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};

use super::{DataView, Direction, Keyspace, MAX_KEY_BYTES, WriteBatch};
use crate::{Error, Result};

/// Key prefix of the queue rows, which are ordered by deadline.
pub const QUEUE_PREFIX: u8 = 0x01;
/// Key prefix of the rows that hold a key's deadline.
pub const DEADLINE_PREFIX: u8 = 0x02;
/// Bytes that a queue row adds to the key.
const QUEUE_BYTES: usize = 10;

/// A row whose deadline has passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expired {
    /// The deadline, in Unix milliseconds.
    pub deadline_unix_ms: u64,
    /// The keyspace of the row.
    pub keyspace: Keyspace,
    /// The key of the row.
    pub key: Bytes,
}

/// Adds the operations to `batch` that change the deadline of a row from `before` to `after`. `None` means
/// that the row never expires.
///
/// # Errors
/// [`Error::TooLarge`] if the key is too long to be stored with a deadline. Nothing is added in that case.
pub fn change(
    batch: &mut WriteBatch,
    keyspace: Keyspace,
    key: &[u8],
    before: Option<u64>,
    after: Option<u64>,
) -> Result<()> {
    if before == after {
        return Ok(());
    }
    if after.is_some() && key.len() + QUEUE_BYTES > MAX_KEY_BYTES {
        let (found, limit) = (key.len() as u64, (MAX_KEY_BYTES - QUEUE_BYTES) as u64);
        return Err(Error::TooLarge { what: "a key with a deadline", found, limit });
    }
    if let Some(before) = before {
        batch.delete(Keyspace::Index, queue_key(before, keyspace, key));
    }
    match after {
        Some(after) => {
            batch.put(Keyspace::Index, queue_key(after, keyspace, key), Bytes::new());
            let value = Bytes::copy_from_slice(&after.to_be_bytes());
            batch.put(Keyspace::Index, deadline_key(keyspace, key), value);
        }
        None => batch.delete(Keyspace::Index, deadline_key(keyspace, key)),
    }
    Ok(())
}

/// Returns the deadline of a row in Unix milliseconds, if it has one.
///
/// # Errors
/// [`Error::Refused`] if an expiry row is malformed.
pub fn deadline(view: &dyn DataView, keyspace: Keyspace, key: &[u8]) -> Result<Option<u64>> {
    let Some(value) = view.get(Keyspace::Index, &deadline_key(keyspace, key))? else { return Ok(None) };
    let bytes = value[..].try_into().map_err(|_| unreadable(key))?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

/// Returns up to `limit` rows whose deadline is at or before `now_unix_ms`, earliest first.
///
/// # Errors
/// See [`deadline`].
pub fn expired(view: &dyn DataView, now_unix_ms: u64, limit: usize) -> Result<Vec<Expired>> {
    expired_since(view, 0, now_unix_ms, limit)
}

/// Like [`expired`], for a caller that knows that no deadline is below `from_unix_ms`. This avoids rescanning
/// the deleted rows that the engine still holds in that range.
///
/// # Errors
/// See [`deadline`].
pub fn expired_since(
    view: &dyn DataView,
    from_unix_ms: u64,
    now_unix_ms: u64,
    limit: usize,
) -> Result<Vec<Expired>> {
    scan(view, Bound::Included(queue_prefix(from_unix_ms).freeze()), now_unix_ms, limit)
}

/// Returns the next page of [`expired`], starting after the last row of the previous page.
///
/// # Errors
/// See [`deadline`].
pub fn expired_after(
    view: &dyn DataView,
    after: &Expired,
    now_unix_ms: u64,
    limit: usize,
) -> Result<Vec<Expired>> {
    let after = queue_key(after.deadline_unix_ms, after.keyspace, &after.key);
    scan(view, Bound::Excluded(after), now_unix_ms, limit)
}

fn scan(view: &dyn DataView, from: Bound<Bytes>, now_unix_ms: u64, limit: usize) -> Result<Vec<Expired>> {
    let to = match now_unix_ms.checked_add(1) {
        Some(next) => queue_prefix(next).freeze(),
        None => Bytes::from_static(&[QUEUE_PREFIX + 1]),
    };
    let rows = view.scan(Keyspace::Index, from, Bound::Excluded(to), Direction::Forward);
    rows.take(limit).map(|row| parse(&row?.0)).collect()
}

/// Returns the earliest deadline in Unix milliseconds, which is the time of the next sweep.
///
/// # Errors
/// See [`deadline`].
pub fn first_deadline(view: &dyn DataView) -> Result<Option<u64>> {
    Ok(expired(view, u64::MAX, 1)?.first().map(|first| first.deadline_unix_ms))
}

/// Returns the key to which a row of this module refers.
#[must_use]
pub fn subject(row: &[u8]) -> Option<&[u8]> {
    match *row.first()? {
        QUEUE_PREFIX => row.get(QUEUE_BYTES..),
        DEADLINE_PREFIX => row.get(2..),
        _ => None,
    }
}

fn parse(key: &Bytes) -> Result<Expired> {
    let parsed = || {
        let deadline = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
        let keyspace = Keyspace::ALL.into_iter().find(|keyspace| Some(&(*keyspace as u8)) == key.get(9))?;
        (key.len() > QUEUE_BYTES).then(|| Expired {
            deadline_unix_ms: deadline,
            keyspace,
            key: key.slice(QUEUE_BYTES..),
        })
    };
    parsed().ok_or_else(|| unreadable(key))
}

fn unreadable(key: &[u8]) -> Error {
    Error::Refused { what: "an expiry row", reason: format!("{} is damaged", key.escape_ascii()) }
}

fn queue_prefix(deadline: u64) -> BytesMut {
    let mut key = BytesMut::with_capacity(QUEUE_BYTES);
    key.put_u8(QUEUE_PREFIX);
    key.put_u64(deadline);
    key
}

fn queue_key(deadline: u64, keyspace: Keyspace, key: &[u8]) -> Bytes {
    let mut row = queue_prefix(deadline);
    row.put_u8(keyspace as u8);
    row.put_slice(key);
    row.freeze()
}

fn deadline_key(keyspace: Keyspace, key: &[u8]) -> Bytes {
    [&[DEADLINE_PREFIX, keyspace as u8], key].concat().into()
}
