//! Decides which replica owns a request around a planned leadership transfer.
//!
//! zenoh cannot move a declaration atomically. If the leader withdrew its keys first, requests would reach nobody.
//! So the successor declares them first, and both receive every request for a moment:
//!
//! 1. The leader owns what it receives, and records a fingerprint of each request.
//! 2. The successor declares the keys, and holds what it receives.
//! 3. The leader closes for the rest of its term, so its list is final, and sends the list.
//! 4. If the successor wins the next term, it owns every request that is not on the list.
//!
//! Divergent replicas have no terms. Each of their hand-overs is treated as the end of term 0.
//!
//! A replica that has shared the keys and has no such list cannot tell what the other one ran. It owns no
//! unrepeatable request until the copies on their way to it have drained.
//!
//! zenoh gives requests no identity, so identical requests have the same fingerprint. One that only the leader
//! received can therefore cancel a later one, but never cause a second run.

use std::collections::HashMap;
use std::time::Duration;

use crate::planted::{Bug, planted};

/// Maximum number of held requests. The node's budget limits their size.
pub(super) const MAX_HELD: usize = 65_536;
/// How long a successor waits for the list, and then for its election.
const STANDBY: Duration = Duration::from_secs(4);
/// How long requests may still arrive after a replica has withdrawn its keys: the lease of a link between nodes.
pub(crate) const DRAIN: Duration = Duration::from_secs(2);
/// How long a successor remembers the list: the lease of a client's link.
const REMEMBER: Duration = Duration::from_secs(10);

/// What a hand-over needs to know of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Identity {
    /// A hash of the content. `None` for a read of one key, which both replicas may answer.
    pub(super) fingerprint: Option<u64>,
    /// Whether a second run has no effect: a read, or a command with a request id.
    pub(super) is_repeatable: bool,
}

/// The part of a replica in hand-overs. Times are uptimes.
#[derive(Debug)]
pub(super) struct Handover<T> {
    step: Step<T>,
    /// The requests that the previous leader served and whose copies may still arrive, and until when.
    expected: Option<(Served, Duration)>,
    /// Whether the node is stopping.
    is_retired: bool,
}

#[derive(Debug)]
enum Step<T> {
    Idle,
    Recording(Vec<u64>),
    /// The leader of `term` drops requests, because its successor holds them.
    Closed {
        term: u64,
    },
    /// The successor of the leader of `term` holds requests.
    Standby {
        term: u64,
        until: Duration,
        held: Vec<(Option<u64>, T)>,
        served: Option<Served>,
    },
    /// Requests that another replica owns may still arrive.
    Draining {
        until: Duration,
        serves: bool,
    },
}

/// The number of requests with each fingerprint that the leader has served.
#[derive(Debug, Default)]
struct Served(HashMap<u64, u32>);

impl Served {
    /// Returns whether a request was served, and counts it.
    fn take(&mut self, fingerprint: Option<u64>) -> bool {
        let count = fingerprint.and_then(|fingerprint| self.0.get_mut(&fingerprint));
        count.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }
}

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<T> {
    Serve(T),
    Held,
    /// The other replica may serve it.
    Drop(T),
}

impl<T> Handover<T> {
    pub(super) fn new() -> Self {
        Handover { step: Step::Idle, expected: None, is_retired: false }
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.step, Step::Idle)
    }

    pub(super) fn stands_by(&self) -> bool {
        matches!(self.step, Step::Standby { .. })
    }

    /// Returns whether a request that is dropped now may be a new one, which no other replica has received.
    pub(super) fn drops_in_doubt(&self) -> bool {
        !self.leaves_reads()
    }

    /// Returns whether the reads that arrive now are left to the other replica.
    pub(super) fn leaves_reads(&self) -> bool {
        matches!(self.step, Step::Closed { .. } | Step::Draining { serves: false, .. })
    }

    /// Starts the leader's side. Returns `false` during another hand-over.
    pub(super) fn record(&mut self) -> bool {
        self.begin(Step::Recording(Vec::new()))
    }

    /// Refuses to become a successor from now on. A hand-over that has begun continues.
    pub(super) fn retire(&mut self) {
        self.is_retired = true;
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Starts the successor's side. Returns `false` during another hand-over, or after [`Handover::retire`].
    pub(super) fn stand_by(&mut self, term: u64, now: Duration) -> bool {
        !self.is_retired
            && self.begin(Step::Standby { term, until: now + STANDBY, held: Vec::new(), served: None })
    }

    fn begin(&mut self, step: Step<T>) -> bool {
        let is_idle = self.is_idle();
        if is_idle {
            self.step = step;
        }
        is_idle
    }

    /// Closes the leader of `term`, and returns its list.
    pub(super) fn close(&mut self, term: u64) -> Vec<u64> {
        match std::mem::replace(&mut self.step, Step::Closed { term }) {
            Step::Recording(fingerprints) => fingerprints,
            _ => Vec::new(),
        }
    }

    /// Ends the leader's side, unless it has closed.
    pub(super) fn cancel(&mut self) {
        if matches!(self.step, Step::Recording(_)) || planted(Bug::ReopenAfterHandover) {
            self.step = Step::Idle;
        }
    }

    /// Gives the successor the list. Returns `false` if it does not stand by for this term.
    pub(super) fn succeed(&mut self, of_term: u64, fingerprints: &[u64], now: Duration) -> bool {
        let Step::Standby { term, until, served, .. } = &mut self.step else { return false };
        if *term == of_term {
            let mut list = Served::default();
            fingerprints.iter().for_each(|fingerprint| *list.0.entry(*fingerprint).or_default() += 1);
            (*served, *until) = (Some(list), now + STANDBY);
        }
        *term == of_term
    }

    pub(super) fn receive(&mut self, request: T, identify: impl FnOnce(&T) -> Identity) -> Verdict<T> {
        if self.is_idle() && self.expected.is_none() {
            return Verdict::Serve(request);
        }
        let Identity { fingerprint, is_repeatable } = identify(&request);
        if self.expected.as_mut().is_some_and(|(served, _)| served.take(fingerprint)) {
            return Verdict::Drop(request);
        }
        match &mut self.step {
            Step::Idle => Verdict::Serve(request),
            Step::Draining { serves: true, .. } if is_repeatable => Verdict::Serve(request),
            Step::Recording(fingerprints) => {
                fingerprints.extend(fingerprint);
                Verdict::Serve(request)
            }
            Step::Standby { held, .. } if held.len() < MAX_HELD => {
                held.push((fingerprint, request));
                Verdict::Held
            }
            Step::Closed { .. } | Step::Standby { .. } | Step::Draining { .. } => Verdict::Drop(request),
        }
    }

    /// Takes note of the time and of the replica's status. Returns the held requests that it now owns, in order.
    pub(super) fn observe(&mut self, current: u64, serves: bool, now: Duration) -> Vec<T> {
        self.expected.take_if(|(_, until)| now >= *until);
        let draining = Step::Draining { until: now + DRAIN, serves };
        self.step = match std::mem::replace(&mut self.step, Step::Idle) {
            // In a later term, another leader may have served in between.
            Step::Standby { term, mut held, served: Some(mut served), .. }
                if serves && term.checked_add(1) == Some(current) =>
            {
                held.retain(|(fingerprint, _)| !served.take(*fingerprint));
                self.expected = served.0.values().any(|count| *count > 0).then_some((served, now + REMEMBER));
                return held.into_iter().map(|(_, request)| request).collect();
            }
            Step::Standby { until, .. } if serves || now >= until => draining,
            Step::Closed { term } if current > term => draining,
            Step::Draining { until, .. } if now >= until => Step::Idle,
            Step::Draining { until, .. } => Step::Draining { until, serves },
            step => step,
        };
        Vec::new()
    }

    /// Returns when [`Handover::observe`] must be called at the latest.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.step {
            Step::Standby { until, .. } | Step::Draining { until, .. } => Some(until),
            _ => self.expected.as_ref().map(|(_, until)| *until),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn put(handover: &mut Handover<u64>, content: u64) -> Verdict<u64> {
        handover.receive(content, |content| Identity { fingerprint: Some(*content), is_repeatable: false })
    }

    fn read(handover: &mut Handover<u64>) -> Verdict<u64> {
        handover.receive(0, |_| Identity { fingerprint: None, is_repeatable: true })
    }

    fn holding(contents: &[u64]) -> Handover<u64> {
        let mut successor = Handover::new();
        assert!(successor.stand_by(7, START));
        contents.iter().for_each(|content| assert_eq!(put(&mut successor, *content), Verdict::Held));
        successor
    }

    #[test]
    fn the_successor_owns_exactly_what_the_leader_did_not_serve() {
        let (mut leader, mut successor) = (Handover::new(), holding(&[1, 1, 3]));
        assert!(leader.record() && !leader.record());
        assert_eq!([1, 2].map(|content| put(&mut leader, content)), [1, 2].map(Verdict::Serve));
        let list = leader.close(7);
        assert!(!successor.succeed(6, &list, START) && successor.succeed(7, &list, START));
        assert_eq!(successor.observe(8, true, START), [1, 3]);
        // The late copy of a served request, and then a new request with the same content.
        successor.observe(8, true, STANDBY);
        assert_eq!([2, 2].map(|content| put(&mut successor, content)), [Verdict::Drop(2), Verdict::Serve(2)]);
        assert!(successor.drops_in_doubt() && !leader.drops_in_doubt());
    }

    #[test]
    fn a_retired_replica_finishes_its_hand_over_and_only_leaves_afterwards() {
        let mut successor = holding(&[1]);
        successor.retire();
        assert!(successor.succeed(7, &[], START));
        assert_eq!(successor.observe(8, true, START), [1]);
        assert!(!successor.stand_by(8, START) && successor.record());
    }

    #[test]
    fn a_closed_leader_owns_nothing_in_its_term_and_no_plain_put_until_it_has_drained() {
        let mut leader = Handover::new();
        leader.record();
        leader.close(7);
        leader.cancel();
        leader.observe(7, true, REMEMBER);
        assert_eq!((put(&mut leader, 1), read(&mut leader)), (Verdict::Drop(1), Verdict::Drop(0)));
        leader.observe(9, true, REMEMBER);
        assert_eq!((put(&mut leader, 1), read(&mut leader)), (Verdict::Drop(1), Verdict::Serve(0)));
        assert!(leader.drops_in_doubt());
        assert!(!leader.record() && !leader.stand_by(9, REMEMBER));
        leader.observe(9, true, leader.deadline().unwrap());
        assert_eq!(put(&mut leader, 1), Verdict::Serve(1));
    }

    #[test]
    fn a_successor_without_a_valid_list_runs_neither_held_nor_late_puts() {
        for (has_list, term, serves, now) in
            [(false, 8, true, START), (true, 9, true, START), (true, 7, false, STANDBY)]
        {
            let mut successor = holding(&[1]);
            assert!(!has_list || successor.succeed(7, &[], START));
            assert!(successor.observe(term, serves, now).is_empty());
            assert_eq!(put(&mut successor, 2), Verdict::Drop(2));
        }
    }
}
