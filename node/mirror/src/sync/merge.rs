//! Merges two values against the one that both sides last agreed on. Sends nothing and reads no clock.
//!
//! JSON objects are merged member by member. Everything else is copied as text, so numbers keep their digits.

use std::collections::BTreeMap;

use odgm_shard_protocol::model::file::FILE_ENCODING;
use odgm_shard_protocol::object::Value;
use odgm_shard_state::codec;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

use super::side::SyncSide;

/// Larger values and deeper members are units.
const MAX_BYTES: usize = 1 << 20;
const MAX_DEPTH: usize = 16;
/// If more members lose, the whole value is listed instead.
const MAX_LOSSES: usize = 16;

/// What both sides last agreed on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Base {
    #[default]
    Absent,
    Object(Value),
    /// The hash of a value that has no members to merge.
    Unit(u128),
}

impl Base {
    pub(super) fn of(value: Option<&Value>) -> Self {
        match value {
            None => Base::Absent,
            Some(value) if object(value).is_some() => Base::Object(value.clone()),
            Some(value) => Base::Unit(xxh3_128(&codec::encode(value))),
        }
    }
}

/// A change that lost a conflict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Loss {
    pub(super) side: SyncSide,
    /// The JSON pointer of the member; empty for the whole value.
    pub(super) member: String,
    /// `None` is a delete.
    pub(super) value: Option<Value>,
}

impl Loss {
    pub(super) fn whole(side: SyncSide, values: [Option<&Value>; 2]) -> Self {
        Loss { side, member: String::new(), value: values[side as usize].cloned() }
    }
}

/// Returns the value for both sides, and the changes that it lacks.
pub(super) fn merge(
    base: &Base,
    values: [Option<&Value>; 2],
    prefer: SyncSide,
) -> (Option<Value>, Vec<Loss>) {
    let (winner, loser) = (values[prefer as usize], values[prefer.other() as usize]);
    if winner == loser || Base::of(loser) == *base {
        return (winner.cloned(), Vec::new());
    } else if Base::of(winner) == *base {
        return (loser.cloned(), Vec::new());
    }
    let (whole, none) = (vec![Loss::whole(prefer.other(), values)], Value::default());
    let (base, winner, loser) = match (base, winner, loser) {
        (Base::Absent, Some(winner), Some(loser)) => (&none, winner, loser),
        (Base::Object(base), Some(winner), Some(loser)) => (base, winner, loser),
        _ => return (winner.cloned(), whole),
    };
    let texts @ [_, Some(_), Some(_)] = [base, winner, loser].map(object) else {
        return (Some(winner.clone()), whole);
    };
    let mut lost = Vec::new();
    let text = member(texts, "", MAX_DEPTH, &mut lost).expect("both sides have a value");
    // A side that already has the result keeps its formatting, and is not written.
    let kept = [winner, loser].into_iter().find(|value| same(object(value), Some(&text), MAX_DEPTH));
    let payload = kept.map_or_else(|| text.into(), |value| value.payload.clone());
    let encoding = unit([base, winner, loser].map(|value| &value.encoding), PartialEq::eq);
    let attachment = unit([base, winner, loser].map(|value| &value.attachment), PartialEq::eq);
    let is_whole = lost.len() > MAX_LOSSES || encoding.is_none() || attachment.is_none();
    let value = Value {
        payload,
        encoding: encoding.unwrap_or(&winner.encoding).clone(),
        attachment: attachment.unwrap_or(&winner.attachment).clone(),
    };
    let json = |text: &str| Value {
        payload: text.to_owned().into(),
        encoding: "application/json".into(),
        attachment: None,
    };
    let losses =
        lost.into_iter().map(|(member, text)| Loss { side: prefer.other(), member, value: text.map(json) });
    (Some(value), if is_whole { whole } else { losses.collect() })
}

/// Returns the side that has changed, or `None` if both have, and differently.
fn unit<T: Copy>([base, winner, loser]: [T; 3], same: impl Fn(T, T) -> bool) -> Option<T> {
    if same(loser, base) || same(loser, winner) { Some(winner) } else { same(winner, base).then_some(loser) }
}

/// Merges the base, the preferred side and the other side of a member.
fn member<'a>(
    texts: [Option<&'a str>; 3],
    pointer: &str,
    depth: usize,
    lost: &mut Vec<(String, Option<&'a str>)>,
) -> Option<String> {
    if let Some(changed) = unit(texts, |one, other| same(one, other, depth)) {
        return changed.map(str::to_owned);
    }
    let [base, Some(winner), Some(loser)] = texts.map(|text| members(text.filter(|_| depth > 0)?)) else {
        lost.push((pointer.to_owned(), texts[2]));
        return texts[1].map(str::to_owned);
    };
    let mut names =
        Vec::from_iter(winner.iter().chain(loser.iter().filter(|(name, _)| !winner.contains_key(*name))));
    // The members borrow from their texts, so their addresses give their order.
    names.sort_by_key(|(name, text)| (!winner.contains_key(*name), text.get().as_ptr()));
    let base = base.unwrap_or_default();
    let merged = names.into_iter().filter_map(|(name, _)| {
        let texts = [&base, &winner, &loser].map(|members| members.get(name).copied().map(RawValue::get));
        let pointer = format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
        Some(format!("{}:{}", serde_json::json!(name), member(texts, &pointer, depth - 1, lost)?))
    });
    Some(format!("{{{}}}", Vec::from_iter(merged).join(",")))
}

/// Compares JSON regardless of spaces, escapes and the order of members.
fn same(one: Option<&str>, other: Option<&str>, depth: usize) -> bool {
    let Some(texts) = one.zip(other).filter(|_| one != other && depth > 0) else { return one == other };
    let (texts, same) = (<[&str; 2]>::from(texts), |one: &RawValue, other: &RawValue| {
        same(Some(one.get()), Some(other.get()), depth - 1)
    });
    if let [Some(one), Some(other)] = texts.map(members) {
        one.keys().eq(other.keys()) && one.values().zip(other.values()).all(|(one, other)| same(one, other))
    } else if let [Ok(one), Ok(other)] = texts.map(serde_json::from_str::<Vec<&RawValue>>) {
        one.len() == other.len() && one.into_iter().zip(other).all(|(one, other)| same(one, other))
    } else {
        matches!(texts.map(serde_json::from_str::<String>), [Ok(one), Ok(other)] if one == other)
    }
}

fn members(text: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(text).ok()
}

/// Returns the text of a value whose members can be merged.
fn object(value: &Value) -> Option<&str> {
    let is_unit = value.size() > MAX_BYTES || value.encoding == FILE_ENCODING;
    str::from_utf8(&value.payload).ok().filter(|text| !is_unit && members(text).is_some())
}

#[cfg(test)]
mod tests;
