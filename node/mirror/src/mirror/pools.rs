//! The turns and the loaders that the partitions of a mirror share.

use std::cell::RefCell;

use odgm_shard_client::copy::Loader;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::postponed::Postponed;
use super::prepare::Plan;
use super::writer::Writer;
use crate::end::End;
use crate::problem::{Problem, Side};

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
    idle: RefCell<Vec<Loader>>,
}

impl Pools {
    pub(super) fn new() -> Self {
        let pool = |size| Pool { turns: Semaphore::new(size), idle: RefCell::default() };
        Pools { copying: pool(COPIES), following: pool(FOLLOWERS) }
    }
}

impl Pool {
    pub(super) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Lends a writer, and waits until its writes are acknowledged. It also waits after a problem of the source,
    /// because those writes must not overtake later ones.
    pub(super) async fn write<'a>(
        &self,
        (target, plan, postponed): (&'a End, &'a Plan<'a>, &'a RefCell<Postponed>),
        write: impl AsyncFnOnce(&mut Writer<'a>) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        if target.fence.is_none() && target.subset.is_whole() {
            // Once the cluster is upgraded, it would take these writes for those of a client.
            target.check_identity().await?;
        }
        let Plan { status, link, .. } = plan;
        let idle = self.idle.borrow_mut().pop();
        let loader = match idle {
            Some(loader) => loader,
            None => target.loader(target.fence, Some(link.window.clone())).await?,
        };
        let dropped = loader.dropped();
        let mut writer = Writer { loader, target, link, status, postponed, refused_chunk: None };
        let written = write(&mut writer).await;
        if !written.as_ref().is_err_and(|problem| problem.side == Side::Target) {
            writer.flush().await?;
            status.count_dropped(writer.loader.dropped() - dropped);
            self.idle.borrow_mut().push(writer.loader);
        }
        written
    }
}
