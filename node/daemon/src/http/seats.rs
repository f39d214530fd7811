//! Divides the connections of the HTTP port among the kinds of requests, so that no kind can starve another.
//!
//! A connection occupies one seat at a time: an ordinary one, or that of the list, event stream or wait that it
//! serves. If the ordinary seats are taken, a new connection gets a spare one. There it can ask for a probe or
//! move to a seat of another kind, and is otherwise told that the node is busy. Spare seats are not kept: a
//! connection that stays too long gives way to the next one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{counter, gauge};
use odgm_shard_protocol::protocol::Code;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::error::{HttpError, Result};
use crate::config::{HttpLimits, SPARE_CONNECTIONS};

/// How long a spare seat is safe. If all are taken, this is how long a probe waits for one.
const GRACE: Duration = Duration::from_millis(250);
/// How long it is safe for a probe, which may have to wait for the disk.
const PROBE_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Connections,
    EventStreams,
    Lists,
    Waits,
}

impl Kind {
    /// Returns the key below `http.limits`.
    fn name(self) -> &'static str {
        ["connections", "event_streams", "lists", "waits"][self as usize]
    }
}

/// Returns the refusal for a request past a limit, and counts it.
pub(super) fn busy(limit: &'static str) -> HttpError {
    counter!("odgm_http_refused_total", "limit" => limit).increment(1);
    HttpError::new(Code::Busy, format!("this node is at its limit http.limits.{limit}; retry later"))
}

#[derive(Debug)]
pub(super) struct Seats {
    /// By [`Kind`].
    limits: [u32; 4],
    spare_limit: usize,
    taken: Mutex<Taken>,
    spare_freed: Notify,
}

#[derive(Debug, Default)]
struct Taken {
    counts: [u32; 4],
    /// The connections on spare seats, by the end of their grace period, with the tokens that close them.
    spare: BTreeMap<(Instant, u64), CancellationToken>,
    last_number: u64,
}

/// The seat of one connection.
#[derive(Debug)]
pub(super) struct Seat {
    seats: Arc<Seats>,
    place: Mutex<Place>,
    /// Cancelled when the connection must give way.
    pub(super) evicted: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Of(Kind),
    Spare((Instant, u64)),
    Nowhere,
}

/// Keeps a connection on the seat of a list, event stream or wait.
#[derive(Debug)]
pub(super) struct Occupied(Arc<Seat>);

impl Seats {
    /// Creates the seats, fewer of each kind if `files` are not enough for all.
    pub(super) fn new(mut limits: HttpLimits, files: u64) -> Arc<Self> {
        let spare = u64::from(SPARE_CONNECTIONS).min(files / 4).max(1);
        let (wanted, mut left) = (limits.counts().map(|(_, count)| *count), files.saturating_sub(spare));
        // The smaller limits are met first, and the larger ones share the rest.
        let (mut limits, mut order) = (wanted, [0, 1, 2, 3]);
        order.sort_by_key(|kind| wanted[*kind]);
        for (kind, sharing) in order.into_iter().zip([4, 3, 2, 1]) {
            limits[kind] = u32::try_from(left / sharing).unwrap_or(u32::MAX).clamp(1, wanted[kind].max(1));
            left = left.saturating_sub(limits[kind].into());
        }
        let (taken, spare_freed) = Default::default();
        Arc::new(Seats { limits, spare_limit: spare as usize, taken, spare_freed })
    }

    /// Logs the limits in effect if they are below the configured ones.
    pub(super) fn log_if_reduced(&self, mut configured: HttpLimits) {
        if self.limits != configured.counts().map(|(_, count)| *count) {
            let [connections, event_streams, lists, waits] = self.limits;
            tracing::info!(
                connections,
                event_streams,
                lists,
                waits,
                "reduced the HTTP limits to fit the open file limit"
            );
        }
    }

    /// Waits until a spare seat is free, and evicts connections whose grace period is over if none is.
    pub(super) async fn vacancy(&self) {
        loop {
            let safe_until = {
                let mut taken = self.taken.lock().unpoisoned();
                let is_full = taken.spare.len() >= self.spare_limit;
                let Some(first) = taken.spare.first_entry().filter(|_| is_full) else { return };
                if first.key().0 <= Instant::now() {
                    first.remove().cancel();
                    continue;
                }
                first.key().0
            };
            let _ = tokio::time::timeout_at(safe_until, self.spare_freed.notified()).await;
        }
    }

    /// Seats a new connection.
    pub(super) fn seat(self: &Arc<Self>) -> Arc<Seat> {
        let seat = Seat {
            seats: self.clone(),
            place: Mutex::new(Place::Nowhere),
            evicted: CancellationToken::new(),
        };
        seat.settle(GRACE);
        Arc::new(seat)
    }

    fn leave(&self, taken: &mut Taken, place: Place) {
        match place {
            Place::Of(kind) => {
                taken.counts[kind as usize] -= 1;
                gauge!("odgm_http_open", "kind" => kind.name()).decrement(1);
            }
            Place::Spare(key) => {
                taken.spare.remove(&key);
                self.spare_freed.notify_one();
            }
            Place::Nowhere => {}
        }
    }
}

impl Seat {
    /// Notes that a request has arrived.
    pub(super) fn begin_request(&self, is_probe: bool) {
        self.settle(if is_probe { PROBE_GRACE } else { GRACE });
    }

    /// Returns whether the connection is on a spare seat, and so must close after its response.
    pub(super) fn is_spare(&self) -> bool {
        matches!(*self.place.lock().unpoisoned(), Place::Spare(_))
    }

    /// Notes that the connection is closing.
    pub(super) fn end(&self) {
        self.take_spare(GRACE);
    }

    /// Admits an ordinary request.
    pub(super) fn check_ordinary(&self) -> Result<()> {
        self.take(Kind::Connections).then_some(()).ok_or_else(|| busy(Kind::Connections.name()))
    }

    /// Admits a list, event stream or wait.
    pub(super) fn occupy(self: &Arc<Self>, kind: Kind) -> Result<Occupied> {
        self.take(kind).then(|| Occupied(self.clone())).ok_or_else(|| busy(kind.name()))
    }

    fn settle(&self, grace: Duration) {
        if !self.take(Kind::Connections) {
            self.take_spare(grace);
        }
    }

    fn take(&self, kind: Kind) -> bool {
        let mut place = self.place.lock().unpoisoned();
        if *place == Place::Of(kind) {
            return true;
        }
        let mut taken = self.seats.taken.lock().unpoisoned();
        if taken.counts[kind as usize] >= self.seats.limits[kind as usize] || self.evicted.is_cancelled() {
            return false;
        }
        taken.counts[kind as usize] += 1;
        gauge!("odgm_http_open", "kind" => kind.name()).increment(1);
        self.seats.leave(&mut taken, std::mem::replace(&mut *place, Place::Of(kind)));
        true
    }

    fn take_spare(&self, grace: Duration) {
        let (mut place, mut taken) = (self.place.lock().unpoisoned(), self.seats.taken.lock().unpoisoned());
        taken.last_number += 1;
        let key = (Instant::now() + grace, taken.last_number);
        taken.spare.insert(key, self.evicted.clone());
        self.seats.leave(&mut taken, std::mem::replace(&mut *place, Place::Spare(key)));
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.seats.leave(&mut self.seats.taken.lock().unpoisoned(), *self.place.get_mut().unpoisoned());
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        self.0.settle(GRACE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_of_each() -> Arc<Seats> {
        let limits =
            HttpLimits { connections: 1, event_streams: 1, lists: 1, waits: 1, ..HttpLimits::default() };
        Seats::new(limits, u64::MAX)
    }

    #[tokio::test]
    async fn each_kind_is_admitted_whatever_the_others_occupy() {
        let kinds = [Kind::EventStreams, Kind::Lists, Kind::Waits];
        let seats = one_of_each();
        let streaming = seats.seat().occupy(kinds[0]).unwrap();
        let ordinary = seats.seat();
        assert!(ordinary.check_ordinary().is_ok() && seats.seat().check_ordinary().is_err());
        let _others = [kinds[1], kinds[2]].map(|kind| seats.seat().occupy(kind).unwrap());
        assert!(kinds.iter().all(|kind| ordinary.occupy(*kind).is_err()) && !ordinary.is_spare());
        let streamed = streaming.0.clone();
        drop(streaming);
        assert!(streamed.is_spare() && seats.seat().occupy(kinds[0]).is_ok());
        drop(ordinary);
        assert!(streamed.check_ordinary().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_gives_way_before_a_probe() {
        let seats = one_of_each();
        let all: Vec<_> = (0..=SPARE_CONNECTIONS).map(|_| seats.seat()).collect();
        all[1].begin_request(true);
        let began = Instant::now();
        seats.vacancy().await;
        let evicted: Vec<_> = (0..all.len()).filter(|at| all[*at].evicted.is_cancelled()).collect();
        assert_eq!((evicted, began.elapsed()), (vec![2], GRACE));
    }

    #[test]
    fn all_seats_fit_into_the_files() {
        let fitted = |files| Seats::new(HttpLimits { waits: 4, ..HttpLimits::default() }, files);
        assert_eq!((fitted(128).limits, fitted(128).spare_limit), ([31, 31, 30, 4], 32));
        assert_eq!((fitted(4_096).limits, fitted(4_096).spare_limit), ([1_278, 1_278, 1_024, 4], 512));
    }
}
