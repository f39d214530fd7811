//! Matches a key expression against a key, chunk by chunk. A place is the index of the expression's next
//! chunk.

use odgm_transport::{KeyExpr, intersects};

/// Returns the places reachable from `places` by matching one concrete chunk.
pub(super) fn advance(chunks: &[&str], places: &[usize], name: &str) -> Vec<usize> {
    let mut next = Vec::new();
    for &start in places {
        let mut place = start;
        // A `**` can match nothing, this chunk, or more chunks.
        while chunks.get(place) == Some(&"**") {
            if !name.starts_with('@') && !next.contains(&place) {
                next.push(place);
            }
            place += 1;
        }
        let matches = chunks.get(place).is_some_and(|chunk| chunk_matches(chunk, name));
        if matches && !next.contains(&(place + 1)) {
            next.push(place + 1);
        }
    }
    next
}

/// Matches one chunk by zenoh's rules, including verbatim chunks.
fn chunk_matches(pattern: &str, name: &str) -> bool {
    if pattern == name {
        return true;
    }
    if !is_wild(pattern) {
        return false;
    }
    let (Ok(pattern), Ok(name)) = (KeyExpr::try_from(pattern), KeyExpr::try_from(name)) else { return false };
    intersects(&pattern, &name)
}

pub(super) fn is_wild(chunk: &str) -> bool {
    chunk.contains('*')
}
