//! Sets or removes one key, and updates everything that derives from it: the object's head, the usage, the
//! deadline, the indexes and the list of changes.

use odgm_shard_protocol::object::{ObjectKey, Value};

use super::Executor;
use crate::Result;
use crate::planted::planted_panic;
use crate::state::counters::Counters;
use crate::state::layout::{Head, Stored};
use crate::state::{Change, ChangeKind, Done, expiry, usage};

impl Executor<'_, '_> {
    pub fn set(&mut self, key: ObjectKey, value: Value, expires_unix_ms: u64) -> Result<Done> {
        planted_panic("applying", key.object.as_str());
        self.settle_deletion(&key)?;
        let replaced = if self.has_value(&key)? { self.overlay.summary(&key)? } else { None };
        let (is_new, deadline) = (replaced.is_none(), replaced.map_or(0, |value| value.expires_unix_ms));
        self.note_replaced(&key, replaced)?;
        let (_, time) = self.next();
        let before = self.overlay.head(&key.object)?;
        if !is_new {
            self.renew_hold(&key, before, &value)?;
        }
        let mut head = next_head(before, self.counters);
        let freed = replaced.map_or(0, |value| usage::key_bytes(&key, value.bytes));
        let usage = &mut self.counters.usage;
        usage.objects += u64::from(before.is_none());
        usage.keys += u64::from(is_new);
        usage.bytes = usage.bytes.saturating_sub(freed) + usage::key_bytes(&key, value.size() as u64);
        match key.entry {
            None => (head.has_value, head.expires_unix_ms) = (true, expires_unix_ms),
            Some(_) => {
                head.entries += u64::from(is_new);
                head.expiring_entries += u64::from(expires_unix_ms > 0);
                head.expiring_entries -= u64::from(deadline > 0);
            }
        }
        expiry::change(self.overlay.derived(), &key, deadline, expires_unix_ms)?;
        let stored = Stored { value: value.clone(), expires_unix_ms, time };
        self.update_indexes(&key, Some(&stored))?;
        self.overlay.set_head(&key.object, Some(head), self.counters.format)?;
        self.overlay.set_value(&key, Some(stored));
        Ok(self.change(key, ChangeKind::Put(value), done(&head, expires_unix_ms, time)))
    }

    /// Removes a key that has a value. Removing an object's last key also removes the object.
    pub fn remove(&mut self, key: ObjectKey) -> Result<Done> {
        self.end_hold(&key)?;
        let removed = self.overlay.summary(&key)?;
        let deadline = removed.map_or(0, |value| value.expires_unix_ms);
        self.note_replaced(&key, removed)?;
        let (_, time) = self.next();
        let mut head = next_head(self.overlay.head(&key.object)?, self.counters);
        match key.entry {
            None => (head.has_value, head.expires_unix_ms) = (false, 0),
            Some(_) => {
                head.entries = head.entries.saturating_sub(1);
                head.expiring_entries -= u64::from(deadline > 0);
            }
        }
        expiry::change(self.overlay.derived(), &key, deadline, 0)?;
        let exists = head.has_value || head.entries > 0;
        let freed = removed.map_or(0, |value| usage::key_bytes(&key, value.bytes));
        let usage = &mut self.counters.usage;
        usage.objects = usage.objects.saturating_sub(u64::from(!exists));
        usage.keys = usage.keys.saturating_sub(1);
        usage.bytes = usage.bytes.saturating_sub(freed);
        self.update_indexes(&key, None)?;
        self.overlay.set_head(&key.object, exists.then_some(head), self.counters.format)?;
        self.overlay.set_value(&key, None);
        Ok(self.change(key, ChangeKind::Delete, done(&head, 0, time)))
    }

    /// Reports the delete of a key that has no value, by which replicas release their captured samples.
    pub(super) fn note_absence(&mut self, key: ObjectKey, (revision, time): (u64, u64)) {
        self.change(key, ChangeKind::Delete, Done { revision, time, ..Done::default() });
    }

    /// Updates the indexes for a key before its value is set. Reads nothing if no index covers the key.
    fn update_indexes(&mut self, key: &ObjectKey, after: Option<&Stored>) -> Result<()> {
        if !self.settings.indexes.iter().any(|index| index.spec.source.concerns(key)) {
            return Ok(());
        }
        let before = if self.has_value(key)? { self.overlay.value(key)?.cloned() } else { None };
        for index in self.settings.indexes.iter().filter(|index| index.spec.source.concerns(key)) {
            index.update(self.overlay.derived(), &self.settings.numbers, key, before.as_ref(), after)?;
        }
        Ok(())
    }

    /// Assigns the next revision and a commit time greater than all earlier ones.
    pub(super) fn next(&mut self) -> (u64, u64) {
        let counters = &mut *self.counters;
        counters.revision += 1;
        counters.commit_time = counters.log_time.max(counters.commit_time.saturating_add(1));
        (counters.revision, counters.commit_time)
    }

    /// Emits the change of a key, and returns its result.
    pub(super) fn change(&mut self, key: ObjectKey, kind: ChangeKind, done: Done) -> Done {
        self.changes.push(Change {
            key,
            revision: done.revision,
            created_revision: done.created_revision,
            version: done.version,
            expires_unix_ms: done.expires_unix_ms,
            time: done.time,
            kind,
            origin: Default::default(),
        });
        done
    }
}

/// Returns the head after the change that has the last revision.
fn next_head(head: Option<Head>, counters: &Counters) -> Head {
    let revision = counters.revision;
    let is_foreign = counters.mirrored().zip(head).is_some_and(|(mirrored, head)| mirrored.protects(&head));
    let fresh = Head {
        revision,
        created_revision: revision,
        version: 1,
        entries: 0,
        has_value: false,
        expires_unix_ms: 0,
        expiring_entries: 0,
        is_lock: false,
        is_foreign,
    };
    head.map_or(fresh, |head| Head { revision, version: head.version + 1, is_foreign, ..head })
}

fn done(head: &Head, expires_unix_ms: u64, time: u64) -> Done {
    Done {
        revision: head.revision,
        created_revision: head.created_revision,
        version: head.version,
        expires_unix_ms,
        time,
        value: None,
    }
}
