//! A model of two busy machines that saturate one link in both directions.

use std::collections::VecDeque;
use std::time::Duration;

use super::{LEAST_RATE, Window};

const STEP: Duration = Duration::from_micros(100);
const SECONDS: u32 = 10;

#[derive(Clone, Copy)]
struct Model {
    /// Bytes per second in each direction.
    rate: f64,
    /// Maximum length of a phase; each machine alternates between running and being paused.
    pause: Duration,
    /// Mean extra latency of each hop.
    late: Duration,
    /// Whether the second machine also sends.
    both: bool,
}

enum Item {
    Bytes,
    Mark(u64),
    Taken(u64),
}

#[derive(Default)]
struct Side {
    window: Window,
    /// Time at which the link finishes transmitting everything sent so far.
    free: Duration,
    coming: VecDeque<(Duration, Item)>,
    stands: bool,
    turn: Duration,
    carried: usize,
    /// Queueing delay that a heartbeat would have seen at each step.
    waits: Vec<Duration>,
}

struct Run {
    model: Model,
    sides: [Side; 2],
    random: u64,
}

impl Run {
    /// Returns a random number between 0 and 1.
    fn random(&mut self) -> f64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn put(&mut self, from: usize, bytes: usize, now: Duration, item: Item) {
        let late = self.model.late.mul_f64(-(1.0 - self.random()).ln());
        let free = self.sides[from].free.max(now) + Duration::from_secs_f64(bytes as f64 / self.model.rate);
        self.sides[from].free = free;
        let coming = &mut self.sides[1 - from].coming;
        // Items arrive in order.
        let at = coming.back().map_or(Duration::ZERO, |last| last.0).max(free + late);
        coming.push_back((at, item));
    }

    fn step(&mut self, me: usize, now: Duration) {
        if now >= self.sides[me].turn {
            let turn = now + self.model.pause.mul_f64(self.random());
            let side = &mut self.sides[me];
            (side.turn, side.stands) = (turn, !side.stands && !self.model.pause.is_zero());
        }
        if self.sides[me].stands {
            return;
        }
        while self.sides[me].coming.front().is_some_and(|(at, _)| *at <= now) {
            let (_, item) = self.sides[me].coming.pop_front().expect("the queue is not empty");
            match item {
                Item::Bytes => {}
                Item::Mark(number) => self.put(me, 100, now, Item::Taken(number)),
                Item::Taken(number) => self.sides[me].window.taken(number, now),
            }
        }
        while me == 0 || self.model.both {
            let side = &mut self.sides[me];
            let Ok(bytes) = side.window.available(now) else { break };
            side.carried += bytes;
            let item = side.window.send(bytes, now).map_or(Item::Bytes, Item::Mark);
            self.put(me, bytes, now, item);
        }
        let side = &mut self.sides[me];
        side.waits.push(side.free.saturating_sub(now));
    }
}

impl Model {
    /// Returns the link utilization and the 95th percentile of the heartbeat delay.
    fn run(self) -> (f64, Duration) {
        let mut run = Run { model: self, sides: Default::default(), random: 7 };
        let mut now = Duration::from_secs(1);
        while now < Duration::from_secs(1) + Duration::from_secs(1) * SECONDS {
            run.step(0, now);
            run.step(1, now);
            now += STEP;
        }
        let [mut first, _] = run.sides;
        first.waits.sort_unstable();
        let wait = first.waits[first.waits.len() * 95 / 100];
        (first.carried as f64 / self.rate / f64::from(SECONDS), wait)
    }
}

/// Late acknowledgements can mean a slow link with a short queue, or a fast link between slow machines.
/// Heartbeats must get through in both cases.
#[test]
fn heartbeats_pass_on_a_slow_link_between_busy_machines() {
    for (pause, late) in [(0, 0), (5, 0), (20, 0), (60, 0), (0, 3), (0, 10), (20, 3)] {
        for both in [false, true] {
            let (pause, late) = (Duration::from_millis(pause), Duration::from_millis(late));
            let (used, wait) = Model { rate: LEAST_RATE as f64, pause, late, both }.run();
            let case = format!("pause {pause:?}, latency {late:?}, both directions: {both}");
            assert!(wait < Duration::from_millis(60), "{wait:?}: {case}");
            assert!(used > 0.5, "{used}: {case}");
        }
    }
}

#[test]
fn fast_link_between_busy_machines_is_not_mistaken_for_a_slow_one() {
    for (pause, late) in [(20, 0), (60, 0), (0, 3)] {
        let (pause, late) = (Duration::from_millis(pause), Duration::from_millis(late));
        let (used, _) = Model { rate: 1.25e8, pause, late, both: true }.run();
        assert!(used > 0.2, "{used}: pause {pause:?}, latency {late:?}");
    }
}
