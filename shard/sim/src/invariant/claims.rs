//! In the partition's order, a claim takes the first unclaimed object, and never one that another request has claimed.
//! Only the current claim writes under its token. An object that keeps returning waits, and follows the others.
//!
//! The value of a claim is its request id in the simulation.

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_shard_protocol::model::FREE_DELIVERIES;
use odgm_shard_server::state::{Change, ChangeKind, ClaimEntry};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// By group and first revision: the objects whose every change is known.
    objects: BTreeMap<u64, BTreeMap<u64, Item>>,
}

#[derive(Debug, Default)]
struct Item {
    /// The value and the token of the claim.
    claim: Option<(Bytes, u64)>,
    /// Whether the object is delayed or set aside.
    is_blocked: bool,
    /// Whether the last claim has counted an attempt, which has its own rule for the delay.
    has_failed: bool,
    deliveries: u64,
    place: u64,
    /// Whether the object has returned without the delay that was due.
    is_early: bool,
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
        }
        changes.iter().try_for_each(|change| {
            facts.coverage.check_if(ClaimEntry::of(&change.key) == Some(ClaimEntry::Held));
            apply(objects, change)
                .map_err(|wrong| format!("{} at revision {}: {wrong}", change.key, change.revision))
        })
    }
}

fn apply(objects: &mut BTreeMap<u64, Item>, change: &Change) -> Result<(), &'static str> {
    let created = change.created_revision;
    let new = (change.version == 1).then(|| Item { place: created, ..Item::default() });
    let Some(mut item) = objects.remove(&created).or(new) else { return Ok(()) };
    match (ClaimEntry::of(&change.key), &change.kind, &item.claim) {
        (Some(ClaimEntry::Attempts), kind, _) => item.has_failed |= *kind != ChangeKind::Delete,
        (Some(ClaimEntry::Failed), ChangeKind::Put(_), _) => {
            (item.is_blocked, item.deliveries, item.place) = (true, 0, created)
        }
        (Some(ClaimEntry::Delay | ClaimEntry::Failed), kind, _) => {
            item.is_blocked = *kind != ChangeKind::Delete
        }
        (Some(ClaimEntry::Held), ChangeKind::Delete, _) => {
            item.claim = None;
            item.is_early = item.deliveries > FREE_DELIVERIES && !item.is_blocked && !item.has_failed;
        }
        (Some(ClaimEntry::Held), ChangeKind::Put(value), Some((other, _))) if value.payload != other => {
            return Err("claimed during another claim");
        }
        (Some(ClaimEntry::Held), ChangeKind::Put(value), None) => {
            if item.is_blocked || item.is_early {
                return Err("claimed while it should be delayed or set aside");
            } else if objects.values().any(|it| it.claim.is_none() && !it.is_blocked && it.place < item.place)
            {
                return Err("claimed before an object that precedes it");
            }
            (item.claim, item.has_failed) = (Some((value.payload.clone(), change.revision)), false);
            item.deliveries += 1;
            item.place = if item.deliveries > FREE_DELIVERIES { change.revision } else { created };
        }
        (None, ChangeKind::Delete, _) if change.key.entry.is_none() => return Ok(()),
        (None, ChangeKind::Put(note), claim)
            if item.deliveries > 0
                && change.key.entry.is_some()
                && claim.as_ref().is_none_or(|(_, token)| note.payload != token.to_string()) =>
        {
            return Err("written under a claim that had ended");
        }
        _ => {}
    }
    objects.insert(created, item);
    Ok(())
}
