//! Counts the objects of a file and finds its duplicate keys, from hashes of 8 bytes.

use odgm_shard_protocol::object::ObjectKey;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::record::Problem;
use crate::commands::progress::counted;

/// Number of duplicates that a message names.
const SHOWN: usize = 5;

/// The hashes of all keys.
#[derive(Debug, Default)]
pub(super) struct Keys {
    all: Vec<u64>,
    own_values: u64,
    /// The own keys of the objects whose entries do not directly follow their value.
    owners: Vec<u64>,
    last_owner: Option<u64>,
}

/// Returns two independent hashes.
fn hashes(object: &str, entry: &str) -> (u64, u64) {
    let hash = xxh3_128_with_seed(object.as_bytes(), xxh3_64(entry.as_bytes()));
    (hash as u64, (hash >> 64) as u64)
}

fn hashes_of(key: &ObjectKey) -> (u64, u64) {
    hashes(key.object.as_str(), key.entry.as_ref().map_or("", |entry| entry.as_str()))
}

impl Keys {
    pub(super) fn add(&mut self, key: &ObjectKey) {
        self.all.push(hashes_of(key).0);
        let owner = hashes(key.object.as_str(), "").0;
        let is_next_object = self.last_owner.replace(owner) != Some(owner);
        match key.entry {
            None => self.own_values += 1,
            Some(_) if is_next_object => self.owners.push(owner),
            Some(_) => {}
        }
    }

    /// Returns the numbers of objects and of keys, and the hashes that occur more than once.
    pub(super) fn finish(mut self) -> (u64, u64, Suspects) {
        self.all.sort_unstable();
        self.owners.sort_unstable();
        self.owners.dedup();
        let without_value = self.owners.iter().filter(|owner| self.all.binary_search(owner).is_err()).count();
        let repeated = self.all.chunk_by(|one, other| one == other).filter(|equal| equal.len() > 1);
        let hashes = repeated.map(|equal| (equal[0], 0, 0)).collect();
        let suspects = Suspects { hashes, duplicates: 0, first: Vec::new() };
        (self.own_values + without_value as u64, self.all.len() as u64, suspects)
    }
}

/// Confirms and names duplicates while the file is read again.
#[derive(Debug)]
pub(super) struct Suspects {
    /// Each repeated hash, with the second hash and the line of its first key; the line is 0 until then.
    hashes: Vec<(u64, u64, u64)>,
    duplicates: u64,
    first: Vec<String>,
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    pub(super) fn add(&mut self, line: u64, key: &ObjectKey) {
        let (hash, second) = hashes_of(key);
        let Ok(position) = self.hashes.binary_search_by_key(&hash, |(hash, ..)| *hash) else { return };
        match self.hashes[position] {
            (_, _, 0) => self.hashes[position] = (hash, second, line),
            (_, earlier, earlier_line) if earlier == second => {
                self.duplicates += 1;
                if self.first.len() < SHOWN {
                    self.first
                        .push(format!("line {line} repeats {:?} of line {earlier_line}", key.to_string()));
                }
            }
            _ => {}
        }
    }

    /// Fails if there are duplicates.
    pub(super) fn finish(self) -> Result<(), Problem> {
        if self.duplicates == 0 {
            return Ok(());
        }
        let more = if self.duplicates > SHOWN as u64 { ", …" } else { "" };
        Err(Problem::File(format!(
            "{}: {}{more}",
            counted(self.duplicates, "duplicate id"),
            self.first.join(", ")
        )))
    }
}
