//! Tombstone removal.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::data::{DataView, Direction, Durability, Keyspace, WriteBatch};

use super::MstTable;
use crate::planted::{Bug, planted};
use crate::replication::mst::agreement::Agreement;
use crate::replication::mst::edit::read_item;
use crate::replication::mst::item::{self, AGREEMENT};
use crate::replication::mst::stamp::is_future;
use crate::replication::mst::tree::Delta;
use crate::state::layout;
use crate::{Error, Result};

impl MstTable {
    /// Records a completed exchange with a peer, which began at these times of the peer's and the local
    /// clock.
    pub(in crate::replication::mst) fn exchange_ended(&mut self, peer: ReplicaId, theirs: u64, ours: u64) {
        self.agreed.exchange_ended(peer, theirs, ours);
    }

    /// Records that the replica has been [filled](crate::replication::mst::copies), as an exchange with itself at time 0.
    pub(in crate::replication::mst) fn set_filled(&mut self) -> Result<()> {
        self.check()?;
        let mut agreed = self.agreed.clone();
        agreed.exchange_ended(self.me, 0, 0);
        self.agree(agreed, WriteBatch::default(), Durability::Now)
    }

    /// Returns whether [`MstTable::set_filled`] was called for the data of a replica. Blocks on disk I/O.
    pub(crate) fn is_filled(view: &dyn DataView, me: ReplicaId) -> Result<bool> {
        let Some(row) = view.get(Keyspace::Meta, AGREEMENT)? else { return Ok(false) };
        Ok(layout::decode_record::<Agreement>("agreement", &row)?.have.contains_key(&me))
    }

    /// Removes the tombstones that every replica of the placement has. `others` are the other replicas.
    ///
    /// # Errors
    /// Fails if the data layer fails; the replica must then stop.
    pub fn collect_tombstones(&mut self, others: &BTreeSet<ReplicaId>, now: u64) -> Result<u64> {
        self.collect_tombstones_after(0, others, now)
    }

    /// Like [`MstTable::collect_tombstones`], for those that this replica has had for `delay`, NTP64.
    pub(in crate::replication::mst) fn collect_tombstones_after(
        &mut self,
        delay: u64,
        others: &BTreeSet<ReplicaId>,
        now: u64,
    ) -> Result<u64> {
        self.check()?;
        if self.tombstones == 0 {
            return Ok(0);
        }
        let clock = self.tick(now);
        let mut agreed = self.agreed.clone();
        let nobody = BTreeSet::new();
        agreed.advance(if planted(Bug::ForgetTombstone) { &nobody } else { others }, clock, delay);
        self.remove(agreed)
    }

    /// Removes the tombstones up to a time, whether or not the other replicas have them.
    ///
    /// # Errors
    /// Same as [`MstTable::collect_tombstones`].
    pub fn collect_tombstones_until(&mut self, time: u64) -> Result<u64> {
        self.check()?;
        let mut agreed = self.agreed.clone();
        agreed.raise(time);
        // A floor that passes no tombstone need not be stored, so an idle replica writes nothing.
        if self.tombstones == 0
            || tombstones(self.storage.view().as_ref(), 0, agreed.retired).next().is_none()
        {
            self.agreed = agreed;
            return Ok(0);
        }
        self.remove(agreed)
    }

    /// Returns the time up to which the messages of a peer are ignored.
    pub(in crate::replication::mst) fn promise_of(&self, peer: ReplicaId) -> u64 {
        self.agreed.have.get(&peer).copied().unwrap_or(0)
    }

    /// Replaces [`MstTable::collect_tombstones`] while a replica outside the placement may have entries that it has not passed on.
    pub(in crate::replication::mst) fn keep_tombstones(&mut self, now: u64) {
        let clock = self.tick(now);
        self.agreed.hold(clock);
    }

    /// Notifies the table that the placement changed.
    pub fn placement_changed(&mut self) {
        self.agreed.placement_changed();
    }

    /// Returns the highest known floor; tombstones at or below it are excluded from fingerprints.
    pub(in crate::replication::mst) fn retired(&self) -> u64 {
        self.agreed.retired
    }

    /// Adopts the floor of another replica, unless that replica's clock is ahead.
    pub(in crate::replication::mst) fn retire(&mut self, floor: u64, now: u64) -> Result<()> {
        self.check()?;
        if floor <= self.agreed.retired || is_future(floor, now.max(self.clock())) {
            return Ok(());
        }
        let deltas = self.retiring(self.agreed.retired, floor)?;
        self.agreed.retired = floor;
        self.agree(self.agreed.clone(), WriteBatch::default(), Durability::Later)?;
        self.apply_to_tree(&deltas)
    }

    /// For a table that was copied from another replica: that replica may have removed any tombstone up to its floor, so this
    /// one must not inherit older entries either.
    pub(in crate::replication::mst) fn assume_removed_up_to_floor(&mut self) -> Result<()> {
        let mut agreed = self.agreed.clone();
        agreed.dropped = agreed.dropped.max(agreed.retired);
        self.agree(agreed, WriteBatch::default(), Durability::Now)
    }

    fn remove(&mut self, agreed: Agreement) -> Result<u64> {
        // An incremental delete needs its tombstone until it finishes.
        if self.counters.has_deletions() {
            return Ok(0);
        }
        let deltas = self.retiring(self.agreed.retired, agreed.retired)?;
        let (mut batch, mut agreed, mut removed) = (WriteBatch::default(), agreed, 0);
        let view = self.storage.view();
        for found in tombstones(view.as_ref(), 0, agreed.floor) {
            let (time, slot) = found?;
            batch.delete(Keyspace::Index, item::tombstone_key(time, &slot));
            batch.delete(Keyspace::Index, item::item_key(&slot));
            agreed.dropped = agreed.dropped.max(time);
            removed += 1;
        }
        drop(view);
        if agreed == self.agreed {
            return Ok(0);
        }
        self.agree(agreed, batch, Durability::Later)?;
        self.tombstones -= removed;
        self.apply_to_tree(&deltas)?;
        Ok(removed)
    }

    /// Returns the tree changes that exclude the tombstones above one floor and up to another.
    fn retiring(&self, above: u64, to: u64) -> Result<Vec<Delta>> {
        let view = self.storage.view();
        let mut deltas = Vec::new();
        for found in tombstones(view.as_ref(), above.saturating_add(1), to) {
            let (_, slot) = found?;
            if let Some(item) = read_item(view.as_ref(), &slot)? {
                let digest = item.digest(&slot);
                deltas.push((slot, Some(digest), None));
            }
        }
        Ok(deltas)
    }

    /// Stores the agreement, with the changes that follow from it.
    pub(super) fn agree(
        &mut self,
        agreed: Agreement,
        mut batch: WriteBatch,
        durability: Durability,
    ) -> Result<()> {
        batch.put(Keyspace::Meta, AGREEMENT, layout::encode_record(&agreed));
        self.storage.write(batch, durability)?;
        self.agreed = agreed;
        Ok(())
    }
}

/// Returns the tombstones created between two times, in time order.
fn tombstones(view: &dyn DataView, from: u64, to: u64) -> impl Iterator<Item = Result<(u64, Bytes)>> + '_ {
    let from = Bound::Included(item::tombstone_key(from, b""));
    let to = Bound::Excluded(item::tombstone_key(to.saturating_add(1), b""));
    view.scan(Keyspace::Index, from, to, Direction::Forward).map(|row| {
        let (key, _) = row?;
        item::parse_tombstone(&key).ok_or_else(|| Error::Internal("damaged tombstone row".to_owned()))
    })
}
