//! Decides the next write of a key. Sends nothing and reads no clock.
//!
//! Each write goes to one side, and contains everything that the other side had. The other side's value is then the
//! base. A merge is therefore two ordinary steps, and may be interrupted between them.

use odgm_shard_protocol::object::Value;
use serde::{Deserialize, Serialize};

use super::merge::{Base, Loss, merge};
use super::side::SyncSide::{Local, Site};
use super::side::{Rules, SyncSide};
use super::version::{Agreed, Mark, Stamp, Uptime, Version};

/// How far apart a key and its copy may expire although both clocks are right.
pub(super) const EXPIRY_GAP_MS: u64 = 3000;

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
    pub(super) then: Agreed,
    /// Whether this side has a new deadline that the other side still has to get.
    is_renewed: bool,
}

impl Step {
    /// Returns the state after the write.
    pub(super) fn applied(&self, stamp: Stamp) -> Agreed {
        let mut agreed = self.then.clone();
        if self.side == Site {
            agreed.times.site = None;
            if self.if_revision.is_none() || agreed.is_created_from_here() {
                agreed.times.uploaded = stamp.written;
            }
        }
        if !self.is_renewed {
            agreed.set_stamp(self.side, stamp);
        }
        agreed
    }

    pub(super) fn stamp_at(&self, written: u64) -> Stamp {
        self.value.as_ref().map(|_| Stamp::of_put(written, self.ttl_ms)).unwrap_or_default()
    }
}

/// Whether a delete may be passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletes {
    Follow,
    Undo,
}

#[derive(Debug)]
pub(super) enum Next {
    Equal,
    /// A write, with the changes that it overrules.
    Write(Box<Step>, Vec<Loss>),
    /// The sides differ, but the one that would have to change is never written.
    Leave,
    /// The key has expired here, and is about to expire at the site.
    AwaitExpiry,
}

/// What is known about a key.
pub(super) struct Facts<'a> {
    pub(super) agreed: &'a Agreed,
    pub(super) versions: &'a [Version; 2],
    pub(super) rules: Rules,
    pub(super) now: Uptime,
}

impl Facts<'_> {
    pub(super) fn plan(&self, deletes: Deletes) -> Next {
        let Some((value, losses)) = self.result(deletes) else { return Next::AwaitExpiry };
        let Rules { prefer, .. } = self.rules;
        let has_deadline = self.versions.iter().any(|version| version.stamp.deadline > 0);
        let renewed =
            [prefer, prefer.other()].into_iter().find(|side| has_deadline && self.is_renewed(*side));
        let renewed = renewed.map(|side| self.rules.source().unwrap_or(side));
        // The local side comes first. Its write is quick, so it rarely meets another one.
        let is_behind = |side: &SyncSide| {
            self.at(*side).value != value || (value.is_some() && renewed == Some(side.other()))
        };
        match SyncSide::BOTH.into_iter().find(is_behind) {
            None => Next::Equal,
            Some(_) if self.rules.source().is_some_and(|source| self.at(source).value != value) => {
                Next::Leave
            }
            Some(side) => Next::Write(Box::new(self.step(side, value, renewed)), losses),
        }
    }

    /// Returns the value for both sides and the changes that it lacks, or `None` if an expiry is imminent.
    fn result(&self, deletes: Deletes) -> Option<(Option<Value>, Vec<Loss>)> {
        let Facts { agreed, rules, .. } = self;
        let values = self.versions.each_ref().map(|version| version.value.as_ref());
        let take = |side: SyncSide| {
            let other = values[side.other() as usize];
            let loses = other != values[side as usize] && Base::of(other) != agreed.base;
            (self.at(side).value.clone(), Vec::from_iter(loses.then(|| Loss::whole(side.other(), values))))
        };
        let mut result = rules.source().map_or_else(|| merge(&agreed.base, values, rules.prefer), take);
        if let [None, Some(_)] | [Some(_), None] = values {
            let gone = if values[0].is_none() { Local } else { Site };
            let stamp = if agreed.base == Base::Absent { Stamp::default() } else { agreed.stamp(gone) };
            let is_renewed = self.is_renewed(gone.other());
            let is_imminent =
                |late: u64| late.min(self.at(Site).ttl_ms()) < EXPIRY_GAP_MS && self.at(Site).ttl_ms() > 0;
            match (gone, self.at(gone).overdue_ms(stamp)) {
                (Local, _) if agreed.times.is_displaced => result = take(Site),
                (Local, Some(late)) if !is_renewed && is_imminent(late) => return None,
                (Local, Some(_)) => result = take(Site),
                // A robot that was switched off cannot tell for how long, so its own deadline proves nothing.
                (Site, Some(_)) if !is_renewed => {
                    result = take(if self.is_copy_current() { Local } else { Site })
                }
                _ => {}
            }
            let is_unsure = agreed.is_doubtful || (stamp.deadline > 0 && is_renewed);
            if result.0.is_none() && (deletes == Deletes::Undo || (is_unsure && rules.source().is_none())) {
                result = take(gone.other());
            }
        }
        if agreed.is_doubtful || agreed.times.is_displaced {
            let differing = SyncSide::BOTH.into_iter().filter(|side| self.at(*side).value != result.0);
            result.1 = differing.map(|side| Loss::whole(side, values)).collect();
        }
        Some(result)
    }

    fn step(&self, side: SyncSide, value: Option<Value>, renewed: Option<SyncSide>) -> Step {
        let (own, other) = (self.at(side), self.at(side.other()));
        let mut then = self.agreed.clone();
        then.adopt(side.other(), other);
        let mut ttl_ms = if own.value.is_some() { own.ttl_ms() } else { other.ttl_ms() };
        if renewed == Some(side.other()) {
            // The local clock may have jumped since the renewal, so only a shorter time to live shortens the site's.
            let may_shorten = side == Local || other.stamp.ttl_ms() < ttl_ms;
            ttl_ms = if may_shorten { other.ttl_ms() } else { other.ttl_ms().max(ttl_ms) };
            then.times.copy_lasts_until =
                (side == Site).then(|| Uptime { ms: self.now.ms.saturating_add(ttl_ms), ..self.now });
        }
        Step {
            side,
            value,
            ttl_ms,
            if_revision: own.revision,
            after: own.mark,
            then,
            is_renewed: renewed == Some(side),
        }
    }

    /// Returns whether the time that has elapsed proves that the site's copy cannot have expired yet.
    fn is_copy_current(&self) -> bool {
        let until = self.agreed.times.copy_lasts_until.filter(|_| self.rules.source() != Some(Site));
        until.is_some_and(|until| until.boot == self.now.boot && self.now.ms + EXPIRY_GAP_MS < until.ms)
    }

    fn is_renewed(&self, side: SyncSide) -> bool {
        self.at(side).is_renewed_since(self.agreed.stamp(side))
    }

    fn at(&self, side: SyncSide) -> &Version {
        &self.versions[side as usize]
    }
}
