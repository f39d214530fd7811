//! Holds the lock of a sync only while it has work, because each renewal is a write to the robot's disk.
//!
//! In between, the [board](crate::board) keeps a second sync waiting. If one has run nevertheless, the attempt ends.

use std::cell::Cell;
use std::time::Duration;

use odgm_shard_client::Lock;
use tokio::sync::{Notify, RwLock, RwLockReadGuard};

use super::state::{self, State};
use crate::driver::{Driver, release};
use crate::problem::{Problem, Retry, Side};

/// The lock is released after an interval of this length without work.
const LINGER: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Tenure {
    /// Locked for writing while the lock is not held.
    gate: RwLock<()>,
    wanted: Notify,
    was_used: Cell<bool>,
}

impl Tenure {
    /// Waits until the lock is held. It is not released while the guard exists.
    pub(super) async fn enter(&self) -> RwLockReadGuard<'_, ()> {
        self.was_used.set(true);
        if self.gate.try_read().is_err() {
            self.wanted.notify_one();
        }
        self.gate.read().await
    }

    /// Releases and takes the lock as needed. Returns only if it is lost.
    pub(super) async fn keep(
        &self,
        held: &mut Option<Lock>,
        state: &State,
        driver: &Driver,
    ) -> Result<(), Problem> {
        let lost = || Err(Side::Local.problem(Retry::Always, "the lock was lost"));
        while let Some(lock) = held {
            tokio::select! {
                biased;
                () = lock.lost() => return lost(),
                () = tokio::time::sleep(LINGER) => {}
            }
            if self.was_used.take() || !driver.presence.is_heard() {
                continue;
            }
            let Ok(_closed) = self.gate.try_write() else { continue };
            if let Some(lock) = held.take() {
                release(lock).await;
            }
            while !self.was_used.get() {
                self.wanted.notified().await;
            }
            *held = driver
                .lock((&state.client, Side::Local), (&state::collection(), &state.subset.id()), true)
                .await?;
            if held.is_none() {
                // The gate must stay closed.
                return std::future::pending().await;
            } else if !state.is_undisturbed().await? {
                return lost();
            }
            driver.status.resume();
        }
        Ok(())
    }
}
