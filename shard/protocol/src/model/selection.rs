//! Selects the keys of a partition for a read, using key-expression wildcards over the object and entry
//! chunks.
//!
//! A key's path is its object chunk, followed by its entry chunk if it has one. A selection is a set of
//! patterns over such paths, with zenoh's rules: `*` matches one chunk, `**` any number of chunks, and `$*`
//! any part of a chunk. Keys contain no wildcards, so intersection reduces to a plain match.

use std::num::NonZeroU32;

use super::series::{self, Thinning};
use crate::object::{EntryName, ObjectId, ObjectKey};

/// One chunk of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Chunk {
    /// `**`
    Any,
    /// `*`
    One,
    /// Literal parts with any text allowed between them. A literal chunk is a single part.
    Parts(Vec<String>),
}

impl Chunk {
    fn parse(chunk: &str) -> Self {
        match chunk {
            "**" => Chunk::Any,
            "*" => Chunk::One,
            parts => Chunk::Parts(parts.split("$*").map(str::to_owned).collect()),
        }
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            Chunk::Any | Chunk::One => true,
            Chunk::Parts(parts) => match parts.as_slice() {
                [] => name.is_empty(),
                [literal] => literal == name,
                [head, middle @ .., tail] => parts_match(head, middle, tail, name),
            },
        }
    }

    fn literal(&self) -> Option<&str> {
        match self {
            Chunk::Parts(parts) if parts.len() == 1 => Some(&parts[0]),
            _ => None,
        }
    }

    /// Returns the prefix of all matching names.
    fn head(&self) -> &str {
        match self {
            Chunk::Parts(parts) => parts.first().map_or("", String::as_str),
            _ => "",
        }
    }
}

/// Matches each middle part at its leftmost position, which leaves the most text for the remaining parts.
fn parts_match(head: &str, middle: &[String], tail: &str, name: &str) -> bool {
    let Some(mut rest) = name.strip_prefix(head) else { return false };
    for part in middle {
        match rest.find(part.as_str()) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(tail)
}

fn path_matches(pattern: &[Chunk], path: &[&str]) -> bool {
    match (pattern.split_first(), path.split_first()) {
        (None, None) => true,
        (None, Some(_)) => false,
        (Some((Chunk::Any, rest)), None) => path_matches(rest, path),
        (Some(_), None) => false,
        (Some((Chunk::Any, rest)), Some((_, names))) => {
            path_matches(rest, path) || path_matches(pattern, names)
        }
        (Some((chunk, rest)), Some((name, names))) => chunk.matches(name) && path_matches(rest, names),
    }
}

/// A set of patterns over the object and entry chunks. A key is selected if any pattern matches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    patterns: Vec<Vec<Chunk>>,
    ids: NameRange,
    entries: NameRange,
    thinning: Option<Box<Thinning>>,
    last: Option<NonZeroU32>,
    has_payloads: bool,
    is_of_previous: bool,
    is_reversed: bool,
    page_bytes: Option<u64>,
}

/// The ids or entry names from `start` up to but excluding `stop`, compared bytewise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NameRange {
    /// The inclusive lower bound.
    pub start: Option<String>,
    /// The exclusive upper bound.
    pub stop: Option<String>,
}

impl NameRange {
    /// Returns the names of the samples of a [series] between two NTP64 times.
    pub fn of_times(times: std::ops::Range<u64>) -> Self {
        let [start, stop] = [times.start, times.end].map(|time| Some(series::name(time).to_string()));
        NameRange { start, stop }
    }

    /// Returns whether there is no bound.
    pub fn is_unbounded(&self) -> bool {
        self.start.is_none() && self.stop.is_none()
    }

    /// Returns the parameters of a list.
    pub fn parameters(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("start", &self.start), ("stop", &self.stop)]
            .into_iter()
            .filter_map(|(name, bound)| Some((name, bound.as_deref()?)))
    }

    fn contains(&self, name: &str) -> bool {
        self.start.as_deref().is_none_or(|start| start <= name)
            && self.stop.as_deref().is_none_or(|stop| name < stop)
    }
}

impl Selection {
    /// Selects the keys whose path matches one of the patterns. Each pattern is a list of chunks, such as
    /// `["alice", "**"]`.
    pub fn new<'a>(patterns: impl IntoIterator<Item = Vec<&'a str>>) -> Self {
        let parse = |pattern: Vec<&str>| pattern.into_iter().map(Chunk::parse).collect::<Vec<_>>();
        let patterns = patterns.into_iter().map(parse).filter(|pattern| may_match(pattern)).collect();
        Selection {
            patterns,
            ids: NameRange::default(),
            entries: NameRange::default(),
            thinning: None,
            last: None,
            has_payloads: true,
            is_of_previous: false,
            is_reversed: false,
            page_bytes: None,
        }
    }

    /// Narrows the selection to a range of entries if it names one object, and otherwise to a range of ids.
    #[must_use]
    pub fn within(self, range: NameRange) -> Self {
        if self.object().is_some() {
            Selection { entries: range, ..self }
        } else {
            Selection { ids: range, ..self }
        }
    }

    /// Asks a list to thin out the selected samples of a series.
    #[must_use]
    pub fn thinned(self, thinning: Option<Thinning>) -> Self {
        Selection { thinning: thinning.map(Box::new), ..self }
    }

    /// Asks a list to start at this many results before the end of a series.
    #[must_use]
    pub fn with_last(self, last: Option<NonZeroU32>) -> Self {
        Selection { last, ..self }
    }

    /// Returns the argument of [`Selection::with_last`].
    pub fn last(&self) -> Option<NonZeroU32> {
        self.last
    }

    /// Returns whether a list reads the entries as the samples of a series.
    pub fn is_of_samples(&self) -> bool {
        self.thinning.is_some() || self.last.is_some()
    }

    /// Asks a replay for changes with empty payloads.
    #[must_use]
    pub fn without_payloads(self) -> Self {
        Selection { has_payloads: false, ..self }
    }

    /// Returns whether a replay includes the payloads.
    pub fn has_payloads(&self) -> bool {
        self.has_payloads
    }

    /// Asks a replay for the values that the changes replaced.
    #[must_use]
    pub fn of_previous(self) -> Self {
        Selection { is_of_previous: true, ..self }
    }

    /// Returns whether a replay has the replaced values instead of the new ones.
    pub fn is_of_previous(&self) -> bool {
        self.is_of_previous
    }

    /// Asks a list for descending order.
    #[must_use]
    pub fn reversed(self) -> Self {
        Selection { is_reversed: true, ..self }
    }

    /// Returns whether a list is in descending order.
    pub fn is_reversed(&self) -> bool {
        self.is_reversed
    }

    /// Asks a list to end its page before it exceeds this size.
    #[must_use]
    pub fn with_page_bytes(self, page_bytes: Option<u64>) -> Self {
        Selection { page_bytes, ..self }
    }

    /// Returns the argument of [`Selection::with_page_bytes`].
    pub fn page_bytes(&self) -> Option<u64> {
        self.page_bytes
    }

    /// Returns how a list thins out the samples.
    pub fn thinning(&self) -> Option<&Thinning> {
        self.thinning.as_deref()
    }

    /// Returns the range of the selected ids.
    pub fn ids(&self) -> &NameRange {
        &self.ids
    }

    /// Returns the range of the selected entries.
    pub fn entries(&self) -> &NameRange {
        &self.entries
    }

    /// Selects every key.
    pub fn all() -> Self {
        Selection::new([vec!["**"]])
    }

    /// Selects a single key.
    pub fn key(key: &ObjectKey) -> Self {
        let mut path = vec![key.object.as_str()];
        path.extend(key.entry.as_ref().map(EntryName::as_str));
        Selection::new([path])
    }

    /// Returns whether a key is selected.
    pub fn contains(&self, key: &ObjectKey) -> bool {
        match &key.entry {
            None => self.contains_own(&key.object),
            Some(entry) => {
                let path = [key.object.as_str(), entry.as_str()];
                self.ids.contains(path[0])
                    && self.entries.contains(path[1])
                    && self.patterns.iter().any(|pattern| path_matches(pattern, &path))
            }
        }
    }

    /// Returns whether an object's own value is selected.
    pub fn contains_own(&self, object: &ObjectId) -> bool {
        self.ids.contains(object.as_str())
            && self.entries.is_unbounded()
            && self.patterns.iter().any(|pattern| path_matches(pattern, &[object.as_str()]))
    }

    /// Returns whether the selection names a single key, and thus requests a value instead of a list.
    pub fn is_one_key(&self) -> bool {
        let [pattern] = self.patterns.as_slice() else { return false };
        pattern.iter().all(|chunk| chunk.literal().is_some())
    }

    /// Returns whether every selected key is this entry of its object or, with `None`, its own value.
    pub fn is_only(&self, entry: Option<&EntryName>) -> bool {
        self.patterns.iter().all(|pattern| match (pattern.as_slice(), entry) {
            ([object], None) => *object != Chunk::Any,
            ([object, name], Some(entry)) => *object != Chunk::Any && name.literal() == Some(entry.as_str()),
            _ => false,
        })
    }

    /// Returns whether all objects and no entries are selected.
    pub fn is_all_objects(&self) -> bool {
        self.ids.is_unbounded()
            && self.is_only(None)
            && self.patterns.iter().any(|pattern| pattern == &[Chunk::One])
    }

    /// Returns whether every key is selected.
    pub fn is_all_keys(&self) -> bool {
        let is_all = |pattern: &[Chunk]| matches!(pattern, [Chunk::Any] | [Chunk::One, Chunk::Any]);
        self.ids.is_unbounded() && self.patterns.iter().any(|pattern| is_all(pattern))
    }

    /// Returns the common name prefix of the selected entries of this object, or `None` if no entry is
    /// selected.
    pub fn entry_head(&self, object: &ObjectId) -> Option<&str> {
        let heads = self.patterns.iter().flat_map(|pattern| entry_heads(pattern, object.as_str()));
        heads.reduce(common_head)
    }

    /// Returns the common id prefix of the selected objects, or `None` if the selection is empty.
    pub fn object_head(&self) -> Option<&str> {
        self.patterns.iter().map(|pattern| pattern.first().map_or("", Chunk::head)).reduce(common_head)
    }

    /// Returns the object id if all patterns name the same object literally.
    pub fn object(&self) -> Option<&str> {
        let mut ids = self.patterns.iter().map(|pattern| pattern.first().and_then(Chunk::literal));
        let first = ids.next()??;
        ids.all(|id| id == Some(first)).then_some(first)
    }
}

/// Paths have one or two chunks, so a pattern that requires none or more than two matches nothing.
fn may_match(pattern: &[Chunk]) -> bool {
    let least = pattern.iter().filter(|chunk| **chunk != Chunk::Any).count();
    !pattern.is_empty() && least <= 2
}

/// Returns the prefixes of the entry names that one pattern may match under an object.
fn entry_heads<'a>(pattern: &'a [Chunk], object: &str) -> Vec<&'a str> {
    let mut heads = Vec::new();
    for split in 0..=pattern.len() {
        let (objects, entries) = pattern.split_at(split);
        if path_matches(objects, &[object]) {
            // After a leading `**`, the next chunk may match instead, whether or not it ends the path.
            match entries {
                [Chunk::Any, ..] => heads.push(""),
                [chunk, rest @ ..] if rest.iter().all(|chunk| *chunk == Chunk::Any) => {
                    heads.push(chunk.head());
                }
                _ => {}
            }
            // A `**` at the end of the object part may also match the entry.
            if objects.last() == Some(&Chunk::Any) && entries.is_empty() {
                heads.push("");
            }
        }
    }
    heads
}

fn common_head<'a>(a: &'a str, b: &'a str) -> &'a str {
    let ends = a.char_indices().zip(b.chars()).find(|((_, x), y)| x != y);
    let length = ends.map_or_else(|| a.len().min(b.len()), |((at, _), _)| at);
    &a[..length]
}
