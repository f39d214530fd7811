//! Changes that originate on this replica: client commands, key expiry and deadline adjustments. Each gets a
//! stamp.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, ReplicaId};

use super::Edit;
use crate::Result;
use crate::replication::mst::item::{self, Item, Kind};
use crate::replication::mst::stamp::Stamp;
use crate::runtime::unix_ms;
use crate::state::deletion::RemovalBudget;
use crate::state::executor::Executor;
use crate::state::history::REMOVE_PER_SWEEP;
use crate::state::layout::{self, Stored};
use crate::state::{Change, ChangeKind, Command, Done, Due, Mode, Operation, Outcome, Step, Upkeep};

impl Edit<'_> {
    /// Runs a client command with this replica's stamp, and returns the slots that it changed.
    pub(in crate::replication::mst) fn command(
        &mut self,
        me: ReplicaId,
        command: Command,
        rid_window_ms: u64,
    ) -> Result<(Outcome, BTreeSet<Bytes>)> {
        let sweep = match &command.operation {
            Operation::Upkeep(Upkeep::Expire(due)) if self.counters.gate.mode == Mode::Open => {
                return self.expire_due(me, due);
            }
            Operation::Upkeep(Upkeep::Sweep) => REMOVE_PER_SWEEP,
            _ => 0,
        };
        let before = self.changes.len();
        self.overlay.limit_removals(&self.counters);
        match &command.operation {
            Operation::Upkeep(Upkeep::RemoveEntries) => {
                self.continue_removals()?;
                self.record(before, 0)?;
                let done = Done { revision: self.counters.revision, ..Done::default() };
                return Ok((Outcome::Done(done), BTreeSet::new()));
            }
            Operation::Touch { key, .. } if self.counters.has_deletions() => self.remove_if_covered(key)?,
            _ => {}
        }
        let (deleted, is_load) =
            (deleted(&command.operation), matches!(command.operation, Operation::Load(_)));
        let (has_rid, answers, first) =
            (command.rid.is_some(), self.counters.requests_end, self.changes.len());
        let mut executor = Executor {
            overlay: &mut self.overlay,
            counters: &mut self.counters,
            settings: &mut self.settings,
            changes: &mut self.changes,
            now_ms: unix_ms(self.times.now),
        };
        let outcome = self.requests.run(&mut executor, command, rid_window_ms)?;
        let is_repeat = has_rid && answers == self.counters.requests_end;
        let mut slots = BTreeSet::new();
        if !is_repeat && !matches!(outcome, Outcome::Refused(_)) {
            self.stamp(me, first, &deleted, &mut slots)?;
        }
        let retain = self.settings.history.take_if(|_| is_load && self.changes.len() > first);
        self.record(before, sweep)?;
        self.settings.history = self.settings.history.or(retain);
        Ok((without_numbers(outcome), slots))
    }

    /// Stamps the keys that a command changed, and also deleted keys that are absent locally, since another
    /// replica may have them.
    fn stamp(
        &mut self,
        me: ReplicaId,
        first: usize,
        deleted: &[ObjectKey],
        slots: &mut BTreeSet<Bytes>,
    ) -> Result<()> {
        let objects: HashSet<_> =
            deleted.iter().filter(|key| key.entry.is_none()).map(|key| &key.object).collect();
        let whole = |key: &ObjectKey| objects.contains(&key.object);
        let changed: Vec<(ObjectKey, u64, Option<u64>)> = self.changes[first..]
            .iter()
            .map(|change| (change.key.clone(), change.time, content_of(change)))
            .collect();
        for (key, time, content) in changed.iter().filter(|(key, ..)| !whole(key)) {
            let kind = content.map_or(Kind::Deleted, Kind::Put);
            let slot = layout::value_key(key);
            let stamp = self.stamp_above(&slot, &key.object, *time)?;
            if stamp != *time
                && let Some(stored) = self.overlay.value(key)?.cloned()
            {
                // A value's time must equal its stamp on every replica.
                self.overlay.set_value(key, Some(Stored { time: stamp, ..stored }));
            }
            self.set_item(&slot, Some(Item { stamp: Stamp { time: stamp, replica: me }, kind }))?;
            slots.insert(slot);
        }
        // The time of the last change of each deleted object and entry.
        let mut times = HashMap::new();
        for (key, time, _) in changed.iter().filter(|_| !deleted.is_empty()) {
            times.insert((&key.object, key.entry.as_ref()), *time);
            times.insert((&key.object, None), *time);
        }
        for key in deleted {
            let time = match times.get(&(&key.object, key.entry.as_ref())).copied() {
                Some(_) if key.entry.is_some() => continue,
                Some(time) => time,
                None => self.fresh(),
            };
            let slot = match key.entry {
                None => layout::head_key(&key.object),
                Some(_) => layout::value_key(key),
            };
            let time = self.stamp_above(&slot, &key.object, time)?;
            let item = Item { stamp: Stamp { time, replica: me }, kind: Kind::Deleted };
            self.set_item(&slot, Some(item))?;
            slots.insert(slot);
        }
        // Done after stamping, because the new stamps must exceed those of these items.
        for (key, ..) in changed.iter().filter(|(key, _, content)| content.is_none() && whole(key)) {
            self.set_item(&layout::value_key(key), None)?;
        }
        for key in deleted.iter().filter(|key| key.entry.is_none()) {
            self.begin_removal(&key.object)?;
        }
        Ok(())
    }

    /// Expires the keys whose deadlines have passed and are unchanged.
    fn expire_due(&mut self, me: ReplicaId, due: &[Due]) -> Result<(Outcome, BTreeSet<Bytes>)> {
        let now_ms = unix_ms(self.times.now);
        let (mut slots, mut left) = (BTreeSet::new(), RemovalBudget::LOG_ENTRY.entries);
        for Due { key, expires_unix_ms } in due {
            let deadline = self.overlay.value(key)?.map_or(0, |stored| stored.expires_unix_ms);
            if deadline == *expires_unix_ms
                && (1..=now_ms).contains(&deadline)
                && !self.is_own(me, key, self.times.unmoved)?
            {
                let entries = self
                    .overlay
                    .head(&key.object)?
                    .filter(|_| key.entry.is_none())
                    .map_or(0, |head| head.entries);
                if self.counters.limits.is_none() || entries <= left {
                    left = left.saturating_sub(entries);
                    slots.extend(self.expire(key)?);
                } else if entries > RemovalBudget::LOG_ENTRY.entries {
                    // One tombstone covers all entries. A smaller object waits for the next command.
                    tracing::warn!(
                        object = %key.object,
                        entries,
                        "a large object expires as if it were deleted now, even if an unreachable replica has renewed it"
                    );
                    let operation = Operation::Delete { key: key.clone(), if_revision: None };
                    slots.extend(self.command(me, Command { rid: None, operation }, u64::MAX)?.1);
                }
            }
        }
        let revision = self.counters.revision;
        Ok((Outcome::Done(Done { revision, ..Done::default() }), slots))
    }

    /// Returns whether a value was written by this replica with a stamp of at most `upto`.
    fn is_own(&self, me: ReplicaId, key: &ObjectKey, upto: u64) -> Result<bool> {
        if upto == 0 {
            return Ok(false);
        }
        let item = self.item(&layout::value_key(key))?;
        Ok(item.is_some_and(|item| item.is_value() && item.stamp.replica == me && item.stamp.time <= upto))
    }

    /// Rewrites a locally written value with an adjusted deadline.
    pub(in crate::replication::mst) fn move_deadline(
        &mut self,
        me: ReplicaId,
        due: &Due,
        upto: u64,
        by_ms: i64,
    ) -> Result<BTreeSet<Bytes>> {
        let mut slots = BTreeSet::new();
        if self.is_own(me, &due.key, upto)?
            && !self.is_covered(&due.key)?
            && let Some(stored) = self.overlay.value(&due.key)?.cloned()
        {
            let first = self.changes.len();
            let deadline = due.expires_unix_ms.saturating_add_signed(by_ms).max(1);
            self.executor().set(due.key.clone(), stored.value, deadline)?;
            self.stamp(me, first, &[], &mut slots)?;
            self.record(first, 0)?;
        }
        Ok(slots)
    }

    /// Expires a key. As with a delete, expiring an object's own value also expires its entries.
    pub(in crate::replication::mst) fn expire(&mut self, key: &ObjectKey) -> Result<Vec<Bytes>> {
        let mut slots = Vec::new();
        if key.entry.is_none() && self.item(&layout::value_key(key))?.is_some_and(|item| item.is_value()) {
            for entry in self.overlay.entries(&key.object)? {
                slots.extend(self.end(&ObjectKey { object: key.object.clone(), entry: Some(entry) })?);
            }
        }
        slots.extend(self.end(key)?);
        Ok(slots)
    }

    /// Removes an expired key and marks its item as expired by this replica.
    fn end(&mut self, key: &ObjectKey) -> Result<Option<Bytes>> {
        let slot = layout::value_key(key);
        let Some(item) = self.item(&slot)?.filter(Item::is_value) else { return Ok(None) };
        let first = self.changes.len();
        self.executor().remove(key.clone())?;
        self.record(first, 0)?;
        let at = self.counters.commit_time;
        self.set_item(&slot, Some(Item { kind: Kind::Expired(at), ..item }))?;
        Ok(Some(slot))
    }
}

fn content_of(change: &Change) -> Option<u64> {
    match &change.kind {
        ChangeKind::Put(value) => Some(item::content(value, change.expires_unix_ms)),
        ChangeKind::Delete => None,
    }
}

/// Returns the keys that an operation deletes, whether or not they exist locally.
fn deleted(operation: &Operation) -> Vec<ObjectKey> {
    let of_step = |step: &Step| match step {
        Step::Delete { key } => Some(key.clone()),
        Step::Put { .. } | Step::Increment { .. } | Step::Touch { .. } | Step::Merge { .. } => None,
    };
    match operation {
        Operation::Delete { key, .. } => vec![key.clone()],
        Operation::Txn { then, .. }
        | Operation::Load(then)
        | Operation::Capture(then)
        | Operation::CaptureWildcard(then)
        | Operation::Mirror { steps: then, .. } => then.iter().filter_map(of_step).collect(),
        Operation::Put { .. }
        | Operation::Increment { .. }
        | Operation::Touch { .. }
        | Operation::Upkeep(_) => Vec::new(),
        // Rejected as unsupported before they reach a replica.
        Operation::Conditional { .. }
        | Operation::Lock(_)
        | Operation::Claim { .. }
        | Operation::Fail { .. }
        | Operation::Peek => Vec::new(),
    }
}

fn without_numbers(outcome: Outcome) -> Outcome {
    let bare = |done: Done| Done { created_revision: 0, version: 0, ..done };
    match outcome {
        Outcome::Done(done) => Outcome::Done(bare(done)),
        Outcome::Txn(mut txn) => {
            for step in &mut txn.results {
                step.done = bare(std::mem::take(&mut step.done));
            }
            Outcome::Txn(txn)
        }
        other @ (Outcome::Refused(_) | Outcome::Claimed(_)) => other,
    }
}
