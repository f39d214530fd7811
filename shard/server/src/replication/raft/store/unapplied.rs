//! The entries that a follower has accepted and not yet applied. Applying them takes more disk space than the log
//! did, which no measurement of the disk shows yet.

use std::collections::VecDeque;
use std::sync::Mutex;

use odgm_storage::unpoisoned::Unpoisoned;

use crate::replication::disk_budget::ValueReservation;
use crate::state::Position;

/// A reservation for each accepted append, with the position of its last entry, ascending.
#[derive(Debug, Default)]
pub(crate) struct Unapplied(Mutex<VecDeque<(Position, ValueReservation)>>);

impl Unapplied {
    /// Releases the appends that reach `first` or beyond, because the leader sends these entries again.
    pub(crate) fn release_from(&self, first: Position) {
        let mut appends = self.0.lock().unpoisoned();
        let earlier = appends.partition_point(|(last, _)| *last < first);
        appends.truncate(earlier);
    }

    pub(crate) fn push(&self, last: Position, reservation: ValueReservation) {
        self.0.lock().unpoisoned().push_back((last, reservation));
    }

    /// Positions are ordered by term first, so this also releases entries that a later leader has replaced.
    pub(crate) fn release_through(&self, applied: Option<Position>) {
        let mut appends = self.0.lock().unpoisoned();
        let done = appends.partition_point(|(last, _)| Some(*last) <= applied);
        appends.drain(..done);
    }
}
