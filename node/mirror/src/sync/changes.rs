//! Finds the keys that have changed on one side: from the history, or else from a list of the keys.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_client::Place;
use odgm_shard_client::copy::Follower;
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;

use super::pair::{PAGE, Pair};
use super::side::SyncSide;
use crate::problem::{At, Problem, Retry};

/// The revision of a change of which only the effect is known.
pub(super) const UNKNOWN: u64 = u64::MAX;

/// The keys that may differ, with the revision of the last known change on each side.
#[derive(Debug, Default)]
pub(super) struct Changed(pub(super) BTreeMap<ObjectKey, [u64; 2]>);

impl Changed {
    pub(super) fn note(&mut self, side: SyncSide, key: ObjectKey, revision: u64) {
        let known = &mut self.0.entry(key).or_default()[side as usize];
        *known = revision.max(*known);
    }

    /// Notes the changes from `positions` on, and advances the positions.
    pub(super) async fn poll(
        &mut self,
        pair: &Pair<'_>,
        side: SyncSide,
        positions: &mut [u64],
    ) -> Result<(), Problem> {
        let (end, mut known) = (&pair.ends[side as usize], None);
        for (partition, next) in (0..).map(Partition).zip(positions) {
            if (*next == 0 || !self.replay(pair, (side, partition), next).await?)
                && let Some(listed) = self.list(pair, (side, partition), next).await?
            {
                if known.is_none() {
                    known = Some(pair.state.keys().await?);
                }
                let is_gone = |key: &&ObjectKey| {
                    end.identity.meta.partition(&key.object) == partition && !listed.contains(key)
                };
                known.iter().flatten().filter(is_gone).for_each(|key| self.note(side, key.clone(), UNKNOWN));
            }
            pair.reach(side, partition, *next - 1);
        }
        Ok(())
    }

    /// Returns `false` if the changes are not retained, or a list is smaller than they are.
    async fn replay(
        &mut self,
        pair: &Pair<'_>,
        (side, partition): (SyncSide, Partition),
        next: &mut u64,
    ) -> Result<bool, Problem> {
        let (end, mut count) = (&pair.ends[side as usize], 0);
        let mut follower =
            Follower::new(&end.client, &end.name, partition).matching(&end.subset.pattern()).keys_only();
        loop {
            let from = Place { next: *next, incarnation: Some(end.identity.meta.incarnation.clone()) };
            let changes = match follower.changes(&from).await {
                Err(error) if matches!(error.code(), Some(Code::Compacted | Code::Unsupported)) => {
                    return Ok(false);
                }
                changes => changes.at(end.side)?,
            };
            for event in changes.events {
                count += 1;
                self.note(side, event.key, event.found.revision);
            }
            *next = changes.next;
            if changes.next > changes.revision {
                return Ok(true);
            } else if count > pair.state.count().await? / u64::from(end.partitions()) {
                return Ok(false);
            }
        }
    }

    /// Returns the keys of a partition, or `None` if it has not changed.
    async fn list(
        &mut self,
        pair: &Pair<'_>,
        (side, partition): (SyncSide, Partition),
        next: &mut u64,
    ) -> Result<Option<BTreeSet<ObjectKey>>, Problem> {
        let end = &pair.ends[side as usize];
        let revision = end.keys(partition, 1).next_page().await.at(end.side)?.map_or(0, |page| page.revision);
        if revision + 1 == *next {
            return Ok(None);
        }
        end.check_identity().await?;
        if revision + 1 < *next {
            pair.state.reset().await?;
            return Err(end
                .side
                .problem(Retry::NewAttempt, "the collection has lost changes; uniting both sides"));
        }
        let (mut lister, mut keys) = (end.keys(partition, PAGE), BTreeSet::new());
        while let Some(page) = lister.next_page().await.at(end.side)? {
            for listed in page.objects.into_iter().filter(|listed| listed.found.has_value()) {
                if listed.found.revision >= *next {
                    self.note(side, listed.key.clone(), listed.found.revision);
                }
                keys.insert(listed.key);
            }
        }
        *next = revision + 1;
        Ok(Some(keys))
    }
}
