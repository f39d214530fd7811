//! Makes one key equal on both sides. May be interrupted at any point.
//!
//! Each write is recorded before it is sent, and its outcome is found out before the key is merged again. Otherwise
//! a write whose reply was lost would look like a change by the other side, and could undo a later one.

use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::merge::{Base, Loss};
use super::plan::{Agreed, Deletes, Mark, Step, Version, plan};
use super::side::SyncSide;
use crate::problem::Problem;

/// Number of writes after which a key that keeps changing is left for later.
const WRITES: usize = 6;

/// What the sync stores about a key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Row {
    agreed: Agreed,
    /// The write that may have been sent, with its request id.
    pending: Option<(Step, Uuid)>,
    /// The points at which both sides were equal.
    settled: Option<[Mark; 2]>,
}

pub(super) enum Written {
    Done(Version),
    /// The condition did not hold.
    Outdated,
    Refused(Problem),
}

/// Whether the history has a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    Found { deadline: u64 },
    NotFound,
    NotRetained,
}

/// Both clusters, real or simulated. After an error, the outcome of a call is unknown.
pub(super) trait Clusters {
    async fn read(&self, side: SyncSide, key: &ObjectKey) -> Result<Version, Problem>;
    async fn entries(&self, side: SyncSide, object: &ObjectId) -> Result<Vec<ObjectKey>, Problem>;
    /// Fails if the side has lost data since the rows were written.
    async fn confirm(&self, side: SyncSide) -> Result<(), Problem>;
    async fn write(&self, key: &ObjectKey, step: &Step, rid: Uuid) -> Result<Written, Problem>;
    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem>;
    async fn load(&self, key: &ObjectKey) -> Result<Row, Problem>;
    async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem>;
    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem>;
}

pub(super) struct Reconciler<'a, C> {
    pub(super) clusters: &'a C,
    pub(super) prefer: SyncSide,
}

impl<C: Clusters> Reconciler<'_, C> {
    /// Like [`Reconciler::settle`], unless the key was equal after the last known change of each side.
    pub(super) async fn changed(&self, key: &ObjectKey, changes: [Mark; 2]) -> Result<bool, Problem> {
        let covers = |(settled, change): (Mark, Mark)| {
            settled.incarnation == change.incarnation && settled.revision >= change.revision
        };
        let row = self.clusters.load(key).await?;
        if row.settled.is_some_and(|settled| settled.into_iter().zip(changes).all(covers)) {
            return Ok(true);
        }
        self.settle(key, row).await
    }

    /// Returns whether both sides became equal. The keys of one object must not be settled concurrently.
    async fn settle(&self, key: &ObjectKey, mut row: Row) -> Result<bool, Problem> {
        let mut agreed = self.recover(key, &row).await?;
        let (mut versions, mut is_confirmed) = (self.read_both(key).await?, [false; 2]);
        let mut outcome = Ok(false);
        for _ in 0..WRITES {
            let Some(deletes) = self.judge_delete(key, &agreed, &mut versions).await? else { break };
            let Some((step, losses)) = plan(&agreed, &versions, self.prefer, deletes) else {
                let deadlines = versions.each_ref().map(|version| version.deadline);
                agreed = Agreed { base: Base::of(versions[0].value.as_ref()), deadlines, is_doubtful: false };
                outcome = Ok(true);
                break;
            };
            let (side, rid) = (step.side, Uuid::new_v4());
            if !std::mem::replace(&mut is_confirmed[side.other() as usize], true) {
                self.clusters.confirm(side.other()).await?;
            }
            for loss in &losses {
                self.clusters.list(key, loss).await?;
            }
            row = Row { agreed: agreed.clone(), pending: Some((step.clone(), rid)), settled: None };
            self.clusters.save(key, &row).await?;
            match self.clusters.write(key, &step, rid).await? {
                Written::Done(version) => {
                    (agreed, versions[side as usize]) = (step.applied(version.deadline), version)
                }
                Written::Outdated => {
                    (versions[side as usize], is_confirmed[side as usize]) =
                        (self.clusters.read(side, key).await?, false)
                }
                Written::Refused(problem) => {
                    outcome = Err(problem);
                    break;
                }
            }
        }
        let is_settled = matches!(outcome, Ok(true)) && agreed.base != Base::Absent;
        let last =
            Row { agreed, pending: None, settled: is_settled.then(|| versions.map(|version| version.mark)) };
        if last != row {
            self.clusters.save(key, &last).await?;
        }
        outcome
    }

    async fn read_both(&self, key: &ObjectKey) -> Result<[Version; 2], Problem> {
        let site = self.clusters.read(SyncSide::Site, key).await?;
        Ok([self.clusters.read(SyncSide::Local, key).await?, site])
    }

    /// Returns the agreed state after the pending write. One that is not found is sent again, because it could
    /// otherwise arrive later.
    async fn recover(&self, key: &ObjectKey, row: &Row) -> Result<Agreed, Problem> {
        let Some((step, rid)) = &row.pending else { return Ok(row.agreed.clone()) };
        let mut search = self.clusters.search(key, step).await?;
        // Without the history, an absent key may have been written and deleted since.
        if search == Search::NotFound || (search == Search::NotRetained && step.if_revision.is_some()) {
            search = match self.clusters.write(key, step, *rid).await? {
                Written::Done(Version { deadline, .. }) => Search::Found { deadline },
                Written::Outdated | Written::Refused(_) => self.clusters.search(key, step).await?,
            };
        }
        Ok(match search {
            Search::Found { deadline } => step.applied(deadline),
            Search::NotFound => row.agreed.clone(),
            Search::NotRetained => match self.clusters.read(step.side, key).await? {
                now if now.value == step.value => step.applied(now.deadline),
                _ => Agreed { is_doubtful: true, ..row.agreed.clone() },
            },
        })
    }

    /// The delete of an object's own value takes its entries along. So the entries follow the fate of a value that
    /// survives, and the value survives with any entry that does. Returns `None` if the object keeps changing.
    async fn judge_delete(
        &self,
        key: &ObjectKey,
        agreed: &Agreed,
        versions: &mut [Version; 2],
    ) -> Result<Option<Deletes>, Problem> {
        let undo_if = |survives| Some(if survives { Deletes::Undo } else { Deletes::Follow });
        let kept = match (&agreed.base, &versions[0].value, &versions[1].value) {
            (Base::Absent, ..) | (_, None, None) | (_, Some(_), Some(_)) => return Ok(undo_if(false)),
            (_, Some(_), None) => SyncSide::Local,
            (_, None, Some(_)) => SyncSide::Site,
        };
        if key.entry.is_some() {
            let own = ObjectKey { object: key.object.clone(), entry: None };
            let agreed = self.recover(&own, &self.clusters.load(&own).await?).await?;
            if agreed.base == Base::Absent {
                return Ok(undo_if(false));
            }
            let next = plan(&agreed, &self.read_both(&own).await?, self.prefer, Deletes::Follow);
            return Ok(undo_if(
                next.is_some_and(|(step, _)| step.side != kept && step.if_revision.is_none()),
            ));
        }
        let entries = self.clusters.entries(kept, &key.object).await?;
        if entries.is_empty() {
            return Ok(undo_if(false));
        }
        for entry in &entries {
            if !Box::pin(self.settle(entry, self.clusters.load(entry).await?)).await? {
                return Ok(None);
            }
        }
        // Read before the list, so that the condition of the delete covers an entry that is added later.
        versions[kept as usize] = self.clusters.read(kept, key).await?;
        let survives = !self.clusters.entries(kept, &key.object).await?.is_empty();
        self.clusters.confirm(kept).await?;
        Ok(undo_if(survives))
    }
}

#[cfg(test)]
mod tests;
