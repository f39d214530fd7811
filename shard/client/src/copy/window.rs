//! Limits the bytes that several loaders have in flight to what their link carries in about a second.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use odgm_storage_base::unpoisoned::Unpoisoned;
use tokio::sync::Notify;

use super::pace::TARGET;

/// The first limit takes half a second at 1 Mbit/s.
const FIRST_BYTES: usize = 64 << 10;
const MIN_BYTES: usize = 4 << 10;
const MAX_BYTES: usize = 64 << 20;
/// The part of a request's duration that may be its round trip.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);

/// See [`Loader::sharing`](super::Loader::sharing).
#[derive(Debug)]
pub struct Window {
    state: Mutex<State>,
    /// Held while a request waits, so that small ones do not overtake it.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Debug)]
struct State {
    limit: usize,
    in_flight: usize,
    round_trip: Duration,
}

/// A request in flight.
pub(super) struct Admitted<'a> {
    window: &'a Window,
    bytes: usize,
    /// The size of this request and those before it.
    queued: usize,
    since: Instant,
    is_complete: bool,
}

impl Default for Window {
    fn default() -> Self {
        let state = State { limit: FIRST_BYTES, in_flight: 0, round_trip: MAX_ROUND_TRIP };
        Window { state: Mutex::new(state), turn: tokio::sync::Mutex::default(), freed: Notify::new() }
    }
}

impl Window {
    /// Returns the current limit.
    pub fn bytes(&self) -> usize {
        self.state.lock().unpoisoned().limit
    }

    /// Waits until a request fits. One that exceeds the limit goes alone.
    pub(super) async fn admit(&self, bytes: usize) -> Admitted<'_> {
        let _turn = self.turn.lock().await;
        loop {
            if let Some(queued) = self.state.lock().unpoisoned().admit(bytes) {
                return Admitted { window: self, bytes, queued, since: Instant::now(), is_complete: false };
            }
            self.freed.notified().await;
        }
    }
}

impl Admitted<'_> {
    /// Notes that the request has succeeded.
    pub(super) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Admitted<'_> {
    /// Adapts the limit to the duration of the request, including its retries.
    fn drop(&mut self) {
        let mut state = self.window.state.lock().unpoisoned();
        state.in_flight -= self.bytes;
        match self.is_complete {
            true => state.record(self.queued, self.since.elapsed()),
            false => state.record_failure(self.queued, self.since.elapsed()),
        }
        self.window.freed.notify_one();
    }
}

impl State {
    fn admit(&mut self, bytes: usize) -> Option<usize> {
        (self.in_flight == 0 || self.in_flight + bytes <= self.limit).then(|| {
            self.in_flight += bytes;
            self.in_flight
        })
    }

    fn record(&mut self, queued: usize, took: Duration) {
        self.round_trip = self.round_trip.min(took);
        match took - self.round_trip {
            sending if sending < TARGET => self.limit = self.limit.max(queued * 2).min(MAX_BYTES),
            sending if sending > TARGET * 2 => self.limit = self.limit.min(queued / 2).max(MIN_BYTES),
            _ => {}
        }
    }

    /// A request that ends late and without success tells nothing about the rate, except that it has fallen.
    fn record_failure(&mut self, queued: usize, took: Duration) {
        if took > self.round_trip + TARGET * 2 {
            self.limit = self.limit.min(queued / 2).clamp(MIN_BYTES, FIRST_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_rate_of_the_link_whatever_its_round_trip() {
        for round_trip_ms in [1, 600, 1500] {
            let mut state = Window::default().state.into_inner().unwrap();
            for rate in [125_000, 12_500_000, 16_000] {
                for _ in 0..20 {
                    let took = Duration::from_millis(round_trip_ms + (state.limit * 1000 / rate) as u64);
                    state.record(state.limit, took);
                }
                assert!(
                    (rate / 2..=rate * 3).contains(&state.limit),
                    "{round_trip_ms} ms, {rate} B/s: {state:?}"
                );
            }
        }
    }
}
