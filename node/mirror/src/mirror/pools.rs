//! The turns and the loaders that the partitions of a mirror share.

use std::sync::Mutex;

use odgm_shard_client::copy::Loader;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::end::End;
use crate::problem::{At, Problem, Side};
use crate::status::Status;

/// Number of partitions that are copied, and of those whose changes are written, at the same time.
const COPIES: usize = 4;
const FOLLOWERS: usize = 8;

/// Bounds the memory of all partitions. Long copies do not delay the partitions that are followed.
pub(super) struct Pools {
    pub(super) copying: Pool,
    pub(super) following: Pool,
}

pub(super) struct Pool {
    turns: Semaphore,
    /// Loaders without pending writes.
    idle: Mutex<Vec<Loader>>,
}

impl Pools {
    pub(super) fn new() -> Self {
        let pool = |size| Pool { turns: Semaphore::new(size), idle: Mutex::default() };
        Pools { copying: pool(COPIES), following: pool(FOLLOWERS) }
    }
}

impl Pool {
    pub(super) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Lends a loader, and waits until its writes are acknowledged. It also waits after a problem of the source,
    /// because those writes must not overtake later ones.
    pub(super) async fn write(
        &self,
        (target, status): (&End, &Status),
        write: impl AsyncFnOnce(&mut Loader) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        if target.fence.is_none() && target.subset.is_whole() {
            // Once the cluster is upgraded, it would take these writes for those of a client.
            target.check_identity().await?;
        }
        let idle = self.idle.lock().unpoisoned().pop();
        let mut loader = match idle {
            Some(loader) => loader,
            None => target.loader(target.fence).await?,
        };
        let dropped = loader.dropped();
        let written = write(&mut loader).await;
        if !written.as_ref().is_err_and(|problem| problem.side == Side::Target) {
            loader.flush().await.at(Side::Target)?;
            status.count_dropped(loader.dropped() - dropped);
            self.idle.lock().unpoisoned().push(loader);
        }
        written
    }
}
