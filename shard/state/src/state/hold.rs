//! How long a lock or a claim has been held. A renewal replaces the commit time of its key, so a row of `Index` adds
//! up the time between the renewals.
//!
//! | key | value |
//! |---|---|
//! | `h`, then the key in `Data` of the lock's value or of the claim | version byte 2, then bincode of a [`Hold`] |
//!
//! No outcome depends on these rows and the digest omits them, so they need no cluster format. A row is valid only for
//! the write that it names. Without a valid row, as after a write by an earlier version, a lower bound remains.

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use serde::{Deserialize, Serialize};

use super::expiry::Horizon;
use super::layout::{self, Summary};
use crate::ntp::unix_ms;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hold {
    /// The commit time of the key's last write, NTP64.
    pub(super) written: u64,
    /// The time from the grant to that write.
    pub(super) age: Age,
}

/// The time since a grant, without clock steps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Age {
    pub(super) ms: u64,
    /// Otherwise `ms` is a lower bound.
    pub(super) is_exact: bool,
}

pub(super) fn row_key(key: &ObjectKey) -> Bytes {
    [&b"h"[..], &layout::value_key(key)].concat().into()
}

/// Returns the current age of a hold, given its row and the last write of its key.
pub(super) fn age(row: Option<&[u8]>, last: Summary, now: &Horizon) -> Age {
    let hold = row.and_then(|row| layout::decode_record::<Hold>("hold", row).ok());
    let before = hold.filter(|hold| hold.written == last.time).map(|hold| hold.age).unwrap_or_default();
    let deadline = now.deadline(last.time, last.expires_unix_ms);
    if now.unix_ms > deadline {
        // The key has outlived its deadline, so the gap may be a clock step that was not recorded.
        return Age { is_exact: false, ..before };
    }
    let ttl_ms = last.expires_unix_ms.saturating_sub(unix_ms(last.time));
    Age { ms: before.ms.saturating_add(ttl_ms.saturating_sub(deadline - now.unix_ms)), ..before }
}
