//! The sync of one robot in the model.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use odgm_shard_protocol::model::clock::unix_ms;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use rand::RngExt;
use uuid::Uuid;

use super::world::{Fault, KEYS, SITE, World, killed};
use crate::problem::Problem;
use crate::sync::merge::Loss;
use crate::sync::plan::Step;
use crate::sync::reconcile::{Clusters, Outcome, Reconciler, Row, Search, Written};
use crate::sync::record::Followed;
use crate::sync::rewind::Rewind;
use crate::sync::side::SyncSide;
use crate::sync::version::{Mark, Uptime, Version};

pub(super) struct Robot<'a> {
    world: &'a RefCell<World>,
    /// The indexes of its cluster and of the site.
    at: [usize; 2],
    /// Where each side was when the sync first met it.
    met: [Mark; 2],
    record: RefCell<[Followed; 2]>,
    rows: RefCell<BTreeMap<ObjectKey, Row>>,
    saves: Cell<u64>,
    /// The keys that were settled since the last rewind.
    rebased: BTreeSet<ObjectKey>,
}

impl<'a> Robot<'a> {
    pub(super) fn new(world: &'a RefCell<World>, own: usize) -> Self {
        let at = [own, SITE];
        let met = at.map(|at| world.borrow().clusters[at].mark());
        let record = at.map(|at| {
            let mut followed = Followed::default();
            followed.update(&world.borrow().clusters[at].identity());
            followed
        });
        Robot {
            world,
            at,
            met,
            record: record.into(),
            rows: RefCell::default(),
            saves: Cell::new(0),
            rebased: BTreeSet::new(),
        }
    }

    pub(super) fn turn(&mut self, key: &ObjectKey) -> Result<Outcome, Problem> {
        let world = self.world.borrow();
        let mut changes = [Mark::default(); 2];
        for (side, followed) in self.record.get_mut().iter_mut().enumerate() {
            let cluster = &world.clusters[self.at[side]];
            if cluster.mark().incarnation != self.met[side].incarnation {
                followed.rewind_to(&cluster.identity(), self.saves.get());
                followed.update(&cluster.identity());
                self.met[side] = cluster.mark();
                self.rebased.clear();
                self.rows.get_mut().retain(|_, _| !world.has(Fault::Forgetful));
            }
            let last = cluster.history.iter().rposition(|(changed, ..)| changed == key);
            changes[side] = Mark { revision: last.map_or(0, |at| at as u64 + 1), ..cluster.mark() };
        }
        if self.rebased.len() == KEYS.len() || world.has(Fault::Forgetful) {
            self.record.get_mut().iter_mut().for_each(|followed| followed.rewind = None);
        }
        let reconciler = Reconciler { clusters: &*self, rules: world.setup.rules };
        drop(world);
        let is_written = [0, 1].map(|side| changes[side].revision > self.met[side].revision);
        let outcome = reconciler.changed(key, changes, is_written).now_or_never().unwrap()?;
        self.rebased.extend(
            matches!(outcome, Outcome::Equal(_) | Outcome::Left | Outcome::Extra).then(|| key.clone()),
        );
        Ok(outcome)
    }

    fn call<T>(&self, call: impl FnOnce(&mut World) -> T) -> Result<T, Problem> {
        let world = &mut *self.world.borrow_mut();
        let result = call(world);
        world.disturb().map(|()| result)
    }

    fn is_replaced(&self, world: &World, side: SyncSide) -> bool {
        world.clusters[self.at[side as usize]].mark().incarnation != self.met[side as usize].incarnation
    }
}

impl Clusters for Robot<'_> {
    async fn read(&self, side: SyncSide, key: &ObjectKey, _: Option<&Value>) -> Result<Version, Problem> {
        self.call(|world| {
            let mut version = world.clusters[self.at[side as usize]].version(key);
            if world.has(Fault::BlindToExpiry) {
                version.now_ms = unix_ms(version.stamp.written);
            }
            // The reply names the incarnation.
            if self.is_replaced(world, side) { Err(killed()) } else { Ok(version) }
        })?
    }

    async fn entries(&self, side: SyncSide, _: &ObjectId) -> Result<Vec<ObjectKey>, Problem> {
        self.call(|world| {
            world.clusters[self.at[side as usize]]
                .values
                .keys()
                .filter(|key| key.entry.is_some())
                .cloned()
                .collect()
        })
    }

    async fn confirm(&self, side: SyncSide) -> Result<(), Problem> {
        self.call(|world| if self.is_replaced(world, side) { Err(killed()) } else { Ok(()) })?
    }

    async fn write(
        &self,
        key: &ObjectKey,
        step: &Step,
        rid: Uuid,
        _: Option<&Value>,
    ) -> Result<Written, Problem> {
        let at = self.at[step.side as usize];
        self.call(|world| {
            if self.is_replaced(world, step.side) {
                return Err(killed());
            } else if !world.is_calm && world.random.random_ratio(1, 8) {
                world.delayed.push((at, key.clone(), step.clone(), rid));
                return Err(killed());
            }
            Ok(world.write(at, key, step, rid))
        })?
    }

    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem> {
        self.call(|world| {
            let cluster = &world.clusters[self.at[step.side as usize]];
            if step.after.revision < cluster.compacted || step.after.incarnation != cluster.mark().incarnation
            {
                return Search::NotRetained;
            }
            let mut changes = cluster.history[step.after.revision as usize..].iter();
            changes
                .find(|(changed, value, _)| (changed, value) == (key, &step.value))
                .map_or(Search::NotFound, |(.., time)| Search::Found(*time))
        })
    }

    async fn load(&self, key: &ObjectKey) -> Result<Row, Problem> {
        self.call(|_| self.rows.borrow().get(key).cloned().unwrap_or_default())
    }

    async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem> {
        self.saves.update(|saves| saves + 1);
        self.call(|_| {
            drop(self.rows.borrow_mut().insert(key.clone(), Row { stored: self.saves.get(), ..row.clone() }))
        })
    }

    async fn forget(&self, key: &ObjectKey, marks: [Mark; 2]) -> Result<(), Problem> {
        let deleted = marks[1].revision.max(self.record.borrow()[1].deleted[0]);
        self.record.borrow_mut()[1].deleted[0] = deleted;
        self.call(|_| drop(self.rows.borrow_mut().remove(key)))
    }

    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem> {
        self.call(|world| world.log.listed.push((key.clone(), loss.clone())))
    }

    fn rewind(&self, side: SyncSide) -> Option<Rewind> {
        self.record.borrow()[side as usize].rewind.clone()
    }

    fn share(&self, _: &ObjectKey) {}

    fn reserve(&self, _: &ObjectId) -> bool {
        let world = &mut *self.world.borrow_mut();
        world.is_calm || world.random.random_ratio(9, 10)
    }

    async fn is_site_complete(&self) -> Result<bool, Problem> {
        self.call(|world| !self.record.borrow()[1].is_unrelated && !world.clusters[SITE].values.is_empty())
    }

    fn is_past_retention(&self, _: &ObjectKey, _: u64) -> bool {
        false
    }

    async fn expired_in_downtime(&self, _: &ObjectKey) -> Result<Option<u64>, Problem> {
        Ok(None)
    }

    fn now(&self) -> Uptime {
        Uptime { boot: 1, ms: self.world.borrow().elapsed_ms }
    }
}
