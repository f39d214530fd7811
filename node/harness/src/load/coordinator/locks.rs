//! A client of locks. It waits, gives up, holds a lock across renewals, and sometimes loses its session.

use std::time::{Duration, Instant};

use odgm_checker::coordination::{Held, Observation};
use odgm_shard_client::{self as client, Lock};
use rand::RngExt;

use super::{Coordinator, LOCKS};

const NAMES: [&str; 2] = ["lock0", "lock1"];
/// Interval at which a holder asks whether it still holds the lock.
const POLL: Duration = Duration::from_millis(10);

impl Coordinator {
    /// Requests a lock, and holds it for a while.
    pub(super) async fn use_lock(&mut self) -> client::Result<()> {
        let name = NAMES[usize::from(self.random.random_ratio(1, 3))];
        let (ttl, locks) = (self.millis(1_000..5_000), self.collection(LOCKS).await?);
        let wait =
            if self.random.random_ratio(1, 4) { self.millis(0..200) } else { self.millis(2_000..8_000) };
        let (pending, called) = (locks.lock(name, ttl).holder(self.number.to_string()), Instant::now());
        let lock = match self.random.random_bool(0.5) {
            true => Some(pending.wait(wait).await?),
            false => pending.unless(tokio::time::sleep(wait)).await?,
        };
        let Some(lock) = lock else { return Ok(()) };
        let time = if self.random.random_ratio(1, 6) { ttl } else { self.millis(0..100) };
        self.hold(name, &lock, called, time).await;
        if self.random.random_ratio(1, 25) {
            // Without its session, the holder cannot release the lock, which must expire.
            self.connection.close().await;
            return Ok(());
        }
        lock.release().await
    }

    /// Acquires and releases every lock, which outlasts all holders and waiters that have vanished.
    pub(super) async fn acquire_every_lock(&mut self) -> client::Result<()> {
        for name in NAMES {
            let (locks, called) = (self.collection(LOCKS).await?, Instant::now());
            let lock = locks.lock(name, Duration::from_secs(10)).await?;
            self.hold(name, &lock, called, Duration::ZERO).await;
            lock.release().await?;
        }
        Ok(())
    }

    /// Holds a lock for some time or until it is lost, and records until when the client said that it was held.
    async fn hold(&self, name: &str, lock: &Lock, called: Instant, time: Duration) {
        let (granted, mut until) = (Instant::now(), called);
        while until < granted + time {
            // Read the clock first, so that a stall cannot lengthen the recorded lease.
            let now = Instant::now();
            if !lock.is_held() {
                break;
            }
            until = now;
            tokio::time::sleep(POLL).await;
        }
        let [called, granted, until] = [called, granted, until].map(|at| self.shared.workload.nanos(at));
        let held =
            Held { lock: name.to_owned(), client: self.number, token: lock.token(), called, granted, until };
        self.shared.record.observe(Observation::Held(held));
    }
}
