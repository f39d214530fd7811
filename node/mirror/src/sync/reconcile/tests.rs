//! Runs the reconciler on a model of two clusters. Between any two of its calls, clients write, a delayed write
//! arrives, a side loses its data, or the sync is killed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use odgm_shard_protocol::object::Value;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::problem::{Retry, Side};

/// The keys of one object.
const KEYS: [&str; 3] = ["robot", "robot/arm", "robot/leg"];
const MEMBERS: [&str; 2] = ["a", "b"];

type Members = BTreeMap<String, u64>;

#[derive(Clone, Copy, PartialEq)]
enum Clients {
    /// Each side switches a member of its own between two numbers, so nothing conflicts.
    Owners,
    /// Both sides write unique numbers anywhere, and delete.
    Rivals,
    /// Histories and whole sides are lost too.
    RivalsWithLosses,
}

#[derive(Default)]
struct Cluster {
    values: BTreeMap<ObjectKey, Value>,
    /// The change with revision 1 comes first.
    history: Vec<(ObjectKey, Option<Value>)>,
    compacted: u64,
    requests: BTreeSet<Uuid>,
    was_wiped: bool,
}

impl Cluster {
    fn version(&self, key: &ObjectKey) -> Version {
        let (value, revision) = (self.values.get(key).cloned(), self.history.len() as u64);
        Version {
            revision: value.is_some().then_some(revision),
            value,
            mark: Mark { revision, ..Mark::default() },
            ..Version::default()
        }
    }

    fn set(&mut self, key: &ObjectKey, value: Option<Value>) {
        let is_hit =
            |other: &ObjectKey, _: &mut Value| value.is_none() && (other == key || key.entry.is_none());
        self.history.extend(self.values.extract_if(.., is_hit).map(|(key, _)| (key, None)));
        if let Some(value) = value {
            self.history.push((key.clone(), Some(value.clone())));
            self.values.insert(key.clone(), value);
        }
    }

    fn write(&mut self, key: &ObjectKey, step: &Step) -> Written {
        if self.version(key).revision != step.if_revision {
            return Written::Outdated;
        }
        self.set(key, step.value.clone());
        Written::Done(self.version(key))
    }

    fn members(&self, key: &ObjectKey) -> Members {
        self.values.get(key).map(|value| serde_json::from_slice(&value.payload).unwrap()).unwrap_or_default()
    }

    fn numbers(&self) -> BTreeSet<u64> {
        self.values.keys().flat_map(|key| self.members(key).into_values()).collect()
    }
}

struct World {
    random: StdRng,
    clients: Clients,
    is_calm: bool,
    sides: [Cluster; 2],
    rows: BTreeMap<ObjectKey, Row>,
    delayed: Vec<(ObjectKey, Step, Uuid)>,
    listed: Vec<(ObjectKey, Loss)>,
    /// The last number that a rival wrote.
    last: u64,
    /// The numbers that a client replaced or deleted, and those that were only on a side that was wiped.
    superseded: BTreeSet<u64>,
    wiped: BTreeSet<u64>,
    /// What the owners wrote last.
    owned: BTreeMap<ObjectKey, Members>,
}

impl World {
    fn disturb(&mut self) -> Result<(), Problem> {
        let (side, has_losses) = (self.random.random_range(0..2), self.clients == Clients::RivalsWithLosses);
        match self.random.random_range(0..400) {
            _ if self.is_calm => {}
            0..24 => self.client(side),
            24..32 => self.deliver(),
            32..44 => return Err(killed()),
            44..52 if has_losses => self.sides[side].compacted = self.sides[side].history.len() as u64,
            52 if has_losses => {
                self.wiped.extend(&self.sides[side].numbers() - &self.sides[1 - side].numbers());
                self.sides[side] = Cluster { was_wiped: true, ..Cluster::default() };
                self.delayed.clear();
            }
            _ => {}
        }
        Ok(())
    }

    fn deliver(&mut self) {
        if let Some((key, step, rid)) = self.delayed.pop()
            && self.sides[step.side as usize].requests.insert(rid)
        {
            self.sides[step.side as usize].write(&key, &step);
        }
    }

    fn client(&mut self, side: usize) {
        let (key, cluster) = (KEYS[self.random.random_range(0..3)].parse().unwrap(), &mut self.sides[side]);
        let (before, mut members) = (cluster.numbers(), cluster.members(&key));
        let (member, choice) = (MEMBERS[self.random.random_range(0..2)], self.random.random_range(0..6));
        match (self.clients, choice) {
            (Clients::Owners, _) => {
                members.insert(MEMBERS[side].into(), choice % 2);
                self.owned.entry(key.clone()).or_default().insert(MEMBERS[side].into(), choice % 2);
            }
            (_, 0) => members.clear(),
            (_, 1) => drop(members.remove(member)),
            _ => {
                self.last += 1;
                members.insert(member.into(), self.last);
            }
        }
        let payload = serde_json::to_vec(&members).unwrap().into();
        cluster.set(&key, (!members.is_empty()).then(|| Value { payload, ..Value::default() }));
        self.superseded.extend(&before - &cluster.numbers());
    }
}

fn killed() -> Problem {
    Side::Local.problem(Retry::Always, "killed")
}

struct Model(RefCell<World>);

impl Model {
    fn call<T>(&self, call: impl FnOnce(&mut World) -> T) -> Result<T, Problem> {
        let world = &mut *self.0.borrow_mut();
        let result = call(world);
        world.disturb().map(|()| result)
    }
}

impl Clusters for Model {
    async fn read(&self, side: SyncSide, key: &ObjectKey) -> Result<Version, Problem> {
        self.call(|world| world.sides[side as usize].version(key))
    }

    async fn entries(&self, side: SyncSide, _: &ObjectId) -> Result<Vec<ObjectKey>, Problem> {
        self.call(|world| {
            world.sides[side as usize].values.keys().filter(|key| key.entry.is_some()).cloned().collect()
        })
    }

    async fn confirm(&self, side: SyncSide) -> Result<(), Problem> {
        self.call(|world| if world.sides[side as usize].was_wiped { Err(killed()) } else { Ok(()) })?
    }

    async fn write(&self, key: &ObjectKey, step: &Step, rid: Uuid) -> Result<Written, Problem> {
        self.call(|world| {
            let cluster = &mut world.sides[step.side as usize];
            // The write names its incarnation.
            if cluster.was_wiped {
                return Err(killed());
            }
            if !world.is_calm && world.random.random_ratio(1, 8) {
                world.delayed.push((key.clone(), step.clone(), rid));
                return Err(killed());
            }
            cluster.requests.insert(rid);
            Ok(cluster.write(key, step))
        })?
    }

    async fn search(&self, key: &ObjectKey, step: &Step) -> Result<Search, Problem> {
        self.call(|world| {
            let (cluster, after) = (&world.sides[step.side as usize], step.after.revision);
            match cluster
                .history
                .get(after as usize..)
                .filter(|_| after >= cluster.compacted && !cluster.was_wiped)
            {
                Some(changes) if changes.contains(&(key.clone(), step.value.clone())) => {
                    Search::Found { deadline: 0 }
                }
                Some(_) => Search::NotFound,
                None => Search::NotRetained,
            }
        })
    }

    async fn load(&self, key: &ObjectKey) -> Result<Row, Problem> {
        self.call(|world| world.rows.get(key).cloned().unwrap_or_default())
    }

    async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem> {
        self.call(|world| drop(world.rows.insert(key.clone(), row.clone())))
    }

    async fn list(&self, key: &ObjectKey, loss: &Loss) -> Result<(), Problem> {
        self.call(|world| world.listed.push((key.clone(), loss.clone())))
    }
}

/// Returns the world after the writes have stopped and both sides are equal.
fn run(seed: u64, clients: Clients) -> World {
    let model = Model(RefCell::new(World {
        random: StdRng::seed_from_u64(seed),
        clients,
        is_calm: false,
        sides: Default::default(),
        rows: BTreeMap::new(),
        delayed: Vec::new(),
        listed: Vec::new(),
        last: 0,
        superseded: BTreeSet::new(),
        wiped: BTreeSet::new(),
        owned: BTreeMap::new(),
    }));
    let reconciler = Reconciler { clusters: &model, prefer: SyncSide::BOTH[seed as usize % 2] };
    for turn in 0..39 {
        let (mut world, key) = (model.0.borrow_mut(), KEYS[turn % 3].parse().unwrap());
        world.is_calm = turn >= 30;
        if world.sides.each_mut().map(|side| std::mem::take(&mut side.was_wiped)).contains(&true) {
            world.rows.clear();
        }
        (0..5).for_each(|_| drop(world.disturb()));
        while turn == 33 && !world.delayed.is_empty() {
            world.deliver();
        }
        let changes = world.sides.each_ref().map(|side| {
            let revision =
                side.history.iter().rposition(|(changed, _)| *changed == key).map_or(0, |at| at as u64 + 1);
            Mark { revision, ..Mark::default() }
        });
        drop(world);
        let outcome = reconciler.changed(&key, changes).now_or_never().unwrap();
        assert!(turn < 30 || outcome.unwrap(), "seed {seed}");
    }
    let world = model.0.into_inner();
    assert_eq!(world.sides[0].values, world.sides[1].values, "seed {seed}");
    world
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("ODGM_SYNC_SEEDS").map_or(500, |seeds| seeds.parse().unwrap())
}

#[test]
fn sides_that_write_their_own_members_never_conflict_or_lose_a_write() {
    for seed in seeds() {
        let world = run(seed, Clients::Owners);
        assert_eq!(world.listed, [], "seed {seed}");
        world
            .owned
            .iter()
            .for_each(|(key, members)| assert_eq!(world.sides[0].members(key), *members, "seed {seed}"));
    }
}

#[test]
fn every_change_is_present_superseded_or_listed() {
    for (seed, clients) in
        seeds().flat_map(|seed| [(seed, Clients::Rivals), (seed, Clients::RivalsWithLosses)])
    {
        let World { sides: [side, _], listed, last, superseded, wiped, .. } = run(seed, clients);
        let texts =
            listed.iter().flat_map(|(_, loss)| &loss.value).flat_map(|value| str::from_utf8(&value.payload));
        let lost: BTreeSet<u64> =
            texts.flat_map(|text| text.split(|it: char| !it.is_ascii_digit())).flat_map(str::parse).collect();
        let present = side.numbers();
        for number in 1..=last {
            assert!(
                [&present, &superseded, &lost, &wiped].iter().any(|set| set.contains(&number)),
                "seed {seed}: {number} is lost"
            );
        }
        // Uniting brings back what was deleted.
        for key in side.values.keys().filter(|_| clients == Clients::Rivals) {
            let has_returned = side.members(key).values().any(|number| superseded.contains(number));
            assert!(
                !has_returned || listed.iter().any(|(other, _)| other == key),
                "seed {seed}: a change of {key} was undone"
            );
        }
    }
}
