//! Finds the keys that have changed on one side: from the history, or else from a list of the keys.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_client::Place;
use odgm_shard_client::copy::Follower;
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;

use super::pair::{PAGE, Pair};
use super::queue::UNKNOWN;
use super::side::SyncSide;
use crate::problem::{At, Problem};

/// One search for the changes of a side.
pub(super) struct Poll<'a> {
    pair: &'a Pair<'a>,
    side: SyncSide,
    /// The keys that have a row, once a list has needed them.
    known: Option<BTreeSet<ObjectKey>>,
    /// The last revisions of the partitions that are known to have no changes.
    quiet: BTreeMap<Partition, u64>,
    /// Whether the collection turned out to have no events.
    pub(super) lacks_events: bool,
}

impl<'a> Poll<'a> {
    pub(super) fn new(pair: &'a Pair<'a>, side: SyncSide) -> Self {
        Poll { pair, side, known: None, quiet: BTreeMap::new(), lacks_events: false }
    }

    /// Finds the partitions without changes in one request, which is much smaller than their replays.
    pub(super) async fn ask_all(&mut self, next: &[u64]) {
        let end = &self.pair.ends[self.side as usize];
        if end.knows_quiet_robots() && !next.contains(&0) {
            let (keys, incarnation) = ((&end.name, &*end.subset.pattern()), &end.identity.meta.incarnation);
            self.quiet = end.client.quiet_partitions(keys, incarnation, next).await;
        }
    }

    /// Queues the changes of a partition from a position on, and advances the position.
    pub(super) async fn partition(&mut self, partition: Partition, next: &mut u64) -> Result<(), Problem> {
        if let Some(revision) = self.quiet.remove(&partition) {
            *next = revision + 1;
        } else if *next == 0 || !self.replay(partition, next).await? {
            self.list(partition, next).await?;
        }
        self.pair.reach(self.side, partition, *next - 1);
        Ok(())
    }

    /// Returns `false` if the changes are not retained, or a list is smaller than they are.
    async fn replay(&mut self, partition: Partition, next: &mut u64) -> Result<bool, Problem> {
        let end = &self.pair.ends[self.side as usize];
        let mut follower =
            Follower::new(&end.client, &end.name, partition).matching(&end.subset.pattern()).keys_only();
        let mut keys = BTreeSet::new();
        let mut repeats = 0;
        loop {
            let from = Place { next: *next, incarnation: Some(end.identity.meta.incarnation.clone()) };
            let changes = match follower.changes(&from).await {
                Err(error) if matches!(error.code(), Some(Code::Compacted | Code::Unsupported)) => {
                    self.lacks_events = error.code() == Some(Code::Unsupported);
                    return Ok(false);
                }
                changes => changes.at(end.side)?,
            };
            for event in changes.events {
                repeats += u64::from(!keys.insert(event.key.clone()));
                self.pair.note(self.side, event.key, event.found.revision, true);
            }
            *next = changes.next;
            if changes.next > changes.revision {
                return Ok(true);
            } else if repeats > 0 && repeats > self.pair.state.count().await? / u64::from(end.partitions()) {
                return Ok(false);
            }
        }
    }

    async fn list(&mut self, partition: Partition, next: &mut u64) -> Result<(), Problem> {
        let Poll { pair, side, .. } = *self;
        let end = &pair.ends[side as usize];
        let revision = end.keys(partition, 1).next_page().await.at(end.side)?.map_or(0, |page| page.revision);
        if revision + 1 == *next {
            return Ok(());
        }
        end.check_identity().await?;
        if revision + 1 < *next {
            return Err(pair.has_lost_changes(side).await);
        }
        let mut last = revision;
        let mut lister = end.keys(partition, PAGE);
        let mut present = BTreeSet::new();
        while let Some(page) = lister.next_page().await.at(end.side)? {
            last = last.max(page.revision);
            for listed in page.objects.into_iter().filter(|listed| listed.found.has_value()) {
                if listed.found.revision >= *next {
                    // The revision is that of the object, so it need not be this key that has changed.
                    let is_written = (1..=listed.found.created_revision).contains(next);
                    pair.note(side, listed.key.clone(), listed.found.revision, is_written);
                }
                present.insert(listed.key);
            }
        }
        // Turns continue meanwhile. A key that they have copied from this side may be gone again.
        let touched = pair.queue.borrow().touched();
        if self.known.is_none() {
            self.known = Some(pair.state.keys().await?.0);
        }
        for key in self.known.iter().flatten().chain(touched.iter().filter(|_| *next > 0)) {
            if end.identity.meta.partition(&key.object) == partition && !present.contains(key) {
                pair.note(side, key.clone(), if *next == 0 { UNKNOWN } else { last }, false);
            }
        }
        *next = revision + 1;
        Ok(())
    }
}
