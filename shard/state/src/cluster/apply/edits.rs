//! Tells a new edit of a file from one that the cluster has already seen on another node.
//!
//! Each file that makes an edit gets the next generation. A node that reads the file of a generation after its own is
//! catching up, and changes nothing. One that reads the file of an earlier generation is rolling back.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::NodeId;
use serde_json::json;

use super::fields::{Hashes, hash};
use crate::cluster::records::{AppliedFile, AppliedFiles};

/// The number of generations that are recognized.
const GENERATIONS: usize = 32;

/// What has changed in the file of a node, or in that of the clients.
pub(super) struct Edits<'a> {
    /// The paths that the file is entitled to change.
    pub(super) due: BTreeSet<String>,
    /// The paths that are a problem while they differ from the collection.
    pub(super) reported: BTreeSet<String>,
    files: &'a AppliedFiles,
    node: Option<NodeId>,
    next: AppliedFile,
}

impl<'a> Edits<'a> {
    pub(super) fn of(files: &'a AppliedFiles, node: Option<NodeId>, file: &Hashes) -> Self {
        let id = hash(&json!(file));
        let latest = |path: &String| files.latest.as_ref()?.get(path);
        let first_after = |own: u64| {
            let numbered = (0..=files.generation).rev().zip(&files.seen);
            numbered.filter(|(at, seen)| **seen == id && *at > own).map(|(at, _)| at).min()
        };
        let own = match (files.files.get(&name(node)), node) {
            (Some(own), _) => own.clone(),
            (None, None) => AppliedFile::default(),
            // Nothing tells whether its file is newer than the collection.
            (None, Some(_)) => AppliedFile {
                fields: file.clone(),
                id,
                generation: first_after(0).unwrap_or(files.generation),
                unapplied: file.keys().filter(|path| file.get(*path) != latest(path)).cloned().collect(),
            },
        };
        let reached = first_after(own.generation).filter(|_| own.id != id);
        let is_edited = |path: &String| file.get(path) != own.fields.get(path);
        let edited = file.keys().chain(own.fields.keys()).filter(|path| is_edited(path));
        // Withdrawing a value that was never applied changes nothing.
        let edited = edited.filter(|path| file.contains_key(*path) || !own.unapplied.contains(*path));
        let new = edited.filter(|path| node.is_none() || file.get(*path) != latest(path));
        let (due, mut reported): (BTreeSet<_>, _) = new.cloned().partition(|path| {
            node.is_none()
                || reached.is_none() && (!files.seen.contains(&id) || own.fields.get(path) == latest(path))
        });
        reported.extend(own.unapplied.iter().filter(|path| !is_edited(path)).cloned());
        let next =
            AppliedFile { fields: file.clone(), id, generation: reached.unwrap_or(own.generation), ..own };
        Edits { due, reported, files, node, next }
    }

    /// Returns the files after all edits but these are applied. Those that are `postponed` stay edits.
    pub(super) fn record(self, postponed: &BTreeSet<String>, blocked: BTreeSet<String>) -> AppliedFiles {
        let Edits { due, reported, files, node, mut next } = self;
        let mut files = files.clone();
        let is_in_force = |path: &&String| !postponed.contains(*path) && !blocked.contains(*path);
        if node.is_some() {
            if files.latest.is_none() || due.iter().any(|path| is_in_force(&path)) {
                files.generation += 1;
                files.seen.insert(0, next.id);
                files.seen.truncate(GENERATIONS);
                next.generation = files.generation;
            }
            let latest = files.latest.get_or_insert_with(|| next.fields.clone());
            due.union(&reported).filter(is_in_force).for_each(|path| copy(path, &next.fields, latest));
        }
        let before = files.files.remove(&name(node)).unwrap_or_default();
        postponed.iter().for_each(|path| copy(path, &before.fields, &mut next.fields));
        files.files.insert(name(node), AppliedFile { unapplied: blocked, ..next });
        files
    }
}

fn name(node: Option<NodeId>) -> String {
    node.map(|node| node.to_string()).unwrap_or_default()
}

fn copy(path: &str, from: &Hashes, to: &mut Hashes) {
    to.remove(path);
    to.extend(from.get(path).map(|hash| (path.to_owned(), *hash)));
}
