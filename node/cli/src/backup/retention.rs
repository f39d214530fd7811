//! Decides which backups of a directory `--keep` deletes, and which one a restore reads. Labels are given oldest first.

use std::collections::BTreeSet;

use super::label::{Held, Label};

/// The decision of `--keep` about one backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is among the newest backups of its data.
    Recent,
    /// It is kept regardless of the count, for this reason.
    Protected(&'static str),
    Superseded,
}

const UNREADABLE: Verdict = Verdict::Protected("the header is unreadable");
const UNIDENTIFIED: Verdict = Verdict::Protected("written by a version that did not record the source");
const OTHER_DATA: Verdict =
    Verdict::Protected("data of another collection, cluster or disk, or from before a loss or re-creation");
const LAST_OBJECTS: Verdict = Verdict::Protected("the last objects of a collection that is now empty");
const LAST_FULL: Verdict = Verdict::Protected("the last copy from before replicas started empty");
const LAST_IN_MEMORY: Verdict =
    Verdict::Protected("the last copy from before a collection in memory was lost");

/// Decides about a backup. The last of the `newer` ones was just taken.
pub(super) fn judge(backup: &Label, newer: &[Label], keep: usize) -> Verdict {
    let Some(current) = newer.last() else { return Verdict::Recent };
    let Some(collections) = &backup.collections else { return UNREADABLE };
    let supersedes = |later: &Label| collections.iter().all(|held| later.successor_of(held).is_some());
    let is_last = |falls_short: fn(&Held, &Held) -> bool| {
        let successors = |held| newer.iter().filter_map(move |later| later.successor_of(held));
        collections.iter().any(|held| successors(held).all(|later| falls_short(later, held)))
    };
    if collections.iter().any(|held| held.origin.is_none()) {
        UNIDENTIFIED
    } else if !supersedes(current) {
        OTHER_DATA
    } else if newer.iter().filter(|later| supersedes(later)).take(keep).count() < keep {
        Verdict::Recent
    } else if is_last(|later, held| held.has_objects && !later.has_objects) {
        LAST_OBJECTS
    } else if is_last(Held::began_refill) {
        LAST_FULL
    } else if collections.iter().any(|held| is_last_before_loss(held, newer, keep)) {
        LAST_IN_MEMORY
    } else {
        Verdict::Superseded
    }
}

/// Each restart of a single node loses its collections in memory, so only the last `keep` losses count, and an earlier one
/// that no later backup has made up for in size.
fn is_last_before_loss(held: &Held, newer: &[Label], keep: usize) -> bool {
    let successors = || newer.iter().filter_map(|later| later.successor_of(held));
    let losses = BTreeSet::from_iter(successors().map(Held::memory_id));
    !losses.contains(&held.memory_id())
        && successors().all(|later| later.may_have_lost(held))
        && (losses.len() <= keep || successors().all(|later| later.keys_in_memory() < held.keys_in_memory()))
}

/// Returns the index of the backup to restore: the newest that has the `only` collections, except that backups of
/// collections that never had objects do not hide the data that was lost before them. An unreadable backup is not
/// skipped, so that its damage is reported.
pub(super) fn choose(labels: &[Label], only: &[u64]) -> Option<usize> {
    let has_all = |label: &Label| only.iter().all(|name| label.held().iter().any(|held| held.name == *name));
    let candidates =
        || labels.iter().enumerate().rev().filter(|(_, label)| label.collections.is_none() || has_all(label));
    let filled = candidates()
        .find(|(_, label)| label.collections.is_none() || with_objects(label, only).next().is_some());
    let Some((at, filled)) = filled else {
        return candidates().next().map(|(at, _)| at).or_else(|| labels.len().checked_sub(1));
    };
    // If clients deleted the objects, the empty collections are the latest state of the same data.
    let emptied = candidates().find(|(_, later)| filled.collections.is_some() && !lacks(later, filled, only));
    Some(emptied.map_or(at, |(later, _)| later.max(at)))
}

/// Returns whether `other` has objects of which `chosen` is not known to be a complete later state.
pub(super) fn lacks(chosen: &Label, other: &Label, only: &[u64]) -> bool {
    with_objects(other, only)
        .any(|held| chosen.successor_of(held).is_none_or(|later| later.may_have_lost(held)))
}

fn with_objects<'a>(label: &'a Label, only: &[u64]) -> impl Iterator<Item = &'a Held> {
    label.held().iter().filter(|held| held.has_objects && (only.is_empty() || only.contains(&held.name)))
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Recent, Superseded};
    use super::*;
    use crate::backup::Memory;

    /// Parses backups such as `A1+b1`. A collection has a name, in upper case if it has objects, then optionally an origin
    /// and a revision. `~` marks a refilling one, `@` precedes the id and the number of keys of one in memory,
    /// and `?` is unreadable.
    fn labels(text: &str) -> Vec<Label> {
        let held = |text: &str| Held {
            name: text.as_bytes()[0].to_ascii_lowercase().into(),
            origin: text.as_bytes().get(1).copied().map(u64::from),
            incarnation: 0,
            revisions: text.as_bytes().get(2).copied().map_or(0, u64::from),
            has_objects: text.starts_with(char::is_uppercase),
            refilling: text.ends_with('~'),
            memory: text
                .split_once('@')
                .map(|(_, memory)| memory.as_bytes())
                .map(|memory| Memory { id: memory[0].into(), keys: memory[1].into() }),
        };
        let label = |text: &str| Label {
            lineage: None,
            order: 0,
            collections: (text != "?").then(|| text.split('+').map(held).collect()),
        };
        text.split_whitespace().map(label).collect()
    }

    #[test]
    fn only_later_states_of_the_same_data_displace_a_backup() {
        for (backups, first) in [
            ("A1", Recent),
            ("A1 A1", Recent),
            ("A1 B1 ? A2 A A1", Recent),
            ("A1 A1 A1", Superseded),
            ("A1 A1+B1 A1+B1", Superseded),
            ("a1 a1 a1", Superseded),
            ("A1 A1 a1", Superseded),
            ("A15 A15 A16", Superseded),
            ("A1 a1 a1", LAST_OBJECTS),
            ("A1+B1 A1+b1 A1+b1", LAST_OBJECTS),
            ("A10 A10~ A10~", LAST_FULL),
            ("A10 A10 A10~", Superseded),
            ("A10~ A10~ A10~", Superseded),
            ("A10@x9 A10@x5 A10@y1", Superseded),
            ("A10@x1 A10@y1 A10@y9", LAST_IN_MEMORY),
            ("A10@x9 A10@y1 a10@z0", LAST_IN_MEMORY),
            ("A10@x9 A10@y1 A10@z1 A10@w1", LAST_IN_MEMORY),
            ("A10@x5 A10@y1 A10@z5 A10@w1", Superseded),
            ("A10@x5 A10@y1~ A10@x1", Superseded),
            ("A10@y1~ A10@x1 A10@x1", Superseded),
            ("a10@x0 A10@y1 A10@y1", Superseded),
            ("A10 A10@y1 A10@y1", LAST_IN_MEMORY),
            ("A1 A1 A1 B1", OTHER_DATA),
            ("A1+B1 A1 A1", OTHER_DATA),
            ("A1 A2 A2", OTHER_DATA),
            ("A15 A13 A14", OTHER_DATA),
            ("A A1 A1", UNIDENTIFIED),
            ("? A1 A1", UNREADABLE),
        ] {
            let labels = labels(backups);
            assert_eq!(judge(&labels[0], &labels[1..], 2), first, "{backups}");
        }
    }

    #[test]
    fn a_restore_reads_the_newest_backup_unless_its_cluster_started_empty() {
        for (backups, only, chosen) in [
            ("", "", None),
            ("A1 A1", "", Some(1)),
            ("A A", "", Some(1)),
            ("A1 A2", "", Some(1)),
            ("a1 a2", "", Some(1)),
            ("A1 A1 a2 a2", "", Some(1)),
            ("A a2", "", Some(0)),
            ("A1 a1 a2", "", Some(1)),
            ("A10@x9 a10@x0", "", Some(1)),
            ("A10@x9 a10@y0", "", Some(0)),
            ("A1 B1", "a", Some(0)),
            ("A1+B1 a2+B2", "a", Some(0)),
            ("A1 B1", "c", Some(1)),
            ("A1 ?", "a", Some(1)),
            ("? A1", "", Some(1)),
        ] {
            let only = Vec::from_iter(only.bytes().map(u64::from));
            assert_eq!(choose(&labels(backups), &only), chosen, "{backups}");
        }
    }
}
