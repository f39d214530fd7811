//! JSON merge patch (RFC 7396).
//!
//! Only the objects that a patch descends into are parsed. Everything else is copied as text, so numbers keep
//! their digits, and members keep their order. New members are appended.

use std::collections::BTreeMap;

use odgm_shard_protocol::model::patch::check;
use serde_json::value::RawValue;

use crate::planted::{Bug, planted};

/// Returns the patched value. An absent value is patched like an empty object.
pub(crate) fn apply(value: Option<&[u8]>, patch: &[u8]) -> Result<Vec<u8>, String> {
    let mut merged = Vec::with_capacity(value.map_or(0, <[u8]>::len) + patch.len());
    let patch = check(patch)?;
    let value = value.map(serde_json::from_slice).transpose();
    let value = value.map_err(|error| format!("the stored value is not JSON: {error}"))?;
    write(&mut merged, value, patch).map_err(|error| format!("the name of a member is invalid: {error}"))?;
    Ok(merged)
}

fn write(out: &mut Vec<u8>, value: Option<&RawValue>, patch: &RawValue) -> serde_json::Result<()> {
    let Some(mut changes) = members(patch)? else {
        out.extend_from_slice(patch.get().as_bytes());
        return Ok(());
    };
    let existing = value.map(members).transpose()?.flatten().unwrap_or_default();
    let mut merged = Vec::with_capacity(existing.len());
    for (name, value) in in_order(existing) {
        let change = changes.remove(&name);
        merged.push((name, Some(value), change));
    }
    merged.extend(in_order(changes).map(|(name, change)| (name, None, Some(change))));
    merged.retain(|(_, _, change)| change.is_none_or(|change| change.get() != "null"));
    out.push(b'{');
    for (number, (name, value, change)) in merged.into_iter().enumerate() {
        if number > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, &name)?;
        out.push(b':');
        match change {
            Some(change) => write(out, value.filter(|_| !planted(Bug::ShallowMerge)), change)?,
            None => out.extend(value.into_iter().flat_map(|value| value.get().as_bytes())),
        }
    }
    out.push(b'}');
    Ok(())
}

/// Returns the members of an object, or `None` for any other value. Of equal names, the last counts.
fn members(value: &RawValue) -> serde_json::Result<Option<BTreeMap<String, &RawValue>>> {
    value.get().starts_with('{').then(|| serde_json::from_str(value.get())).transpose()
}

/// Returns members in the order of their text. They borrow from that text, so their addresses give the order.
fn in_order(members: BTreeMap<String, &RawValue>) -> impl Iterator<Item = (String, &RawValue)> {
    let mut members = Vec::from_iter(members);
    members.sort_unstable_by_key(|(_, value)| value.get().as_ptr());
    members.into_iter()
}
