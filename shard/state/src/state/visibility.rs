//! Determines which stored keys a reader sees. Removing rows takes time, so two kinds of rows are hidden
//! until they are removed: the entries of a [deleted](super::deletion) object, and keys that expired before a
//! [`Horizon`].

use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::DataView;

use super::Due;
use super::deletion::{self, Deletion};
use super::expiry::Horizon;
use super::layout::{self, Head, HeadRow, Summary};
use crate::Result;

/// The rules by which a view hides rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Visibility {
    /// Whether any object has a [`Deletion`]. If not, deletions are never looked up.
    pub(crate) has_deletions: bool,
    pub(crate) horizon: Option<Horizon>,
    /// Whether a retention decides on samples, so that their own deadlines do not hide them.
    pub(crate) spares_samples: bool,
}

/// Whether an object has any entries other than expired ones.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Remaining {
    Some,
    None,
    /// All entries up to the limit have expired.
    Unknown,
}

impl Visibility {
    pub(crate) fn deletion(&self, view: &dyn DataView, object: &ObjectId) -> Result<Option<Deletion>> {
        if self.has_deletions { deletion::read(view, object) } else { Ok(None) }
    }

    pub(crate) fn has_expired(&self, key: &ObjectKey, value: Summary) -> bool {
        self.horizon.as_ref().is_some_and(|horizon| horizon.has_passed(value.time, value.expires_unix_ms))
            && !(self.spares_samples && time_of(key).is_some())
    }

    /// Returns whether a value of an object with this deletion is hidden.
    pub(crate) fn hides(&self, deletion: Option<&Deletion>, key: &ObjectKey, value: Summary) -> bool {
        self.has_expired(key, value) || deletion.is_some_and(|deletion| deletion.covers(value.time))
    }

    /// Returns whether the object's own value has expired, which also deletes its entries.
    pub(crate) fn object_has_expired(
        &self,
        view: &dyn DataView,
        object: &ObjectId,
        row: &HeadRow,
    ) -> Result<bool> {
        let deadline = row.head.expires_unix_ms;
        if !self.horizon.as_ref().is_some_and(|horizon| horizon.may_have_passed(deadline)) {
            return Ok(false);
        }
        let key = ObjectKey { object: object.clone(), entry: None };
        Ok(layout::read_summary(view, &key)?.is_some_and(|own| self.has_expired(&key, own)))
    }

    /// Determines whether an object has a visible value or entry. Entries are read only if all of them may be
    /// hidden, up to the first visible one and at most `limit`. `expired` receives the expired entries read
    /// before that.
    pub(crate) fn remaining(
        &self,
        view: &dyn DataView,
        (object, head): (&ObjectId, &Head),
        limit: usize,
        mut expired: impl FnMut(Due),
    ) -> Result<Remaining> {
        if head.has_value {
            return Ok(Remaining::Some);
        }
        let deletion = self.deletion(view, object)?;
        let counts_deleted = deletion.as_ref().is_some_and(|deletion| deletion.is_in_head);
        if !counts_deleted && (self.horizon.is_none() || head.expiring_entries < head.entries) {
            return Ok(Remaining::Some);
        }
        let rows = layout::summaries(view, layout::entries_from(object, ""), layout::object_end(object));
        for (read, row) in rows.enumerate() {
            let (key, value) = row?;
            if !self.hides(deletion.as_ref(), &key, value) {
                return Ok(Remaining::Some);
            }
            if read == limit {
                return Ok(if counts_deleted { Remaining::None } else { Remaining::Unknown });
            }
            if self.has_expired(&key, value) {
                expired(Due { key, expires_unix_ms: value.expires_unix_ms });
            }
        }
        Ok(Remaining::None)
    }
}
