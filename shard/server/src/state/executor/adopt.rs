//! Stores a handoff from an old partition. Objects keep their revisions, so conditions, locks and claims stay
//! valid. The partition's own revision rises above all of them.
//!
//! The new partition keeps one row per old partition, in the keyspace `Index`:
//!
//! | key | value |
//! |---|---|
//! | `r` old partition (4, big-endian) | version byte 2, then bincode of the last [`Progress`] |

use bytes::Bytes;
use odgm_shard_protocol::object::Partition;

use super::{Executor, Tried};
use crate::Result;
use crate::state::handoff::{Handoff, MovedKey, Progress, Verdict};
use crate::state::layout::{self, Head, Stored};
use crate::state::{Done, Mode, Refusal};

fn progress_key(source: Partition) -> Bytes {
    [&b"r"[..], &source.0.to_be_bytes()].concat().into()
}

impl Executor<'_, '_> {
    /// The version in the result is 1 if an earlier handoff from the same partition was stored, and otherwise 0.
    pub(super) fn adopt(&mut self, handoff: Handoff) -> Tried<Done> {
        if self.counters.gate.mode != Mode::Filling {
            return Ok(Err(Refusal::Closed));
        }
        let key = progress_key(handoff.source);
        let last = self.overlay.index_row(&key)?;
        let last = last.map(|row| layout::decode_record::<Progress>("handoff", &row)).transpose()?;
        let done = Done { version: last.is_some().into(), ..Done::default() };
        match handoff.progress.after(last.as_ref()) {
            Verdict::Apply => self.overlay.set_index_row(key, Some(layout::encode_record(&handoff.progress))),
            Verdict::Repeated => return Ok(Ok(done)),
            Verdict::OutOfOrder => return Ok(Err(Refusal::OutOfOrder)),
        }
        if let Some((log_time, commit_time)) = handoff.clock {
            let counters = &mut *self.counters;
            counters.revision = counters.revision.max(handoff.progress.revision);
            counters.log_time = counters.log_time.max(log_time);
            counters.commit_time = counters.commit_time.max(commit_time);
        }
        for moved in handoff.keys {
            self.adopt_key(moved, handoff.clock.is_some())?;
        }
        Ok(Ok(done))
    }

    fn adopt_key(&mut self, MovedKey { key, value, numbers }: MovedKey, is_exact: bool) -> Result<()> {
        match value {
            Some((value, expires_unix_ms, time)) => {
                self.set(key.clone(), value.clone(), expires_unix_ms)?;
                if let Some(change) = self.changes.last_mut().filter(|_| is_exact) {
                    change.time = time;
                    self.overlay.set_value(&key, Some(Stored { value, expires_unix_ms, time }));
                }
            }
            None if self.has_value(&key)? => drop(self.remove(key.clone())?),
            None => {}
        }
        if let Some((revision, created_revision, version)) = numbers.filter(|_| is_exact)
            && let Some(head) = self.overlay.head(&key.object)?
        {
            let head = Head { revision, created_revision, version, ..head };
            self.overlay.set_head(&key.object, Some(head), self.counters.format)?;
        }
        Ok(())
    }
}
