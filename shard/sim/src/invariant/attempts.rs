//! A claim reports which attempt it is. An expiry counts as one, the delay doubles with each, and the last one sets
//! the item aside. A worker that has claimed an item is never told that there is none.

use std::collections::BTreeMap;

use odgm_checker::history::text_of;
use odgm_shard_server::runtime::unix_ms;
use odgm_shard_server::state::{Change, ChangeKind, ClaimEntry, Retries};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

/// Ends the name of a worker that lets its claim expire.
pub(crate) const VANISHES: &str = "-vanishes";

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// By group and first revision: the items whose every change is known.
    items: BTreeMap<(u64, u64), Item>,
    /// The revision and the attempt of each worker's claim.
    claims: BTreeMap<String, (u64, u64)>,
}

#[derive(Debug, Default)]
struct Item {
    failed: u64,
    retries: Retries,
    /// Whether the current claim can only expire, and is not counted yet.
    expires: bool,
    /// Whether the value was written since the last claim ended, so that it may be a new job.
    is_written: bool,
    returns_unix_ms: u64,
}

impl Invariant for Attempts {
    fn name(&self) -> &'static str {
        "attempts"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Failed attempts"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::ClaimAnswered { attempt: Some(_), .. }));
        if let Seen::ClaimAnswered { worker, attempt, after } = seen
            && let Some((revision, expected)) = self.claims.get(worker)
            && attempt.map_or(revision <= after, |attempt| attempt != *expected)
        {
            return Err(format!("{worker} made attempt {expected}, but was told {attempt:?}"));
        }
        let (changes, follows_gap) = facts.new_changes(at, seen);
        if follows_gap {
            self.items.retain(|(group, _), _| *group != at.group);
        }
        changes.iter().try_for_each(|change| {
            self.apply(at.group, change).map_err(|wrong| format!("{}: {wrong}", change.key))
        })
    }
}

impl Attempts {
    fn apply(&mut self, group: u64, change: &Change) -> Result<(), &'static str> {
        if change.version == 1 {
            self.items.insert((group, change.created_revision), Item::default());
        }
        let Some(item) = self.items.get_mut(&(group, change.created_revision)) else { return Ok(()) };
        match (ClaimEntry::of(&change.key), &change.kind) {
            (Some(ClaimEntry::Held), ChangeKind::Put(_))
                if unix_ms(change.time) + 1 < item.returns_unix_ms =>
            {
                return Err("claimed before its delay had passed");
            }
            (Some(ClaimEntry::Held), ChangeKind::Put(value)) => {
                let worker = text_of(&value.payload);
                (item.retries, item.expires) =
                    (Retries::of(value.attachment.as_ref()), worker.ends_with(VANISHES));
                self.claims.entry(worker).or_insert((change.revision, item.failed + 1));
            }
            (Some(ClaimEntry::Held), ChangeKind::Delete) if item.expires && !item.is_written => {
                return Err("the expiry was not counted");
            }
            (Some(ClaimEntry::Held), ChangeKind::Delete) => item.is_written = false,
            (Some(ClaimEntry::Attempts), ChangeKind::Delete) => item.failed = 0,
            (None, ChangeKind::Put(_)) if change.key.entry.is_none() => item.is_written = change.version > 1,
            (Some(entry @ (ClaimEntry::Attempts | ClaimEntry::Failed)), ChangeKind::Put(_)) => {
                let is_last = Some(item.failed + 1) == item.retries.max_attempts;
                if is_last != (entry == ClaimEntry::Failed) {
                    return Err("set aside after the wrong number of attempts");
                }
                // A first attempt has no delay if it expired.
                let delay_ms =
                    if is_last || item.failed == 0 { 0 } else { item.retries.delay_ms << item.failed };
                item.returns_unix_ms = unix_ms(change.time) + delay_ms;
                (item.failed, item.expires) = (if is_last { 0 } else { item.failed + 1 }, false);
            }
            _ => {}
        }
        Ok(())
    }
}
