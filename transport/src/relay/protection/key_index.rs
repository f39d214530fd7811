//! A set of key expressions that finds those which match a key without comparing it with all of them, as zenoh does
//! (`Resource::get_matches`, net/routing/dispatcher/resource.rs).
//!
//! A tree of chunks selects the candidates, which are then compared exactly. A chunk with a wildcard is filed under the
//! text before that, and a `**` ends the path.

use std::collections::{BTreeMap, HashMap};

use zenoh::key_expr::OwnedKeyExpr;

use crate::{intersects, keyexpr};

/// Deeper chunks are not filed, which bounds the recursion.
const MAX_DEPTH: usize = 8;

#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// The expressions whose path ends here, each with the number of times that it was added.
    ends: HashMap<OwnedKeyExpr, usize>,
    literals: HashMap<String, KeyIndex>,
    /// By the length of the text before the wildcard, and by that text.
    prefixes: BTreeMap<usize, HashMap<String, KeyIndex>>,
}

impl KeyIndex {
    pub(super) fn add(&mut self, keys: &keyexpr) {
        let node = path(keys).fold(self, |node, chunk| match prefix(chunk) {
            Some(prefix) => {
                node.prefixes.entry(prefix.len()).or_default().entry(prefix.to_owned()).or_default()
            }
            None => node.literals.entry(chunk.to_owned()).or_default(),
        });
        *node.ends.entry(keys.to_owned()).or_default() += 1;
    }

    /// Undoes one [`KeyIndex::add`].
    pub(super) fn remove(&mut self, keys: &keyexpr) {
        self.remove_at(&mut path(keys), keys);
    }

    fn remove_at<'a>(&mut self, path: &mut impl Iterator<Item = &'a str>, keys: &keyexpr) {
        let Some(chunk) = path.next() else {
            match self.ends.get_mut(keys) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.ends.remove(keys)),
            }
            return;
        };
        let (children, name) = match prefix(chunk) {
            Some(prefix) => (self.prefixes.entry(prefix.len()).or_default(), prefix),
            None => (&mut self.literals, chunk),
        };
        if let Some(child) = children.get_mut(name) {
            child.remove_at(path, keys);
            if child.is_empty() {
                children.remove(name);
            }
        }
        self.prefixes.retain(|_, children| !children.is_empty());
    }

    fn is_empty(&self) -> bool {
        self.ends.is_empty() && self.literals.is_empty() && self.prefixes.is_empty()
    }

    /// Returns whether any expression intersects `keys`. From a wildcard in `keys` on, this may visit all of them.
    pub(super) fn matches(&self, keys: &keyexpr) -> bool {
        self.matches_at(Some(keys.as_str()), keys)
    }

    /// `rest` has the remaining chunks, or is `None` after a wildcard.
    fn matches_at(&self, rest: Option<&str>, keys: &keyexpr) -> bool {
        if self.ends.keys().any(|end| intersects(end, keys)) {
            return true;
        }
        let next = rest.map(|rest| rest.split_once('/').unwrap_or((rest, "")));
        let Some((chunk, rest)) = next.filter(|(chunk, _)| !chunk.contains('*')) else {
            let mut children = self.prefixes.values().chain([&self.literals]).flat_map(HashMap::values);
            return children.any(|child| child.matches_at(None, keys));
        };
        let by_prefix =
            self.prefixes.range(..=chunk.len()).filter_map(|(length, all)| all.get(chunk.get(..*length)?));
        self.literals.get(chunk).into_iter().chain(by_prefix).any(|child| child.matches_at(Some(rest), keys))
    }
}

fn path(keys: &keyexpr) -> impl Iterator<Item = &str> {
    keys.split('/').take(MAX_DEPTH).take_while(|chunk| *chunk != "**")
}

fn prefix(chunk: &str) -> Option<&str> {
    chunk.find('*').map(|at| chunk[..at].trim_end_matches('$'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keys(chunks: &'static [&'static str]) -> impl Strategy<Value = OwnedKeyExpr> {
        let chunks = prop::collection::vec(prop::sample::select(chunks), 1..5);
        chunks.prop_map(|chunks| OwnedKeyExpr::autocanonize(chunks.join("/")).unwrap())
    }

    const ALL: &[&str] = &["a", "ab", "ü", "@v", "*", "**", "a$*", "$*b", "ü$*"];

    proptest! {
        #[test]
        fn it_matches_what_a_comparison_with_each_expression_does(
            added in prop::collection::vec((keys(ALL), any::<bool>()), 0..8),
            asked in prop::collection::vec(keys(&ALL[..4]).boxed().prop_union(keys(ALL).boxed()), 20),
        ) {
            let mut index = KeyIndex::default();
            added.iter().for_each(|(keys, _)| index.add(keys));
            added.iter().filter(|(_, stays)| !stays).for_each(|(keys, _)| index.remove(keys));
            let left = || added.iter().filter(|(_, stays)| *stays).map(|(keys, _)| keys);
            for keys in asked {
                prop_assert_eq!(index.matches(&keys), left().any(|left| intersects(left, &keys)), "{}", keys);
            }
            left().for_each(|keys| index.remove(keys));
            prop_assert!(index.is_empty());
        }
    }
}
