//! Canonizes and matches key expressions that come from clients.
//!
//! Upstream causes, in zenoh-keyexpr: `canon.rs` reads out of bounds if `$*$*` follows other text in a chunk, and
//! `intersect/classical.rs` backtracks recursively, which takes time exponential in the number of wildcards.

use zenoh::key_expr::{KeyExpr, keyexpr};

/// Up to this number of `**` and `$*`, and this total length, zenoh's matching is fast and needs little stack.
const SIMPLE_WILDCARDS: usize = 2;
const SIMPLE_BYTES: usize = 1024;

/// Returns the canonical form of a key expression.
///
/// # Errors
/// Describes why the text is not a key expression.
pub fn canonize(mut text: String) -> Result<KeyExpr<'static>, String> {
    while text.contains("$*$*") {
        text = text.replace("$*$*", "$*");
    }
    KeyExpr::autocanonize(text).map_err(|error| error.to_string())
}

/// Returns whether some key matches both expressions. Takes at most quadratic time.
pub fn intersects(one: &keyexpr, other: &keyexpr) -> bool {
    let wildcards = |keys: &keyexpr| {
        keys.as_bytes().windows(2).filter(|pair| matches!(pair, [b'*' | b'$', b'*'])).count()
    };
    if one.len() + other.len() <= SIMPLE_BYTES && wildcards(one) + wildcards(other) <= SIMPLE_WILDCARDS {
        return one.intersects(other);
    }
    keys_overlap(one, other)
}

/// A part of a sequence: a chunk of a key expression, or a byte of a chunk.
trait Part {
    /// Whether the part stands for any number of parts.
    fn is_wildcard(&self) -> bool;
    /// Whether no wildcard can stand for the part.
    fn is_verbatim(&self) -> bool;
    fn overlaps(&self, other: &Self) -> bool;
}

impl Part for &str {
    fn is_wildcard(&self) -> bool {
        *self == "**"
    }

    fn is_verbatim(&self) -> bool {
        self.starts_with('@')
    }

    fn overlaps(&self, other: &Self) -> bool {
        // A `$` only occurs in `$*`.
        let bytes = |chunk: &str| Vec::from_iter(chunk.bytes().filter(|byte| *byte != b'$'));
        let is_wild = || self.contains('*') || other.contains('*');
        self == other
            || (!self.is_verbatim()
                && !other.is_verbatim()
                && is_wild()
                && overlap(&bytes(self), &bytes(other)))
    }
}

impl Part for u8 {
    fn is_wildcard(&self) -> bool {
        *self == b'*'
    }

    fn is_verbatim(&self) -> bool {
        false
    }

    fn overlaps(&self, other: &Self) -> bool {
        self == other
    }
}

fn keys_overlap(one: &str, other: &str) -> bool {
    overlap(&Vec::from_iter(one.split('/')), &Vec::from_iter(other.split('/')))
}

/// Advances through the longer sequence, and tracks the positions in the shorter one that a common prefix reaches.
fn overlap<P: Part>(one: &[P], other: &[P]) -> bool {
    let (longer, shorter) = if one.len() >= other.len() { (one, other) } else { (other, one) };
    let (mut reached, mut next) = (vec![false; shorter.len() + 1], vec![false; shorter.len() + 1]);
    reached[0] = true;
    for part in longer {
        for at in 0..=shorter.len() {
            if !reached[at] {
                continue;
            }
            next[at] |= part.is_wildcard();
            let Some(facing) = shorter.get(at) else { continue };
            next[at] |= facing.is_wildcard() && !part.is_verbatim();
            if facing.is_wildcard() || part.is_wildcard() {
                reached[at + 1] |= !facing.is_verbatim();
            } else {
                next[at + 1] |= part.overlaps(facing);
            }
        }
        if !next.contains(&true) {
            return false;
        }
        std::mem::swap(&mut reached, &mut next);
        next.fill(false);
    }
    reached
        .iter()
        .rposition(|is_reached| *is_reached)
        .is_some_and(|at| shorter[at..].iter().all(P::is_wildcard))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn any_keys() -> impl Strategy<Value = KeyExpr<'static>> {
        let chunk = prop_oneof![3 => r"([ab]|\$\*){1,4}", 2 => r"\*\*?", 1 => "a|ü|@a|@b"];
        prop::collection::vec(chunk, 1..5).prop_map(|chunks| canonize(chunks.join("/")).unwrap())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 5000, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn matching_agrees_with_zenoh(one in any_keys(), other in any_keys()) {
            prop_assert_eq!(keys_overlap(&one, &other), one.intersects(&other));
        }
    }

    #[test]
    fn repeated_wildcards_in_a_chunk_become_one() {
        assert!(std::panic::catch_unwind(|| KeyExpr::autocanonize("a$*$*".to_owned()).is_ok()).is_err());
        for (text, canonical) in [("a$*$*", "a$*"), ("a$*$*$*ü/$*$*", "a$*ü/*"), ("**/**/*", "*/**")] {
            assert_eq!(canonize(text.to_owned()).unwrap().as_str(), canonical);
        }
        assert!(canonize("a//$*$*".to_owned()).is_err());
    }

    #[test]
    fn many_wildcards_and_many_chunks_match_quickly() {
        let keys = |text: String| KeyExpr::try_from(text).unwrap();
        for (one, other, expected) in [
            ("$*a".repeat(60) + "b", "a".repeat(255), false),
            ("$*a".repeat(60) + "b", "$*a".repeat(60) + "c", false),
            ("**/a/".repeat(40) + "b", "a/".repeat(120) + "a", false),
            ("**/a/".repeat(40) + "a", "a/".repeat(120) + "a", true),
            ("**/b".to_owned(), "a/".repeat(32_000) + "b", true),
        ] {
            assert_eq!(intersects(&keys(one), &keys(other)), expected);
        }
    }
}
