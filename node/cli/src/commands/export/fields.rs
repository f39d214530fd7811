//! Chooses the columns for the fields of JSON objects, and their order.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::commands::import::members::Members;

/// Maximum number of fields, and of bytes in a name. An object that needs more is exported as one cell.
const MAX_FIELDS: usize = 1000;
const MAX_NAME_BYTES: usize = 255;

/// A value that is a JSON object with distinct names.
pub(super) struct Object<'a> {
    pub(super) text: &'a str,
    pub(super) members: Members<'a>,
    /// Whether an import builds the same text from the members.
    pub(super) is_compact: bool,
}

impl<'a> Object<'a> {
    pub(super) fn parse(payload: &'a [u8]) -> Option<Self> {
        let text = std::str::from_utf8(payload).ok().filter(|text| text.trim_start().starts_with('{'))?;
        let members: Members<'a> = serde_json::from_str(text).ok()?;
        let mut names = Vec::from_iter(members.0.iter().map(|(name, _)| &**name));
        names.sort_unstable();
        if names.is_empty() || names.windows(2).any(|pair| pair[0] == pair[1]) {
            return None;
        }
        Some(Object { text, is_compact: members.compact()? == payload, members })
    }
}

/// The fields that were seen, numbered in that order.
#[derive(Debug, Default)]
pub(super) struct Fields {
    numbers: HashMap<String, usize>,
    /// The fields that directly follow each other in some object.
    neighbors: BTreeSet<(usize, usize)>,
    /// The fields of the last object, which most objects share.
    last: Vec<String>,
}

impl Fields {
    /// Adds the fields of an object. Returns `false`, now and later, if they exceed the limits.
    pub(super) fn add(&mut self, object: &Object<'_>) -> bool {
        let names = || object.members.0.iter().map(|(name, _)| &**name);
        if names().eq(self.last.iter().map(String::as_str)) {
            return true;
        }
        let new = names().filter(|name| !self.numbers.contains_key(*name)).count();
        if self.numbers.len() + new > MAX_FIELDS || names().any(|name| name.len() > MAX_NAME_BYTES) {
            return false;
        }
        self.last = names().map(str::to_owned).collect();
        let mut previous = None;
        for name in &self.last {
            let next = self.numbers.len();
            let number = *self.numbers.entry(name.clone()).or_insert(next);
            self.neighbors.extend(previous.replace(number).map(|previous| (previous, number)));
        }
        true
    }

    /// Returns the names in an order that agrees with all objects if possible, and whether it does.
    pub(super) fn ordered(self) -> (Vec<String>, bool) {
        let mut left = Vec::from_iter(self.numbers.into_iter().map(|(name, number)| (number, name)));
        left.sort_unstable();
        let mut predecessors = vec![HashSet::new(); left.len()];
        for (before, after) in self.neighbors {
            predecessors[after].insert(before);
        }
        let (mut names, mut agrees) = (Vec::new(), true);
        while !left.is_empty() {
            let free = left.iter().position(|(number, _)| predecessors[*number].is_empty());
            agrees &= free.is_some();
            let (number, name) = left.remove(free.unwrap_or(0));
            predecessors.iter_mut().for_each(|before| _ = before.remove(&number));
            names.push(name);
        }
        (names, agrees)
    }
}
