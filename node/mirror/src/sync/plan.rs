//! Decides the next write of a key. Sends nothing and reads no clock.
//!
//! Each write goes to one side, and contains everything that the other side had. The other side's value is then the
//! base. A merge is therefore two ordinary steps, and may be interrupted between them.

use odgm_shard_protocol::object::Value;
use serde::{Deserialize, Serialize};

use super::merge::{Base, Loss, merge};
use super::side::SyncSide;

/// A point in the history of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) incarnation: [u8; 16],
    pub(super) revision: u64,
}

/// A key on one side.
#[derive(Debug, Clone, Default)]
pub(super) struct Version {
    pub(super) value: Option<Value>,
    /// By the clock of its side, and compared only with earlier deadlines of that side. 0 is none.
    pub(super) deadline: u64,
    /// The time to live of a copy; 0 is none.
    pub(super) ttl_ms: u64,
    /// The revision of the object, if the key has a value.
    pub(super) revision: Option<u64>,
    /// All changes up to here are included.
    pub(super) mark: Mark,
}

/// The state of a key that both sides have seen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Agreed {
    pub(super) base: Base,
    pub(super) deadlines: [u64; 2],
    /// Whether the outcome of a write could not be found out, so that the base may be outdated.
    pub(super) is_doubtful: bool,
}

/// A conditional write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) side: SyncSide,
    pub(super) value: Option<Value>,
    pub(super) ttl_ms: u64,
    /// `None` requires that the key has no value.
    pub(super) if_revision: Option<u64>,
    /// The write appears in the history after this point.
    pub(super) after: Mark,
    then: Agreed,
    /// Whether this side has a new deadline that the other side still has to get.
    is_renewed: bool,
}

impl Step {
    /// Returns the state after the write, given the deadline that it has set.
    pub(super) fn applied(&self, deadline: u64) -> Agreed {
        let mut agreed = self.then.clone();
        if !self.is_renewed {
            agreed.deadlines[self.side as usize] = deadline;
        }
        agreed
    }
}

/// Whether a delete may be passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletes {
    Follow,
    Undo,
}

/// Returns the next write with the changes that it overrules, or `None` if both sides are equal.
pub(super) fn plan(
    agreed: &Agreed,
    versions: &[Version; 2],
    prefer: SyncSide,
    deletes: Deletes,
) -> Option<(Step, Vec<Loss>)> {
    let (at, values) =
        (|side: SyncSide| &versions[side as usize], versions.each_ref().map(|it| it.value.as_ref()));
    let is_renewed =
        |side: SyncSide| at(side).value.is_some() && at(side).deadline != agreed.deadlines[side as usize];
    let (mut value, mut losses) = merge(&agreed.base, values, prefer);
    if value.is_none()
        && let Some(kept) = SyncSide::BOTH.into_iter().find(|side| at(*side).value.is_some())
    {
        // A copy expires while the link is down, although the original was renewed.
        let has_lapsed = agreed.deadlines[kept.other() as usize] > 0 && is_renewed(kept);
        if has_lapsed || agreed.is_doubtful || deletes == Deletes::Undo {
            (value, losses) = (at(kept).value.clone(), vec![Loss::whole(kept.other(), values)]);
        }
    }
    if agreed.is_doubtful {
        let differing = SyncSide::BOTH.into_iter().filter(|side| at(*side).value != value);
        losses = differing.map(|side| Loss::whole(side, values)).collect();
    }
    let has_deadline = versions.iter().any(|version| version.deadline > 0);
    let renewed = [prefer, prefer.other()].into_iter().find(|side| has_deadline && is_renewed(*side));
    // The local side comes first. Its write is quick, so it rarely meets another one.
    let side = SyncSide::BOTH
        .into_iter()
        .find(|side| at(*side).value != value || (value.is_some() && renewed == Some(side.other())))?;
    let (own, other) = (at(side), at(side.other()));
    let mut then =
        Agreed { base: Base::of(other.value.as_ref()), deadlines: agreed.deadlines, is_doubtful: false };
    then.deadlines[side.other() as usize] = other.deadline;
    let ttl_ms = if renewed == Some(side.other()) || own.value.is_none() { other.ttl_ms } else { own.ttl_ms };
    let step = Step {
        side,
        value,
        ttl_ms,
        if_revision: own.revision,
        after: own.mark,
        then,
        is_renewed: renewed == Some(side),
    };
    Some((step, losses))
}
