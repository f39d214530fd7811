//! The serving replica removes the chunks of abandoned uploads and of replaced versions, as [`Grace`] decides.
//! This runs beside the other upkeep, because a large file takes many commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::model::file::Sha256;
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::parameters::millis;
use tokio::sync::watch;

use super::replica::Replica;
use crate::Result;
use crate::ntp::unix_ms;
use crate::runtime::Runtime;
use crate::shard::budget::Limits;
use crate::shard::files::grace::{Grace, ROUNDS, Unmarked};
use crate::shard::files::{FileUse, Search};
use crate::state::Mode;

/// The time between hurried rounds while a download may still be running.
const UNDECIDED_PAUSE: std::time::Duration = std::time::Duration::from_secs(1);
/// Number of objects in a page of the search. A partition without a sign of files reads only the first page, once.
const PAGE_OBJECTS: usize = 256;
/// Number of chunks that one command deletes. Applying it may copy them, while other writes wait.
const REMOVED_CHUNKS: usize = 16;

#[derive(Clone)]
pub(super) struct ChunkRemoval {
    pub(super) replica: Replica,
    pub(super) files: Arc<FileUse>,
    pub(super) limits: watch::Receiver<Limits>,
}

impl ChunkRemoval {
    /// Never returns.
    pub(super) async fn run<R: Runtime>(self) {
        loop {
            let round = self.limits.borrow().file_grace / ROUNDS;
            let is_hurried = R::timeout(round, self.files.hurried.notified()).await.is_ok();
            if let Err(error) = self.search::<R>().await {
                tracing::debug!(%error, "failed to search for files; retrying");
            }
            if is_hurried {
                let is_final =
                    !self.files.lock().known.values().any(|it| it.downloads.is_undecided(R::uptime()));
                if let Err(error) = self.remove_replaced::<R>().await {
                    tracing::debug!(%error, "failed to remove replaced chunks; retrying");
                }
                self.files.lock().hurried_at = is_final.then(R::uptime);
                if !is_final {
                    R::sleep(UNDECIDED_PAUSE).await;
                }
                // Requests during the round have asked for this one.
                self.files.hurried.notified().now_or_never();
            }
            for object in self.advance() {
                if let Err(error) = self.clean::<R>(&object).await {
                    self.with(&object, |grace| grace.expect(Unmarked::Recent));
                    tracing::debug!(%error, %object, "failed to remove unused chunks; retrying");
                }
            }
        }
    }

    fn may_remove(&self) -> bool {
        let limits = self.limits.borrow();
        self.replica.0.capabilities().linearizable
            && limits.mode == Mode::Open
            && limits.role != CollectionRole::Standby
            && !limits.is_restoring
    }

    /// Returns the files that need work in this round.
    fn advance(&self) -> Vec<ObjectId> {
        if !self.may_remove() {
            return Vec::new();
        }
        let mut files = self.files.lock();
        files.known.iter_mut().filter_map(|(object, grace)| grace.advance().then(|| object.clone())).collect()
    }

    /// Returns the default if this replica has stopped serving.
    fn with<T: Default>(&self, object: &ObjectId, change: impl FnOnce(&mut Grace) -> T) -> T {
        self.files.lock().known.get_mut(object).map(change).unwrap_or_default()
    }

    async fn search<R: Runtime>(&self) -> Result<()> {
        while self.may_remove() {
            let position = self.files.lock().search.clone();
            let first = match &position {
                Some(Search::NotStarted) => String::new(),
                Some(Search::From(next)) if self.files.lock().has_files => next.to_string(),
                _ => break,
            };
            let page = self.replica.read::<R, _>(move |view| {
                let mut ids = view.ids_from(&first);
                let mut found = Vec::new();
                for object in ids.by_ref().take(PAGE_OBJECTS) {
                    let object = object?;
                    found.extend(view.has_chunks(&object)?.then_some(object));
                }
                Ok((found, ids.next().transpose()?))
            });
            let (found, next) = page.await?;
            let mut files = self.files.lock();
            if files.search == position {
                files.search = Some(next.map_or(Search::Complete, Search::From));
                files.has_files |= !found.is_empty();
                for object in found {
                    files.known.entry(object).or_default().expect(Unmarked::Inherited);
                }
            }
        }
        Ok(())
    }

    /// The manifest of a copy may be days behind its chunks, and the mirror passes on the deletes of its source.
    async fn is_copy<R: Runtime>(&self, object: ObjectId) -> Result<bool> {
        let is_mirrored = self.replica.read::<R, _>(move |view| view.belongs_to_mirror(&object)).await?;
        Ok(is_mirrored && self.limits.borrow().role != CollectionRole::Promoted)
    }

    async fn remove_replaced<R: Runtime>(&self) -> Result<()> {
        let objects = Vec::from_iter(self.files.lock().known.keys().cloned());
        for object in objects {
            let may_hurry = || self.may_remove() && self.with(&object, |grace| grace.may_hurry(R::uptime()));
            if !may_hurry() || self.is_copy::<R>(object.clone()).await? {
                continue;
            }
            let id = object.clone();
            let mut replaced = self.replica.read::<R, _>(move |view| view.replaced_chunks(&id)).await?;
            while !replaced.is_empty() && may_hurry() {
                let some = replaced.drain(..REMOVED_CHUNKS.min(replaced.len())).collect();
                self.remove::<R>(object.clone(), some).await?;
            }
        }
        Ok(())
    }

    async fn clean<R: Runtime>(&self, object: &ObjectId) -> Result<()> {
        if self.is_copy::<R>(object.clone()).await? {
            return Ok(());
        }
        loop {
            let due = self.with(object, |grace| grace.take_due(REMOVED_CHUNKS));
            if due.is_empty() || !self.may_remove() {
                return self.mark::<R>(object).await;
            }
            self.remove::<R>(object.clone(), due).await?;
        }
    }

    async fn remove<R: Runtime>(&self, object: ObjectId, chunks: BTreeSet<Sha256>) -> Result<()> {
        if let Some(removal) =
            self.replica.read::<R, _>(move |view| view.chunk_removal(&object, &chunks)).await?
        {
            self.replica.write::<R>(removal).await?;
        }
        Ok(())
    }

    async fn mark<R: Runtime>(&self, object: &ObjectId) -> Result<()> {
        let unmarked = self.with(object, Grace::take_unmarked);
        if unmarked == Unmarked::None {
            return Ok(());
        }
        let id = object.clone();
        let (head, unnamed) =
            self.replica.read::<R, _>(move |view| Ok((view.head(&id)?, view.unnamed_chunks(&id)?))).await?;
        let old_ms = self.replica.log_time().unix_ms.saturating_sub(millis(self.limits.borrow().file_grace));
        let overdue =
            unnamed.iter().filter(|(_, time)| unmarked == Unmarked::Inherited && unix_ms(**time) < old_ms);
        let overdue: BTreeSet<_> = overdue.map(|(chunk, _)| *chunk).collect();
        let mut files = self.files.lock();
        let Some(grace) = files.known.get_mut(object) else { return Ok(()) };
        if let Some(head) = head.filter(|head| head.entries > 0) {
            grace.mark(head.revision, unnamed.into_keys().collect(), overdue);
        } else if grace.is_idle() {
            files.known.remove(object);
        }
        Ok(())
    }
}
