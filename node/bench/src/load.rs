//! Load generation: closed loop (each client sends after the previous reply) and open loop (each client sends
//! on a schedule). In the open loop, latency is measured from the scheduled time, so a server stall shows in
//! every request that it delayed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::target::{Operation, Target};

/// Latencies and counts.
#[derive(Debug, Clone)]
pub(super) struct Measured {
    /// Nanoseconds.
    latencies: Histogram<u64>,
    elapsed: Duration,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

impl Default for Measured {
    fn default() -> Self {
        let latencies =
            Histogram::new_with_bounds(1, 120_000_000_000, 3).expect("the histogram bounds are valid");
        Measured { latencies, elapsed: Duration::ZERO, errors: 0, first_error: None }
    }
}

impl Measured {
    pub(super) fn record(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latencies.saturating_record(nanos.max(1));
    }

    pub(super) fn fail(&mut self, error: String) {
        self.errors += 1;
        self.first_error.get_or_insert(error);
    }

    pub(super) fn took(&mut self, elapsed: Duration) {
        self.elapsed += elapsed;
    }

    /// Merges the measurements of a concurrent client.
    pub(super) fn beside(&mut self, other: Measured) {
        self.latencies += &other.latencies;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
    }

    /// Adds the measurements of another round.
    pub(super) fn add(&mut self, round: &Measured) {
        self.beside(round.clone());
        self.elapsed += round.elapsed;
    }

    /// Returns the number of replies.
    pub(super) fn count(&self) -> u64 {
        self.latencies.len()
    }

    /// Returns the replies per second.
    pub(super) fn rate(&self) -> f64 {
        if self.elapsed.is_zero() { 0.0 } else { self.latencies.len() as f64 / self.elapsed.as_secs_f64() }
    }

    /// Returns the latency at `quantile`, in milliseconds.
    pub(super) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1e6
    }

    /// Returns the maximum latency, in milliseconds.
    pub(super) fn longest_ms(&self) -> f64 {
        self.latencies.max() as f64 / 1e6
    }

    /// Returns the total elapsed time.
    pub(super) fn elapsed(&self) -> Duration {
        self.elapsed
    }
}

/// The load to generate.
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) clients: usize,
    /// Total requests per second of all clients. `None` selects a closed loop.
    pub(super) rate: Option<f64>,
    pub(super) duration: Duration,
}

impl Load {
    /// Runs all clients to completion.
    pub(super) async fn run(&self, target: &Target) -> Measured {
        self.run_until(target, &CancellationToken::new()).await
    }

    /// Runs all clients to completion, or until `stop` is cancelled.
    pub(super) async fn run_until(&self, target: &Target, stop: &CancellationToken) -> Measured {
        let target = target.shared();
        let start = Instant::now();
        let end = start + self.duration;
        let mut clients = JoinSet::new();
        for client in 0..self.clients {
            let (target, stop) = (Arc::clone(&target), stop.clone());
            let operation = self.operation;
            let due = self.rate.map(|rate| Due { rate, client, clients: self.clients });
            clients.spawn(async move {
                let mut measured = Measured::default();
                let mut turn = 0_u64;
                loop {
                    let begun = match &due {
                        None => Instant::now(),
                        Some(due) => start + due.at(turn),
                    };
                    // On a stalled machine a short turn may be over before its first request.
                    let is_first = turn == 0 && due.is_none();
                    if begun >= end && !is_first || stop.is_cancelled() {
                        break;
                    }
                    // Sleeping until now would still wait for the next tick of tokio's timer, one
                    // millisecond.
                    if due.is_some() {
                        tokio::time::sleep_until(begun.into()).await;
                    }
                    match target.ask(operation, client, turn).await {
                        Ok(()) => measured.record(begun.elapsed()),
                        Err(error) => measured.fail(error),
                    }
                    turn += 1;
                }
                measured
            });
        }
        let mut all = Measured::default();
        while let Some(client) = clients.join_next().await {
            match client {
                Ok(measured) => all.beside(measured),
                Err(error) => all.fail(error.to_string()),
            }
        }
        all.took(start.elapsed());
        all
    }
}

/// The request schedule of a client, evenly interleaved with those of the other clients.
struct Due {
    rate: f64,
    client: usize,
    clients: usize,
}

impl Due {
    fn at(&self, turn: u64) -> Duration {
        let place = turn as f64 * self.clients as f64 + self.client as f64;
        Duration::from_secs_f64(place / self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_all_clients_are_scheduled_evenly() {
        let due = |client, turn| Due { rate: 100.0, client, clients: 4 }.at(turn);
        assert_eq!(due(0, 0), Duration::ZERO);
        assert_eq!(due(3, 0), Duration::from_millis(30));
        assert_eq!(due(0, 1), Duration::from_millis(40));
    }

    #[test]
    fn rounds_add_up_in_count_and_time() {
        let mut round = Measured::default();
        (0..10).for_each(|_| round.record(Duration::from_millis(2)));
        round.took(Duration::from_secs(1));
        let mut all = Measured::default();
        all.add(&round);
        all.add(&round);
        assert!((all.rate() - 10.0).abs() < 1e-9);
        assert!((all.quantile_ms(0.5) - 2.0).abs() < 0.01);
    }
}
