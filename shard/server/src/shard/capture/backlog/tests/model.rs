//! A leader and its successor receive the samples of one key at different times. The last write must win, whatever the
//! successor's clock shows.

use super::*;
use crate::shard::capture::wildcard::Page;

type State = Option<Value>;
/// A value, and whether its key has wildcards.
type Published = (State, bool);

const LEADER: usize = 0;
const SUCCESSOR: usize = 1;
const START: u64 = 1 << 20;

struct Model {
    capture: Arc<Capture>,
    key: ObjectKey,
    budget: Arc<Budget>,
    backlogs: [Backlog; 2],
    /// The samples and the changes on their way to the successor.
    samples: VecDeque<Published>,
    changes: VecDeque<AppliedChange>,
    /// The commit time of the last change that the successor has applied.
    applied: u64,
    skew: i64,
    time: u64,
    stored: (State, u64),
}

impl Model {
    fn new(capture: &Arc<Capture>, skew: i64) -> Self {
        Model {
            capture: capture.clone(),
            key: capture.stored_key("fleet/door").unwrap(),
            budget: Budget::new(1 << 10),
            backlogs: Default::default(),
            samples: VecDeque::new(),
            changes: VecDeque::new(),
            applied: 0,
            skew,
            time: START,
            stored: (None, 0),
        }
    }

    fn tick(&mut self) -> Duration {
        self.time += 1;
        Duration::from_micros(self.time)
    }

    fn receive(&mut self, replica: usize, (value, is_wildcard): Published) {
        let (uptime, skew) = (self.tick(), if replica == LEADER { 0 } else { self.skew });
        let arrival = Arrival { uptime, wall: self.time.saturating_add_signed(skew).max(self.applied) };
        let reservation = self.budget.reserve(1);
        if !is_wildcard {
            let sample = HeldSample::new(&self.capture, self.key.clone(), value, arrival);
            return self.backlogs[replica].add(HeldSample { reservation, ..sample });
        }
        let wildcard = Wildcard {
            capture: self.capture.clone(),
            keys: "fleet/*".try_into().unwrap(),
            earlier: None,
            fingerprint: fingerprint(value.as_ref()),
            value,
            arrival,
            sent: None,
            until: (replica == SUCCESSOR).then_some(arrival.wall),
            after: None,
            _reservation: Arc::new(reservation.unwrap()),
        };
        self.backlogs[replica].add_wildcard(wildcard, true);
    }

    fn commit(&mut self, value: State, origin: Origin) {
        self.tick();
        self.changes.push_back(AppliedChange {
            key: self.key.clone(),
            fingerprint: (origin != Origin::Command).then(|| fingerprint(value.as_ref())),
            origin,
            is_delete: value.is_none(),
            time: self.time,
            committed_by: None,
            may_follow_sample: true,
        });
        self.stored = (value, self.time);
    }

    fn read_page(&mut self, replica: usize) {
        if self.backlogs[replica].next_wildcard(Duration::MAX).is_some() {
            let keys = self.stored.0.iter().map(|_| (self.key.clone(), self.stored.1)).collect();
            self.backlogs[replica].add_page(Page { keys, next: None });
        }
    }

    /// Runs one round of a serving replica, and returns whether it holds more.
    fn write(&mut self, replica: usize) -> bool {
        let now = self.tick();
        self.read_page(replica);
        for Taken { number, step, is_expanded, .. } in
            self.backlogs[replica].take_due(Duration::MAX, now, |_| true)
        {
            let value = if let Step::Put { value, .. } = step { Some(value) } else { None };
            self.commit(value, if is_expanded { Origin::Wildcard } else { Origin::Sample });
            self.backlogs[replica].settle(number, now);
        }
        self.backlogs[replica].len() > 0
    }

    fn deliver_sample(&mut self) -> bool {
        self.samples.pop_front().map(|sample| self.receive(SUCCESSOR, sample)).is_some()
    }

    fn deliver_change(&mut self) -> bool {
        let (Some(change), now) = (self.changes.pop_front(), self.tick()) else { return false };
        self.applied = change.time;
        self.backlogs[SUCCESSOR].limit_wildcards(change.time - 1);
        self.backlogs[SUCCESSOR].confirm(change, now);
        true
    }
}

/// Returns the schedule if it ends with a wrong value.
fn run(seed: u64, capture: &Arc<Capture>) -> Result<(), String> {
    let mut state = seed;
    let mut below = |bound: u64| {
        state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
        (state % bound) as usize
    };
    let mut model = Model::new(capture, [0, -3, 3, -10_000, 10_000][below(5)]);
    let (mut expected, mut schedule) = (None, Vec::new());
    // The leader fails at any point of the second phase.
    for (actions, steps) in [(8, below(40)), (6, below(8))] {
        for _ in 0..steps {
            let names = [
                "page",
                "write",
                "deliver sample",
                "deliver change",
                "sample",
                "sample",
                "wildcard",
                "command",
            ];
            let (action, text) = (names[below(actions)], [None, Some("open"), Some("shut")][below(3)]);
            schedule.push((action, text));
            match action {
                "page" => model.read_page(LEADER),
                "write" => _ = model.write(LEADER),
                "deliver sample" => _ = model.deliver_sample(),
                "deliver change" => _ = model.deliver_change(),
                "command" => {
                    // A wildcard that arrives after a later command wins (docs/build/capture.md).
                    while model.samples.iter().any(|(_, is_wildcard)| *is_wildcard) && model.deliver_sample()
                    {
                    }
                    while model.write(LEADER) {}
                    model.commit(text.map(value), Origin::Command);
                    expected = text;
                }
                _ => {
                    let published = (text.map(value), action == "wildcard");
                    expected = if published.1 { expected.and(text) } else { text };
                    model.samples.push_back(published.clone());
                    model.receive(LEADER, published);
                }
            }
        }
        schedule.push(("end of phase", None));
        while actions == 8 && model.write(LEADER) {}
        while model.deliver_sample() | model.deliver_change() {}
    }
    while model.write(SUCCESSOR) {}
    let is_right = model.stored.0 == expected.map(value);
    is_right.then_some(()).ok_or_else(|| format!("seed {seed}, skew {}: {schedule:?}", model.skew))
}

#[test]
fn the_last_write_wins_after_a_change_of_leader_with_any_clock() {
    let seeds = std::env::var("ODGM_MODEL_SEEDS").map_or(20_000, |seeds| seeds.parse().unwrap());
    let capture = Arc::new(Capture::new(&CaptureSpec::new("fleet/**")).unwrap());
    let wrong = Vec::from_iter((0..seeds).filter_map(|seed| run(seed, &capture).err()));
    assert!(
        wrong.is_empty(),
        "{} are wrong; the shortest: {:?}",
        wrong.len(),
        wrong.iter().min_by_key(|it| it.len())
    );
}

#[test]
fn the_last_write_wins_on_a_leader_in_every_short_schedule() {
    const STEPS: u32 = 6;
    let capture = Arc::new(Capture::new(&CaptureSpec::new("fleet/**")).unwrap());
    let actions = ["page", "write", "put", "delete", "put all", "delete all"];
    for number in 0..actions.len().pow(STEPS) {
        let schedule =
            Vec::from_iter((0..STEPS).map(|at| actions[number / actions.len().pow(at) % actions.len()]));
        let (mut model, mut expected) = (Model::new(&capture, 0), Some("first"));
        model.commit(expected.map(value), Origin::Command);
        for (action, text) in schedule.iter().zip(["a", "b", "c", "d", "e", "f"]) {
            let (text, is_wildcard) = (action.starts_with("put").then_some(text), action.ends_with("all"));
            match *action {
                "page" => model.read_page(LEADER),
                "write" => _ = model.write(LEADER),
                _ => {
                    expected = if is_wildcard { expected.and(text) } else { text };
                    model.receive(LEADER, (text.map(value), is_wildcard));
                }
            }
        }
        while model.write(LEADER) {}
        assert_eq!(model.stored.0, expected.map(value), "{schedule:?}");
    }
}
