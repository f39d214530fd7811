//! How much earlier than in true time a deadline may pass, given what the clocks and leaders did while it was pending.
//!
//! Each allowance is one exception of docs/internals/behavior/clocks.md, Clocks and expiry. An *offset* is the distance of
//! a clock from true time, in seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::life::Life;
use super::runtime::START_UNIX_SECS;
use super::world;

/// Deadlines and the lengths of steps are whole milliseconds.
const ROUNDING: f64 = 0.002;
/// A wall clock that is less far ahead of log time counts as elapsed time.
const UNNOTICED: f64 = 1.0;

/// The history of the wall clocks, and of the leaders and log time of each group.
#[derive(Debug, Default)]
pub(crate) struct ClockFaults {
    walls: BTreeMap<u64, Vec<Wall>>,
    /// When each change was first applied, and the offset of its commit time then.
    commits: BTreeMap<u64, Vec<(Duration, f64)>>,
    elections: BTreeMap<u64, Vec<Election>>,
    /// The nodes and groups of the replicas that have applied no current change since they started.
    restarted: BTreeSet<(u64, u64)>,
}

/// The wall clock of a node until it is next set or changes its rate.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Wall {
    since: Duration,
    set: f64,
    drift: f64,
}

#[derive(Debug)]
struct Election {
    at: Duration,
    node: u64,
    is_restarted: bool,
}

/// How early a deadline may pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Allowance {
    pub(crate) early: Duration,
    /// Whether that is more than rounding and the rate of a clock explain.
    pub(crate) is_exception: bool,
}

impl Wall {
    fn offset(&self, at: Duration) -> f64 {
        self.set + self.drift * at.as_secs_f64()
    }
}

impl ClockFaults {
    /// Must be called by the replica's process.
    pub(super) fn started(&mut self, node: u64, group: u64) {
        let drift = Life::current().map_or(0.0, |life| life.rate() as f64 / 1e6 - 1.0);
        self.change(node, Wall { drift, ..self.wall(node) });
        self.restarted.insert((node, group));
    }

    pub(super) fn set(&mut self, node: u64, offset_ns: i64) {
        self.change(node, Wall { set: offset_ns as f64 / 1e9, ..self.wall(node) });
    }

    pub(super) fn elected(&mut self, node: u64, group: u64) {
        let election =
            Election { at: world::now(), node, is_restarted: self.restarted.contains(&(node, group)) };
        self.elections.entry(group).or_default().push(election);
    }

    pub(super) fn committed(&mut self, group: u64, time: u64) {
        self.commits.entry(group).or_default().push((world::now(), offset_of(time)));
    }

    pub(super) fn applied(&mut self, node: u64, group: u64, time: u64) {
        if (offset_of(time) - self.wall(node).offset(world::now())).abs() < UNNOTICED {
            self.restarted.remove(&(node, group));
        }
    }

    /// Returns the allowance of a deadline that was requested at `from`, until `to`.
    pub(super) fn allowance(&self, group: u64, from: Duration, to: Duration) -> Allowance {
        let walls = || self.walls.values().flatten().filter(|wall| wall.since <= to);
        let elections = self.elections.get(&group).map_or(&[][..], Vec::as_slice);
        let elections = &elections[..elections.partition_point(|election| election.at <= to)];
        let (earlier, during) = elections.split_at(elections.partition_point(|election| election.at < from));
        // A leader keeps the last reading of a clock that it no longer hears.
        let highest = self.highest_wall(earlier.last().map_or(from, |election| election.at), to);
        let lowest = walls().map(|wall| wall.offset(to)).fold(0.0, f64::min);
        let spread = highest - lowest;
        // No exception applies unless a wall clock is ahead of log time.
        let gap = |since| spread.min(highest - self.log_offsets(group, since, to).fold(highest, f64::min));
        // A leader whose own clock is outvoted follows one of the others, depending on which it hears.
        let leader = earlier.last().and_then(|election| self.walls.get(&election.node));
        let own = leader.and_then(|walls| walls.iter().rfind(|wall| wall.since <= to));
        let follows_one_clock = during.is_empty()
            && own.map_or(highest, |wall| wall.offset(to).max(highest)) - lowest < UNNOTICED
            && walls().all(|wall| wall.since < from || wall.set == 0.0);
        let mut exception = if follows_one_clock { 0.0 } else { gap(from).min(UNNOTICED) };
        for election in during {
            // A restarted replica takes any gap for downtime, and another one only what its predecessors lost.
            let lost = self.log_offsets(group, Duration::ZERO, election.at).fold(0.0, f64::max)
                - self.log_offsets(group, election.at, to).fold(highest, f64::min);
            if election.is_restarted || gap(election.at) < lost + UNNOTICED {
                exception = exception.max(gap(election.at));
            }
        }
        let rate = walls().map(|wall| wall.drift).fold(0.0, f64::max) * to.saturating_sub(from).as_secs_f64();
        let early = Duration::from_secs_f64(ROUNDING + rate + exception.max(0.0));
        Allowance { early, is_exception: exception > ROUNDING }
    }

    /// Returns the greatest offset in a period of the clocks that a majority does not outvote.
    fn highest_wall(&self, from: Duration, to: Duration) -> f64 {
        let offsets = |walls: &Vec<Wall>| -> Vec<f64> {
            let first = walls.partition_point(|wall| wall.since < from).saturating_sub(1);
            let walls = walls[first..].iter().take_while(|wall| wall.since <= to);
            walls.flat_map(|wall| [wall.offset(from), wall.offset(to)]).collect()
        };
        let nodes: Vec<_> = self.walls.values().map(offsets).collect();
        let counts = |offset: &f64| {
            nodes.iter().filter(|node| node.iter().any(|other| other + UNNOTICED >= *offset)).count() * 2
                > nodes.len()
        };
        nodes.iter().flatten().copied().filter(counts).reduce(f64::max).unwrap_or(0.0)
    }

    /// Returns the offsets of log time in a period, starting with the last one before it.
    fn log_offsets(&self, group: u64, from: Duration, to: Duration) -> impl Iterator<Item = f64> {
        let commits = self.commits.get(&group).map_or(&[][..], Vec::as_slice);
        let first = commits.partition_point(|(at, _)| *at < from).saturating_sub(1);
        commits[first..].iter().take_while(move |(at, _)| *at <= to).map(|(_, offset)| *offset)
    }

    fn wall(&self, node: u64) -> Wall {
        self.walls.get(&node).and_then(|walls| walls.last().copied()).unwrap_or_default()
    }

    fn change(&mut self, node: u64, wall: Wall) {
        let walls = self.walls.entry(node).or_default();
        if walls.last() != Some(&wall) {
            walls.push(Wall { since: world::now(), ..wall });
        }
    }
}

/// Returns the offset of a clock that now shows this NTP64 time.
fn offset_of(time: u64) -> f64 {
    time as f64 / (1_u64 << 32) as f64 - START_UNIX_SECS as f64 - world::now().as_secs_f64()
}
