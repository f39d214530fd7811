//! Decides when a client moves to another of its endpoints. It sends nothing and reads no clock.
//!
//! A request that is unserved after [`OVERDUE`] starts a [`Check`], during which the client probes the request's
//! partition: first through its own node, then through all. It moves only if another node reaches the partition and
//! its own still does not. A slow request, an election or an outage of all nodes therefore moves no client.

use std::time::Duration;

use odgm_shard_protocol::protocol::Code;

/// Age of a request, including its retries, at which a check starts.
pub const OVERDUE: Duration = Duration::from_millis(300);
/// Interval between the probes of a check. Earlier probes stay in flight.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the checks for a request that keeps waiting, or for a watch.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(750);
/// Duration of a check in which no node reaches the partition.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long only the client's own node is probed.
const HEAD_START: Duration = Duration::from_millis(300);
/// How long the own node may lag behind another, plus four round trips.
const GRACE: Duration = Duration::from_millis(500);
/// A move did not help if the next one results from a check that began within this time.
const FLAP_WINDOW: Duration = Duration::from_secs(2);
/// How often such moves double [`GRACE`].
const MAX_DOUBLINGS: u32 = 4;

/// Returns whether a refusal shows that the node reaches the serving replica.
pub fn is_served(code: Code) -> bool {
    !matches!(
        code,
        Code::NotLeader | Code::Unavailable | Code::Timeout | Code::NoCollection | Code::Forbidden
    )
}

/// The endpoint that a client uses, as an index into its list. All times come from one monotonic clock.
#[derive(Debug, Clone)]
pub struct Failover {
    current: usize,
    moved_at: Option<Duration>,
    /// The number of consecutive moves that did not help.
    flaps: u32,
}

/// The probes for one partition. Discard all checks after a move.
#[derive(Debug, Clone)]
pub struct Check {
    began: Duration,
    served: Vec<usize>,
    /// The earliest time that is four round trips after a served probe. The first probe alone is a poor measure,
    /// because it competes with the opening of the spare connections.
    grace_from: Option<Duration>,
}

/// The next step of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Probe through the current endpoint.
    ProbeCurrent,
    /// Probe through every endpoint.
    ProbeAll,
    /// The check is over.
    Stay,
    /// This endpoint is now the current one. Retry the requests in flight there, with their request ids.
    Move(usize),
}

impl Check {
    /// Starts a check.
    pub fn new(now: Duration) -> Self {
        Check { began: now, served: Vec::new(), grace_from: None }
    }

    /// Records that a probe got a sample, or a refusal that [`is_served`].
    pub fn served(&mut self, endpoint: usize, sent: Duration, now: Duration) {
        self.served.push(endpoint);
        let from = now + now.saturating_sub(sent) * 4;
        self.grace_from = Some(self.grace_from.map_or(from, |earlier| earlier.min(from)));
    }
}

impl Failover {
    /// Starts at an endpoint.
    pub fn new(current: usize) -> Self {
        Failover { current, moved_at: None, flaps: 0 }
    }

    /// Returns the endpoint for requests.
    pub fn current(&self) -> usize {
        self.current
    }

    /// Returns what to do now. Call it repeatedly until it returns [`Step::Stay`] or [`Step::Move`].
    pub fn step(&mut self, check: &Check, now: Duration) -> Step {
        // The endpoints take turns, so that a client finds the one node that reaches all its partitions.
        let next = check.served.iter().copied().min_by_key(|endpoint| (*endpoint < self.current, *endpoint));
        let is_flapping = self.moved_at.is_some_and(|at| check.began < at + FLAP_WINDOW);
        let flaps = if is_flapping { (self.flaps + 1).min(MAX_DOUBLINGS) } else { 0 };
        match next.zip(check.grace_from) {
            Some((next, _)) if next == self.current => Step::Stay,
            Some((next, from)) if now >= from + GRACE * (1 << flaps) => {
                *self = Failover { current: next, moved_at: Some(now), flaps };
                Step::Move(next)
            }
            None if now < check.began + HEAD_START => Step::ProbeCurrent,
            None if now >= check.began + CHECK_TIMEOUT => Step::Stay,
            _ => Step::ProbeAll,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    struct Case {
        name: String,
        checks: Vec<Script>,
    }

    /// Times are in milliseconds.
    #[derive(Debug, serde::Deserialize)]
    struct Script {
        begins: u64,
        /// The endpoint of each served probe, when it was sent, and when it was answered.
        served: Vec<(usize, u64, u64)>,
        ends: u64,
        endpoint: usize,
    }

    #[test]
    fn moves_follow_the_shared_cases() {
        let at = Duration::from_millis;
        for case in serde_json::from_str::<Vec<Case>>(include_str!("../tests/moves.json")).unwrap() {
            let mut failover = Failover::new(0);
            for Script { begins, served, ends, endpoint } in case.checks {
                let mut check = Check::new(at(begins));
                let ended = (begins..=ends).find(|now| {
                    for (endpoint, sent, _) in served.iter().filter(|(.., answered)| answered == now) {
                        check.served(*endpoint, at(*sent), at(*now));
                    }
                    matches!(failover.step(&check, at(*now)), Step::Stay | Step::Move(_))
                });
                assert_eq!((ended, failover.current()), (Some(ends), endpoint), "{}", case.name);
            }
        }
    }
}
