//! The check of a JSON merge patch (RFC 7396) before it is admitted.

use serde_json::value::RawValue;

/// Maximum nesting depth of a patch. Each level parses the text below it again.
pub(crate) const MAX_DEPTH: usize = 32;

/// Checks that a patch is JSON within `MAX_DEPTH`. The error describes the problem.
pub fn check(patch: &[u8]) -> Result<&RawValue, String> {
    let parsed = serde_json::from_slice(patch).map_err(|error| format!("the patch is not JSON: {error}"))?;
    if depth(patch) > MAX_DEPTH {
        return Err(format!("the patch is nested too deeply, the limit is {MAX_DEPTH} levels"));
    }
    Ok(parsed)
}

/// Returns the nesting depth of valid JSON.
fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest, mut in_string) = (0, 0, false);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (byte, in_string) {
            (b'"', _) => in_string = !in_string,
            (b'\\', true) => drop(bytes.next()),
            (b'{' | b'[', false) => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            (b'}' | b']', false) => depth -= 1,
            _ => {}
        }
    }
    deepest
}
