//! Carries the agreed values over a failover, a restore or another loss of data. Sends nothing and reads no clock.
//!
//! A value that differs from the agreed one is normally a change. After a rewind, it may instead be an earlier state.

use odgm_shard_protocol::model::Ancestor;
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_state::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::merge::{Base, Loss};
use super::side::SyncSide;
use super::version::{Agreed, Mark, Stamp, Version};

/// The replacement of one side's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rewind {
    /// The rows up to this local commit time describe the data before it.
    pub(super) until: u64,
    /// How far the sync had seen that data, if that is known.
    pub(super) seen: Ancestor,
    /// Where the side now has its data from.
    pub(super) ancestors: Vec<Ancestor>,
    pub(super) kinship: Kinship,
}

/// How the new data relates to the old.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kinship {
    Unrelated,
    /// The values that it has inherited were copied from the old data.
    Copy,
    /// It is an earlier state of the old data, with the same commit times.
    Earlier,
    /// The old data was copied from it, as when a failed site returns after the promotion of its standby.
    Source,
}

impl Kinship {
    /// `known` are the origins that the sync has met, that of the old data first.
    pub(super) fn of(
        known: &[String],
        old_ancestors: &[Ancestor],
        origin: &str,
        new_ancestors: &[Ancestor],
    ) -> Self {
        let is_old = |origin: &str| known.first().is_some_and(|old| old == origin);
        let mut before_losses = new_ancestors.iter().take_while(|ancestor| ancestor.revisions.is_empty());
        match new_ancestors.iter().find(|ancestor| known.contains(&ancestor.origin)) {
            Some(_) if before_losses.any(|ancestor| is_old(&ancestor.origin)) => Kinship::Earlier,
            Some(_) => Kinship::Copy,
            None if is_old(origin) => Kinship::Earlier,
            None if old_ancestors.iter().any(|ancestor| ancestor.origin == origin) => Kinship::Source,
            // A command line before version 0.4 restores a backup without naming its origin.
            None if new_ancestors.is_empty() => Kinship::Copy,
            None => Kinship::Unrelated,
        }
    }
}

/// How a version relates to the agreed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Follows,
    Precedes,
    Unknown,
}

impl Rewind {
    /// Returns how far the sync had seen the partition of an object.
    pub(super) fn seen(&self, object: &ObjectId) -> Option<Mark> {
        Some(Mark { incarnation: hex_16(&self.seen.incarnation)?, revision: self.seen.revision_of(object)? })
    }

    /// Returns whether the new data of the site includes the base, which was agreed at `mark`. If not, remembers that mark.
    pub(super) fn includes_base(&self, object: &ObjectId, mark: Option<Mark>, agreed: &mut Agreed) -> bool {
        let base = xxh3_64(&codec::encode(&agreed.base));
        let former = agreed.times.former_site.filter(|(_, hash)| *hash == base).map(|(mark, _)| mark);
        let is_included = former.into_iter().chain(mark).any(|mark| self.includes(object, mark));
        agreed.times.former_site =
            former.or(mark).filter(|_| !is_included && agreed.base != Base::Absent).map(|mark| (mark, base));
        is_included
    }

    /// Returns whether the new data has all changes of an object up to a point of the old.
    fn includes(&self, object: &ObjectId, mark: Mark) -> bool {
        // Nothing is certain across a loss of writes. The backup of a damaged node has an unrelated origin.
        let mut complete = self
            .ancestors
            .iter()
            .take_while(|it| !it.revisions.is_empty() && self.kinship != Kinship::Unrelated);
        let ancestor = complete.find(|ancestor| hex_16(&ancestor.incarnation) == Some(mark.incarnation));
        ancestor.is_some_and(|ancestor| ancestor.revision_of(object) >= Some(mark.revision))
    }

    /// Changes the agreed state so that an ordinary merge loses nothing of the other side. `is_included` says whether the
    /// new data includes that state. Returns the change that the merge will overrule without noticing it.
    pub(super) fn rebase(
        &self,
        side: SyncSide,
        is_included: bool,
        agreed: &mut Agreed,
        versions: &[Version; 2],
    ) -> Option<Loss> {
        let (own, other) = (&versions[side as usize], &versions[side.other() as usize]);
        let values = versions.each_ref().map(|version| version.value.as_ref());
        let order = if is_included { Order::Follows } else { self.order(agreed.stamp(side), own) };
        let had_value = agreed.base != Base::Absent;
        let is_unchanged = Base::of(own.value.as_ref()) == agreed.base;
        let is_other_renewed = other.is_renewed_since(agreed.stamp(side.other()));
        // The deadlines of the new data cannot be compared with the agreed one.
        let is_own_deadline_newer = side == SyncSide::Site && order != Order::Precedes && !is_other_renewed;
        match (&own.value, &other.value) {
            (Some(_), Some(_)) if is_own_deadline_newer => agreed.set_stamp(side, Stamp::OUTDATED),
            (Some(_), Some(_)) => {
                agreed.set_stamp(side, own.stamp);
                agreed.set_stamp(side.other(), Stamp::OUTDATED);
            }
            (Some(_), None) => agreed.set_stamp(side, own.stamp),
            (None, _) if agreed.stamp(side).deadline > 0 => agreed.set_stamp(side, Stamp::OUTDATED),
            (None, _) => {}
        }
        if order == Order::Follows || is_unchanged || own.value == other.value {
            return None;
        }
        // A restored robot may have changes that it had not yet passed on, so its values are never simply earlier.
        if order == Order::Precedes && side == SyncSide::Site {
            agreed.base = Base::of(own.value.as_ref());
            // The robot has deleted such a key, or has never seen it.
            let returns = !had_value && other.value.is_none();
            agreed.is_doubtful |= returns;
            agreed.times.is_displaced |= returns;
            return (!returns).then(|| Loss::whole(side, values));
        }
        agreed.base = Base::Absent;
        let may_return = had_value || order == Order::Precedes || self.kinship == Kinship::Earlier;
        let lacking = SyncSide::BOTH.into_iter().find(|side| may_return && values[*side as usize].is_none());
        lacking.map(|side| Loss::whole(side, values))
    }

    fn order(&self, agreed: Stamp, now: &Version) -> Order {
        match self.kinship {
            _ if now.value.is_none() => Order::Unknown,
            Kinship::Source => Order::Precedes,
            Kinship::Earlier if now.stamp.written < agreed.written => Order::Precedes,
            Kinship::Earlier if now.is_inherited && agreed.written > Stamp::OUTDATED.written => {
                Order::Follows
            }
            Kinship::Earlier | Kinship::Copy if now.is_inherited => Order::Precedes,
            _ => Order::Unknown,
        }
    }
}
