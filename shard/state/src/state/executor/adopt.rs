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
use crate::state::coordination::Queue;
use crate::state::counters::Mirrored;
use crate::state::handoff::{Handoff, MovedKey, Progress, Verdict};
use crate::state::layout::{self, Head, Stored};
use crate::state::{Done, Mode, Refusal, job, outdated, topic_marks};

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
            if moved.is(MovedKey::TOPIC_MARK) {
                topic_marks::adopt(self.overlay, moved)?;
            } else if moved.is(MovedKey::MIRROR_TARGET) {
                self.upgrade(false);
                self.set_mirrored(Mirrored::default());
            } else {
                self.adopt_key(moved, handoff.clock.map(|(_, commit_time)| commit_time))?;
            }
        }
        Ok(Ok(done))
    }

    fn adopt_key(&mut self, MovedKey { key, value, numbers }: MovedKey, as_of: Option<u64>) -> Result<()> {
        if numbers.is_some_and(|(.., version)| version == MovedKey::JOB) {
            self.counters.coordination.queue = Queue::Building;
            self.overlay.set_index_row(job::row_key(&key.object), value.map(|(row, ..)| row.payload));
            return Ok(());
        }
        // If the object is still a job, its row follows.
        if self.counters.coordination.queue != Queue::Unused {
            self.set_job(&key.object, None);
        }
        let is_exact = as_of.is_some();
        match value {
            Some((value, expires_unix_ms, time)) => {
                let done = self.set(key.clone(), value.clone(), expires_unix_ms)?;
                if numbers.is_some_and(|(.., version)| version & MovedKey::OUTDATED != 0) {
                    outdated::mark(self.overlay, &key, if is_exact { time } else { done.time })?;
                }
                if let Some(change) = self.changes.last_mut().filter(|_| is_exact) {
                    change.time = time;
                    self.overlay.set_value(&key, Some(Stored { value, expires_unix_ms, time }));
                }
            }
            None if self.has_value(&key)? => {
                self.remove(key.clone())?;
                self.changes.last_mut().into_iter().zip(as_of).for_each(|(change, time)| change.time = time);
            }
            // The key was written and deleted between two handoffs. No row changes, but the captured samples
            // that this replica holds for it are obsolete.
            None => {
                let at = as_of.map_or_else(|| self.next(), |time| (0, time));
                self.note_absence(key.clone(), at);
            }
        }
        if let Some((revision, created_revision, version)) = numbers.filter(|_| is_exact)
            && let Some(head) = self.overlay.head(&key.object)?
        {
            let [is_lock, is_mirrored, is_foreign] =
                [MovedKey::LOCK, MovedKey::MIRRORED, MovedKey::FOREIGN].map(|bit| version & bit != 0);
            if is_mirrored {
                self.upgrade(false);
                self.set_mirrored(Mirrored::default());
            }
            let version =
                version & !(MovedKey::LOCK | MovedKey::MIRRORED | MovedKey::FOREIGN | MovedKey::OUTDATED);
            let head = Head { revision, created_revision, version, is_lock, is_foreign, ..head };
            self.overlay.set_head(&key.object, Some(head), self.counters.format)?;
        }
        Ok(())
    }
}
