//! In the partition's order, a claim takes the oldest unclaimed object, and never one that another request has
//! claimed. The value of a claim is its request id in the simulation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use odgm_shard_server::state::{ChangeKind, ClaimEntry};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// By group and first revision: the claim of each object that is known to exist.
    objects: BTreeMap<u64, BTreeMap<u64, Option<Bytes>>>,
    /// By group and first revision: the objects that are delayed or set aside.
    blocked: BTreeSet<(u64, u64)>,
}

impl Invariant for Claims {
    fn name(&self) -> &'static str {
        "claims"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Work queues"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let (changes, follows_gap) = facts.new_changes(at, seen);
        let objects = self.objects.entry(at.group).or_default();
        if follows_gap {
            objects.clear();
            self.blocked.retain(|(group, _)| *group != at.group);
        }
        for change in changes {
            let (object, created) = (&change.key.object, change.created_revision);
            match (ClaimEntry::of(&change.key), &change.kind) {
                (Some(ClaimEntry::Attempts), _) => {}
                (Some(ClaimEntry::Delay | ClaimEntry::Failed), ChangeKind::Put(_)) => {
                    self.blocked.insert((at.group, created));
                }
                (Some(ClaimEntry::Delay | ClaimEntry::Failed), ChangeKind::Delete) => {
                    self.blocked.remove(&(at.group, created));
                }
                (Some(_), ChangeKind::Put(_)) if self.blocked.contains(&(at.group, created)) => {
                    return Err(format!("{object} was claimed while it was delayed or set aside"));
                }
                (None, ChangeKind::Delete) => drop(objects.remove(&created)),
                (None, ChangeKind::Put(_)) | (Some(_), ChangeKind::Delete) => {
                    drop(objects.insert(created, None))
                }
                (Some(_), ChangeKind::Put(value)) => {
                    facts.coverage.check();
                    let claim = &value.payload;
                    let before = objects.insert(created, Some(claim.clone()));
                    let older = objects.range(..created).find(|(older, claim)| {
                        claim.is_none() && !self.blocked.contains(&(at.group, **older))
                    });
                    match (before, older) {
                        (Some(Some(other)), _) if other != claim => {
                            return Err(format!("{claim:?} claimed {object}, which {other:?} has claimed"));
                        }
                        (Some(None), Some((older, _))) => {
                            return Err(format!(
                                "{claim:?} claimed {object} before the object of revision {older}"
                            ));
                        }
                        _ => {}
                    }
                }
            }
        }
        Ok(())
    }
}
