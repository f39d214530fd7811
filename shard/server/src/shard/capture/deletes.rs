//! The plain deletes whose earlier keys another partition may not have deleted yet.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::{KeyExpr, intersects, keyexpr};

use super::sample::{Arrival, HOLD};

const MAX_DELETES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct RecentDeletes(Mutex<VecDeque<(KeyExpr<'static>, Arrival)>>);

impl RecentDeletes {
    pub(super) fn add(&self, names: KeyExpr<'static>, arrival: Arrival) {
        let mut deletes = self.0.lock().unpoisoned();
        deletes.truncate(MAX_DELETES - 1);
        deletes.push_front((names, arrival));
    }

    /// Returns whether one of them concerns a value with this commit time, NTP64.
    pub(super) fn cover(&self, name: &keyexpr, written: u64, now: Duration) -> bool {
        let deletes = self.0.lock().unpoisoned();
        deletes
            .iter()
            .any(|(names, at)| now < at.uptime + HOLD && written <= at.wall && intersects(names, name))
    }
}
