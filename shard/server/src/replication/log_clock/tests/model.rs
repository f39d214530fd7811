//! Three clocks around one log, under seeded elections, restarts, lags and steps of a shared wall clock.
//!
//! *Steady time* is log time without its steps. A TTL is exact if steady time advances as real time does.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{HOUR, NOW, SECOND};
use crate::cluster::program::RECORDED_STEPS;
use crate::planted::{Bug, plant};
use crate::replication::log_clock::LogClock;
use crate::state::{ClockStep, Operation, Upkeep};

/// The data after an entry.
#[derive(Clone, Default)]
struct Entry {
    term: u64,
    time: u64,
    steps: Vec<ClockStep>,
    /// When it was stamped, in seconds of real time.
    stamped: u64,
}

impl Entry {
    /// Returns how far steady time is ahead of real time, in seconds.
    fn gain(&self) -> f64 {
        let skipped: u64 = self.steps.iter().map(|step| step.to - step.from).sum();
        (self.time - skipped - NOW) as f64 / SECOND as f64 - self.stamped as f64
    }
}

struct Group {
    /// The clock of each replica, and the index of its last applied entry.
    replicas: Vec<(LogClock, usize)>,
    log: Vec<Entry>,
    leader: usize,
    term: u64,
    seconds: u64,
    wall: u64,
}

impl Group {
    fn start(&self, applied: usize) -> (LogClock, usize) {
        let Entry { time, steps, .. } = &self.log[applied];
        let clock = LogClock::new(*time, steps, super::up(self.seconds), u32::MAX);
        clock.allow_formats(RECORDED_STEPS);
        (clock, applied)
    }

    fn pass(&mut self, seconds: u64) {
        self.seconds += seconds;
        self.wall += seconds * SECOND;
    }

    fn write(&mut self) {
        self.pass(1);
        let (clock, applied) = &mut self.replicas[self.leader];
        let (time, commands) = clock.stamp(self.wall, super::up(self.seconds));
        assert!(time >= self.wall.max(self.log[*applied].time));
        let mut steps = self.log[*applied].steps.clone();
        for command in commands {
            let Operation::Upkeep(Upkeep::ClockStep { from, to }) = command.operation else { unreachable!() };
            ClockStep { from, to }.append_to(&mut steps);
        }
        clock.confirm(time, &steps);
        *applied += 1;
        self.log.push(Entry { term: self.term, time, steps, stamped: self.seconds });
    }

    fn deliver(&mut self, replica: usize) {
        let (clock, applied) = &mut self.replicas[replica];
        for entry in &self.log[*applied + 1..] {
            clock.follow(entry.time, &entry.steps, Some(entry.term), (self.wall, super::up(self.seconds)));
        }
        *applied = self.log.len() - 1;
        clock.catch_up();
    }

    fn elect(&mut self, replica: usize) {
        self.deliver(replica);
        self.leader = replica;
        self.term += 1;
    }
}

/// Returns the log of a run in which the wall clock is set up to 8 times, each time by one of `steps` hours.
fn run(seed: u64, steps: &[i64]) -> Vec<Entry> {
    let mut random = StdRng::seed_from_u64(seed);
    let log = vec![Entry { time: NOW, ..Entry::default() }];
    let mut group = Group { replicas: Vec::new(), log, leader: 0, term: 1, seconds: 0, wall: NOW };
    group.replicas = (0..3).map(|_| group.start(0)).collect();
    for round in 0..160 {
        let replica = random.random_range(0..3);
        match random.random_range(0..6) {
            // A step that no running leader records cannot be told from downtime.
            _ if round % 20 == 0 && !steps.is_empty() => {
                group.write();
                let hours = steps[random.random_range(0..steps.len())];
                group.wall = group.wall.saturating_add_signed(hours * HOUR.cast_signed());
                group.write();
            }
            0 => group.pass(random.random_range(1..30)),
            1 => group.deliver(replica),
            2 => group.elect(replica),
            3 => {
                group.replicas[replica] = group.start(group.replicas[replica].1);
                group.elect(group.leader);
            }
            _ => group.write(),
        }
    }
    group.log
}

/// Returns the first seed in which a TTL would end early.
fn first_early_seed() -> Option<u64> {
    (0..500).find(|seed| {
        run(*seed, &[-2, -1, 1, 2]).windows(2).any(|pair| pair[1].gain() > pair[0].gain() + 0.01)
    })
}

#[test]
fn every_ttl_is_exact_unless_the_wall_clock_is_set_back() {
    for seed in 0..500 {
        assert!(
            run(seed, &[]).iter().all(|entry| entry.gain().abs() < 0.01 && entry.steps.is_empty()),
            "seed {seed}"
        );
        assert!(run(seed, &[1, 2]).iter().all(|entry| entry.gain().abs() < 0.01), "seed {seed}");
    }
}

#[test]
fn no_ttl_ends_early_however_the_wall_clock_is_set() {
    assert_eq!(first_early_seed(), None);
    for bug in [Bug::FollowerKeepsItsTime, Bug::UnrecordedSteps] {
        plant(Some(bug));
        assert!(first_early_seed().is_some(), "{bug:?}");
    }
    plant(None);
}
