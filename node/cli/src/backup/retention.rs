//! Decides which backups of a directory `--keep` deletes, and which one a restore reads. Labels are given oldest first.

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

/// Decides about a backup. The last of the `newer` ones was just taken.
pub(super) fn judge(backup: &Label, newer: &[Label], keep: usize) -> Verdict {
    let Some(current) = newer.last() else { return Verdict::Recent };
    let Some(collections) = &backup.collections else { return UNREADABLE };
    let supersedes = |later: &Label| collections.iter().all(|held| later.successor_of(held).is_some());
    let has_later_objects =
        |held| newer.iter().filter_map(|later| later.successor_of(held)).any(|later| later.has_objects);
    if collections.iter().any(|held| held.origin.is_none()) {
        UNIDENTIFIED
    } else if !supersedes(current) {
        OTHER_DATA
    } else if newer.iter().filter(|later| supersedes(later)).take(keep).count() < keep {
        Verdict::Recent
    } else if collections.iter().any(|held| held.has_objects && !has_later_objects(held)) {
        LAST_OBJECTS
    } else {
        Verdict::Superseded
    }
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

/// Returns whether `other` has objects of which `chosen` is not known to be a later state.
pub(super) fn lacks(chosen: &Label, other: &Label, only: &[u64]) -> bool {
    with_objects(other, only).any(|held| chosen.successor_of(held).is_none())
}

fn with_objects<'a>(label: &'a Label, only: &[u64]) -> impl Iterator<Item = &'a Held> {
    label.held().iter().filter(|held| held.has_objects && (only.is_empty() || only.contains(&held.name)))
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Recent, Superseded};
    use super::*;

    /// Parses backups such as `A1+b1`. A collection has a name, in upper case if it has objects, then optionally an origin
    /// and a revision. `?` is unreadable.
    fn labels(text: &str) -> Vec<Label> {
        let held = |text: &str| Held {
            name: text.as_bytes()[0].to_ascii_lowercase().into(),
            origin: text.as_bytes().get(1).copied().map(u64::from),
            incarnation: 0,
            revisions: text.as_bytes().get(2).copied().map_or(0, u64::from),
            has_objects: text.starts_with(char::is_uppercase),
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
