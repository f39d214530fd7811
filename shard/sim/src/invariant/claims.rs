//! In the partition's order, a claim takes the oldest unclaimed object, and never one that another request has
//! claimed. The value of a claim is its request id in the simulation.

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// By group and first revision: the claim of each object that is known to exist.
    objects: BTreeMap<u64, BTreeMap<u64, Option<Bytes>>>,
}

impl Invariant for Claims {
    fn name(&self) -> &'static str {
        "claims"
    }

    fn source(&self) -> &'static str {
        "docs/protocol.md, Work queues"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let (changes, follows_gap) = facts.new_changes(at, seen);
        let objects = self.objects.entry(at.group).or_default();
        if follows_gap {
            objects.clear();
        }
        for change in changes {
            let (object, created) = (&change.key.object, change.created_revision);
            match (&change.key.entry, &change.kind) {
                (None, ChangeKind::Delete) => drop(objects.remove(&created)),
                (None, ChangeKind::Put(_)) | (Some(_), ChangeKind::Delete) => {
                    drop(objects.insert(created, None))
                }
                (Some(_), ChangeKind::Put(value)) => {
                    let claim = &value.payload;
                    let before = objects.insert(created, Some(claim.clone()));
                    let older = objects.range(..created).find(|(_, claim)| claim.is_none());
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
