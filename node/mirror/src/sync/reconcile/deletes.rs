//! Decides whether a delete is passed on, which may depend on the other keys of its object.

use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::{Clusters, Outcome, Reconciler, Row};
use crate::problem::Problem;
use crate::sync::merge::{Base, Loss};
use crate::sync::plan::{Deletes, Next};
use crate::sync::side::SyncSide;
use crate::sync::version::{Agreed, Version};

impl<C: Clusters> Reconciler<'_, C> {
    /// The delete of an object's own value takes its entries along. So the entries follow the fate of a value that
    /// survives, and the value survives with any entry that does. Returns an outcome if that cannot be decided yet.
    pub(super) async fn judge_delete(
        &self,
        key: &ObjectKey,
        (row, agreed): (&Row, &Agreed),
        versions: &mut [Version; 2],
        is_written: [bool; 2],
    ) -> Result<Result<Deletes, Outcome>, Problem> {
        let undo_if = |survives| Ok(Ok(if survives { Deletes::Undo } else { Deletes::Follow }));
        let kept = match (&versions[0].value, &versions[1].value) {
            // The local expiry has also taken the entries that the site has written since its own delete.
            (None, None) if key.entry.is_none() && has_expired_here(agreed, versions) => SyncSide::Site,
            (None, None) | (Some(_), Some(_)) => return undo_if(false),
            (Some(_), None) => SyncSide::Local,
            (None, Some(_)) => SyncSide::Site,
        };
        if kept == SyncSide::Site
            && agreed.base != Base::Absent
            && self.clusters.is_past_retention(key, versions[0].now_ms)
        {
            return Ok(Err(Outcome::Left));
        }
        let is_follower = self.rules.source() == Some(kept.other());
        let mut is_new = agreed.base == Base::Absent && !(is_follower && is_written[kept as usize]);
        // A key that the source never had may be one that it has lost. Only a robot gives such a key up.
        if is_new && is_follower && kept == SyncSide::Local {
            is_new = !self.clusters.is_site_complete().await?;
        }
        if is_new && (is_follower || row.agreed.base == Base::Absent || key.entry.is_some()) {
            return undo_if(true);
        } else if !self.clusters.reserve(&key.object) {
            return Ok(Err(Outcome::Busy));
        } else if key.entry.is_some() {
            return self.fate_of_own_value(&key.object, kept).await;
        } else if is_follower && !matches!(self.plan(agreed, versions, Deletes::Follow), Next::Write(..)) {
            return undo_if(false);
        }
        let entries = self.clusters.entries(kept, &key.object).await?;
        if entries.is_empty() {
            return undo_if(false);
        }
        for entry in &entries {
            let row = self.clusters.load(entry).await?;
            if let later @ (Outcome::Busy | Outcome::Expiring) =
                Box::pin(self.settle(entry, row, [is_follower; 2])).await?
            {
                return Ok(Err(later));
            }
        }
        // Read before the list, so that the condition of the delete covers an entry that is added later.
        versions[kept as usize] =
            self.clusters.read(kept, key, versions[kept as usize].value.as_ref()).await?;
        let remaining = self.clusters.entries(kept, &key.object).await?;
        self.clusters.confirm(kept).await?;
        if is_follower {
            // The entries that the source still has are copied again.
            for entry in remaining {
                let value = self.clusters.read(kept, &entry, None).await?.value;
                self.clusters.list(&entry, &Loss { side: kept, member: String::new(), value }).await?;
            }
            return undo_if(false);
        }
        let is_deleted_here = matches!(self.plan(agreed, versions, Deletes::Follow), Next::Write(step, _) if step.side == SyncSide::Local && step.value.is_none());
        if is_deleted_here { self.displace(&remaining).await } else { undo_if(!remaining.is_empty()) }
    }

    /// Prepares the local delete of an object that the site has deleted and given new entries. They are copied again
    /// afterwards. Only an entry from this robot keeps the object's value.
    async fn displace(&self, entries: &[ObjectKey]) -> Result<Result<Deletes, Outcome>, Problem> {
        let mut rows = Vec::new();
        for entry in entries {
            let row = self.clusters.load(entry).await?;
            if row.agreed.is_created_from_here() {
                return Ok(Ok(Deletes::Undo));
            } else if self.clusters.read(SyncSide::Local, entry, None).await?.stamp.written
                != row.agreed.stamp(SyncSide::Local).written
            {
                return Ok(Err(Outcome::Busy));
            }
            rows.push(row);
        }
        for (entry, mut row) in entries.iter().zip(rows) {
            row.agreed.times.is_displaced = true;
            self.clusters.save(entry, &row).await?;
        }
        Ok(Ok(Deletes::Follow))
    }

    async fn fate_of_own_value(
        &self,
        object: &ObjectId,
        kept: SyncSide,
    ) -> Result<Result<Deletes, Outcome>, Problem> {
        let own = ObjectKey { object: object.clone(), entry: None };
        let row = self.clusters.load(&own).await?;
        if row.stored == 0 {
            return Ok(Ok(Deletes::Follow));
        }
        let (agreed, versions, _) = self.inspect(&own, &row, [false; 2]).await?;
        let was_agreed =
            agreed.base != Base::Absent || (row.pending.is_none() && row.agreed.base != Base::Absent);
        if !was_agreed || versions[kept.other() as usize].value.is_some() {
            return Ok(Ok(Deletes::Follow));
        }
        Ok(match self.plan(&agreed, &versions, Deletes::Follow) {
            Next::AwaitExpiry => Err(Outcome::Expiring),
            Next::Write(step, _) if step.side != kept => Ok(Deletes::Undo),
            Next::Leave => Ok(Deletes::Undo),
            Next::Equal if kept == SyncSide::Site && has_expired_here(&agreed, &versions) => {
                Ok(Deletes::Undo)
            }
            Next::Write(..) | Next::Equal => Ok(Deletes::Follow),
        })
    }
}

fn has_expired_here(agreed: &Agreed, [local, _]: &[Version; 2]) -> bool {
    agreed.base != Base::Absent && local.overdue_ms(agreed.stamp(SyncSide::Local)).is_some()
}
