//! The hand-over of a partition's requests to a successor, around a planned leadership transfer.
//!
//! zenoh cannot move a declaration atomically. If the leader withdrew its keys first, requests would reach nobody.
//! So the successor declares them first, and both receive every request for a moment:
//!
//! 1. The leader records a fingerprint of each request that it accepts.
//! 2. The successor declares the keys, and holds what it receives.
//! 3. The leader stops accepting requests, sends its fingerprints and transfers its leadership.
//! 4. The successor serves the held requests, and skips one request for each fingerprint.
//!
//! No request runs twice: the successor runs none without the fingerprints, and the leader none that it dropped.
//! Identical requests have the same fingerprint, so one that only the leader received can cancel a later one. Reads
//! of one key are often identical and harmless to repeat, so they are not recorded.

use std::collections::HashMap;

/// Maximum number of held requests. The node's budget limits their size.
const MAX_HELD: usize = 65_536;

/// Identifies the content of a request. `None` for a request that may run twice.
pub(super) type Fingerprint = Option<u64>;

/// The part of a replica in hand-overs.
#[derive(Debug)]
pub(super) struct Handover<T> {
    pub(super) step: Step<T>,
    /// The requests that the previous leader served, and whose copies may still arrive.
    pub(super) expected: Served,
}

/// The step of a hand-over in which a replica is.
#[derive(Debug)]
pub(super) enum Step<T> {
    /// No hand-over is in progress.
    Idle,
    /// The leader accepts requests, and records them.
    Recording(Vec<u64>),
    /// The leader drops requests, because its successor holds them.
    Closed,
    /// The successor of the leader of `term` holds requests.
    Standby { term: u64, held: Vec<(Fingerprint, T)>, served: Option<Served> },
}

/// The number of requests with each fingerprint that the leader has served.
#[derive(Debug, Default)]
pub(super) struct Served(HashMap<u64, u32>);

impl Served {
    pub(super) fn of(fingerprints: &[u64]) -> Self {
        let mut served = Served::default();
        fingerprints.iter().for_each(|fingerprint| *served.0.entry(*fingerprint).or_default() += 1);
        served
    }

    /// Returns whether a request was served, and counts it.
    fn take(&mut self, fingerprint: Fingerprint) -> bool {
        let count = fingerprint.and_then(|fingerprint| self.0.get_mut(&fingerprint));
        count.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }
}

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<T> {
    Serve(T),
    Held,
    /// The other replica serves it.
    Drop(T),
}

impl<T> Handover<T> {
    pub(super) fn new() -> Self {
        Handover { step: Step::Idle, expected: Served::default() }
    }

    pub(super) fn receive(&mut self, request: T, fingerprint: impl FnOnce(&T) -> Fingerprint) -> Verdict<T> {
        if matches!(self.step, Step::Idle) && self.expected.0.is_empty() {
            return Verdict::Serve(request);
        }
        let fingerprint = fingerprint(&request);
        if self.expected.take(fingerprint) {
            return Verdict::Drop(request);
        }
        match &mut self.step {
            Step::Idle => Verdict::Serve(request),
            Step::Recording(fingerprints) => {
                fingerprints.extend(fingerprint);
                Verdict::Serve(request)
            }
            Step::Standby { held, .. } if held.len() < MAX_HELD => {
                held.push((fingerprint, request));
                Verdict::Held
            }
            Step::Closed | Step::Standby { .. } => Verdict::Drop(request),
        }
    }

    /// Ends a standby, if any, because the replica serves in term `now`. Returns the held requests to serve, in
    /// order. Only the transfer leads to the very next term with the leader's consent.
    pub(super) fn take_over(&mut self, now: u64) -> Vec<T> {
        let Step::Standby { term, held, served } = &mut self.step else { return Vec::new() };
        let (held, served) =
            (std::mem::take(held), served.take().filter(|_| term.checked_add(1) == Some(now)));
        self.step = Step::Idle;
        let Some(served) = served else { return Vec::new() };
        self.expected = served;
        let unserved = held.into_iter().filter(|(fingerprint, _)| !self.expected.take(*fingerprint));
        unserved.map(|(_, request)| request).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Request 0 may run twice.
    fn receive(handover: &mut Handover<u64>, request: u64) -> Verdict<u64> {
        handover.receive(request, |request| Some(*request).filter(|request| *request > 0))
    }

    fn standby(requests: &[u64], served: Option<&[u64]>) -> Handover<u64> {
        let step = Step::Standby { term: 7, held: Vec::new(), served: served.map(Served::of) };
        let mut handover = Handover { step, ..Handover::new() };
        requests.iter().for_each(|request| assert_eq!(receive(&mut handover, *request), Verdict::Held));
        handover
    }

    #[test]
    fn the_successor_skips_each_request_as_often_as_the_leader_served_it() {
        let mut leader = Handover { step: Step::Recording(Vec::new()), ..Handover::new() };
        [0, 1, 2, 1, 3]
            .into_iter()
            .for_each(|request| assert_eq!(receive(&mut leader, request), Verdict::Serve(request)));
        let Step::Recording(served) = leader.step else { panic!("the leader still records") };

        let mut successor = standby(&[0, 1, 2, 1, 4, 1], Some(&served));
        assert_eq!(successor.take_over(8), [0, 4, 1]);
        assert_eq!([3, 3].map(|late| receive(&mut successor, late)), [Verdict::Drop(3), Verdict::Serve(3)]);
    }

    #[test]
    fn a_replica_that_wins_an_ordinary_election_serves_no_held_request() {
        for (served, term) in [(None, 8), (Some(&[][..]), 9)] {
            let mut successor = standby(&[1], served);
            assert!(successor.take_over(term).is_empty());
            assert_eq!(receive(&mut successor, 2), Verdict::Serve(2));
        }
    }
}
