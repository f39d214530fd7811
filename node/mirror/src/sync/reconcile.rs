//! Makes one key equal on both sides. May be interrupted at any point.
//!
//! Each write is recorded before it is sent, and its outcome is found out before the key is merged again. Otherwise
//! a write whose reply was lost would look like a change by the other side, and could undo a later one.

mod deletes;

use odgm_shard_protocol::model::clock::unix_ms;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::merge::{Base, Loss};
use super::plan::{Deletes, Facts, Next, Step};
use super::rewind::Rewind;
use super::side::{Rules, SyncSide};
use super::version::{Agreed, Mark, Uptime, Version};
use crate::problem::Problem;

/// Number of writes after which a key that keeps changing is left for later.
const WRITES: usize = 6;

/// What the sync stores about a key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) agreed: Agreed,
    /// The write that may have been sent, with its request id.
    pub(super) pending: Option<(Step, Uuid)>,
    /// The points at which both sides were equal.
    settled: Option<[Mark; 2]>,
    /// The local commit time of the row as it was loaded, or 0 if there was none.
    #[serde(skip)]
    pub(super) stored: u64,
}

pub(super) enum Written {
    /// With the commit time.
    Done(Mark, u64),
    /// The condition did not hold.
    Outdated,
    /// A series does not accept the time of the sample.
    Dropped,
    Refused(Problem),
}

/// Whether the history has a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// With the commit time.
    Found(u64),
    NotFound,
    NotRetained,
}

/// How the turn of a key has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The changes up to these revisions are passed on.
    Equal([u64; 2]),
    /// See [`Next::Leave`].
    Left,
    /// The sync only follows the site, but keeps this key although the site lacks it. See [`Clusters::is_site_complete`].
    Extra,
    /// The key or its object keeps changing.
    Busy,
    /// See [`Next::AwaitExpiry`].
    Expiring,
}

/// Both clusters, real or simulated. After an error, the outcome of a call is unknown.
pub(super) trait Clusters {
    /// Only what differs from `similar` has to cross the link.
    async fn read(
        &self,
        side: SyncSide,
        key: &ObjectKey,
        similar: Option<&Value>,
    ) -> Result<Version, Problem>;
    async fn entries(&self, side: SyncSide, object: &ObjectId) -> Result<Vec<ObjectKey>, Problem>;
    /// Fails if the side has lost data since the attempt began.
    async fn confirm(&self, side: SyncSide) -> Result<(), Problem>;
    /// `replaced` is the value that the condition of the step refers to, if it is known.
    async fn write(
        &self,
        key: &ObjectKey,
        step: &Step,
        rid: Uuid,
        replaced: Option<&Value>,
    ) -> Result<Written, Problem>;
    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem>;
    async fn load(&self, key: &ObjectKey) -> Result<Row, Problem>;
    async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem>;
    /// Removes the row of a key that neither side has at these points.
    async fn forget(&self, key: &ObjectKey, marks: [Mark; 2]) -> Result<(), Problem>;
    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem>;
    /// Returns the rewind of a side, until all keys have had a turn since.
    fn rewind(&self, side: SyncSide) -> Option<Rewind>;
    /// Lets other keys of the object take their turns beside this one.
    fn share(&self, key: &ObjectKey);
    /// Reserves the object for the rest of the turn. Returns `false` if another key of it is in its turn.
    fn reserve(&self, object: &ObjectId) -> bool;
    /// Returns whether a key that the site lacks is not wanted there, because the site has some of the objects and is the
    /// one that the sync has followed.
    async fn is_site_complete(&self) -> Result<bool, Problem>;
    /// Returns whether both sides keep a sample by their own retention, and the local one may have removed it.
    fn is_past_retention(&self, key: &ObjectKey, local_ms: u64) -> bool;
    /// Returns the commit time of a local write that has shortened a TTL, if that has run out across a restart.
    async fn expired_in_downtime(&self, key: &ObjectKey) -> Result<Option<u64>, Problem>;
    fn now(&self) -> Uptime;
}

pub(super) struct Reconciler<'a, C> {
    pub(super) clusters: &'a C,
    pub(super) rules: Rules,
}

impl<C: Clusters> Reconciler<'_, C> {
    /// Settles a key, unless it was equal after the last known change of each side. `is_written` says on which sides
    /// the sync has seen it change, instead of finding it there.
    pub(super) async fn changed(
        &self,
        key: &ObjectKey,
        changes: [Mark; 2],
        is_written: [bool; 2],
    ) -> Result<Outcome, Problem> {
        let row = self.clusters.load(key).await?;
        if let Some(settled) = row.settled.filter(|_| self.rewinds(&row) == [None, None])
            && settled.into_iter().zip(changes).all(|(settled, change)| covers(settled, change))
        {
            return Ok(Outcome::Equal(settled.map(|mark| mark.revision)));
        }
        // The condition of a new key does not concern the rest of its object.
        if row.stored == 0 && self.rules.source().is_none_or(|source| !is_written[source.other() as usize]) {
            self.clusters.share(key);
        }
        self.settle(key, row, is_written).await
    }

    async fn settle(&self, key: &ObjectKey, mut row: Row, is_written: [bool; 2]) -> Result<Outcome, Problem> {
        let (mut agreed, mut versions, mut overruled) = self.inspect(key, &row, is_written).await?;
        let mut is_confirmed = [false; 2];
        let mut outcome = Ok(Outcome::Busy);
        let mut is_rebased = self.rewinds(&row) == [None, None];
        for _ in 0..WRITES {
            let next = match self.judge_delete(key, (&row, &agreed), &mut versions, is_written).await? {
                Ok(deletes) => {
                    agreed.times.site = Some(versions[1].changed());
                    self.plan(&agreed, &versions, deletes)
                }
                // The entries still need the row as it was.
                Err(later) if !is_rebased => return Ok(later),
                Err(later) => {
                    outcome = Ok(later);
                    break;
                }
            };
            for loss in overruled.drain(..) {
                self.clusters.list(key, &loss).await?;
            }
            let Next::Write(step, losses) = next else {
                outcome = Ok(match next {
                    Next::Leave if self.rules.source() == Some(SyncSide::Site) => Outcome::Extra,
                    Next::Leave => Outcome::Left,
                    Next::AwaitExpiry => Outcome::Expiring,
                    _ => Outcome::Equal(versions.each_ref().map(|version| version.changed().revision)),
                });
                break;
            };
            let (side, rid) = (step.side, Uuid::new_v4());
            if !std::mem::replace(&mut is_confirmed[side.other() as usize], true) {
                self.clusters.confirm(side.other()).await?;
            }
            for loss in &losses {
                self.clusters.list(key, loss).await?;
            }
            row = Row {
                agreed: agreed.clone(),
                pending: Some((*step.clone(), rid)),
                settled: None,
                stored: u64::MAX,
            };
            self.clusters.save(key, &row).await?;
            is_rebased = true;
            let version = &mut versions[side as usize];
            match self.clusters.write(key, &step, rid, version.value.as_ref()).await? {
                Written::Done(mark, time) => {
                    let stamp = step.stamp_at(time);
                    agreed = step.applied(stamp);
                    let revision = step.value.is_some().then_some(mark.revision);
                    let steps = std::mem::take(&mut version.steps);
                    *version = Version {
                        value: step.value,
                        stamp,
                        now_ms: unix_ms(time),
                        steps,
                        revision,
                        mark,
                        is_inherited: false,
                    };
                }
                Written::Outdated => {
                    *version = self.clusters.read(side, key, version.value.as_ref()).await?;
                    is_confirmed[side as usize] = false;
                }
                Written::Dropped => {
                    outcome = Ok(Outcome::Left);
                    break;
                }
                Written::Refused(problem) => {
                    outcome = Err(problem);
                    break;
                }
            }
        }
        let settled =
            matches!(outcome, Ok(Outcome::Equal(_))).then(|| versions.each_ref().map(Version::changed));
        if settled.is_some() {
            agreed.adopt(SyncSide::Local, &versions[0]);
            agreed.set_stamp(SyncSide::Site, versions[1].stamp);
        }
        let last = Row { agreed, pending: None, settled, stored: row.stored };
        match settled.filter(|_| last.agreed.base == Base::Absent) {
            Some(marks) if row.stored > 0 => self.clusters.forget(key, marks).await?,
            None if last != row || !is_rebased => self.clusters.save(key, &last).await?,
            _ => {}
        }
        outcome
    }

    fn plan(&self, agreed: &Agreed, versions: &[Version; 2], deletes: Deletes) -> Next {
        Facts { agreed, versions, rules: self.rules, now: self.clusters.now() }.plan(deletes)
    }

    /// Returns the rewinds that a row does not reflect yet.
    fn rewinds(&self, row: &Row) -> [Option<Rewind>; 2] {
        SyncSide::BOTH.map(|side| self.clusters.rewind(side).filter(|rewind| row.stored <= rewind.until))
    }

    /// Returns the agreed state, both versions, and the changes that a rewind overrules.
    async fn inspect(
        &self,
        key: &ObjectKey,
        row: &Row,
        is_written: [bool; 2],
    ) -> Result<(Agreed, [Version; 2], Vec<Loss>), Problem> {
        let rewinds = self.rewinds(row);
        let mut agreed = match &row.pending {
            Some((step, rid)) if rewinds[step.side as usize].is_none() => {
                self.recover(key, &row.agreed, step, *rid).await?
            }
            Some((step, _)) => self.guess(key, &row.agreed, step).await?,
            None => row.agreed.clone(),
        };
        let local = self.clusters.read(SyncSide::Local, key, None).await?;
        let agreed_here = agreed.stamp(SyncSide::Local);
        if local.value.is_none() && agreed.base != Base::Absent && local.overdue_ms(agreed_here).is_none() {
            agreed.times.is_displaced |=
                self.clusters.expired_in_downtime(key).await?.is_some_and(|put| put > agreed_here.written);
        }
        let similar = if let Base::Object(base) = &agreed.base { Some(base) } else { local.value.as_ref() };
        let site = self.clusters.read(SyncSide::Site, key, similar).await?;
        let versions = [local, site];
        let mut overruled = Vec::new();
        for (side, rewind) in SyncSide::BOTH.into_iter().zip(rewinds) {
            let version = &versions[side as usize];
            let settled = row.settled.map(|marks| marks[side as usize]);
            match rewind.filter(|_| row.stored > 0 || !is_written[side as usize]) {
                Some(rewind) => {
                    let mark = if row.stored == 0 {
                        rewind.seen(&key.object)
                    } else {
                        settled.or(agreed.times.site)
                    };
                    let is_included =
                        side == SyncSide::Site && rewind.includes_base(&key.object, mark, &mut agreed);
                    overruled.extend(rewind.rebase(side, is_included, &mut agreed, &versions));
                }
                // A row of version 0.3 has a deadline by the wall clock, and no commit time.
                None if version.value.is_some()
                    && settled.is_some_and(|mark| covers(mark, version.changed()))
                    && agreed.stamp(side).written == 0 =>
                {
                    agreed.set_stamp(side, version.stamp);
                }
                None => {}
            }
        }
        overruled.retain(|loss| self.rules.source() != Some(loss.side));
        Ok((agreed, versions, overruled))
    }

    /// Returns the agreed state after a pending write. One that is not found is sent again, because it could
    /// otherwise arrive later.
    async fn recover(
        &self,
        key: &ObjectKey,
        before: &Agreed,
        step: &Step,
        rid: Uuid,
    ) -> Result<Agreed, Problem> {
        let mut search = self.clusters.search(key, step).await?;
        // Without the history, an absent key may have been written and deleted since.
        let is_open =
            search == Search::NotFound || (search == Search::NotRetained && step.if_revision.is_some());
        if is_open && self.rules.source() != Some(step.side) {
            search = match self.clusters.write(key, step, rid, None).await? {
                Written::Done(_, time) => Search::Found(time),
                Written::Outdated | Written::Dropped | Written::Refused(_) => {
                    self.clusters.search(key, step).await?
                }
            };
        }
        match search {
            Search::Found(time) => Ok(step.applied(step.stamp_at(time))),
            Search::NotFound => Ok(before.clone()),
            Search::NotRetained => self.guess(key, before, step).await,
        }
    }

    /// Like [`Reconciler::recover`], without a history.
    async fn guess(&self, key: &ObjectKey, before: &Agreed, step: &Step) -> Result<Agreed, Problem> {
        Ok(match self.clusters.read(step.side, key, step.value.as_ref()).await? {
            now if now.value == step.value => step.applied(now.stamp),
            _ => {
                let mut agreed = Agreed { is_doubtful: true, ..before.clone() };
                agreed.times.site.take_if(|_| step.side == SyncSide::Site);
                agreed
            }
        })
    }
}

fn covers(settled: Mark, change: Mark) -> bool {
    settled.incarnation == change.incarnation && settled.revision >= change.revision
}

#[cfg(test)]
mod tests;
