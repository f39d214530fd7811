//! Captures: zenoh keys outside the root whose samples a collection stores. A key belongs to at most one
//! series and one other capture.

mod mapping;
mod names;
mod spec;

use std::sync::Arc;

use odgm_transport::{intersects, keyexpr};

pub use self::mapping::Capture;
pub use self::names::CapturedNames;
pub use self::spec::CaptureSpec;
use super::error::SpecError;
use crate::ros::{RosType, TopicKey};

/// Maximum number of captures of a collection.
pub const MAX_CAPTURES: usize = 16;
/// Maximum number of replaced ROS types that a capture keeps.
const EARLIER_TYPES: usize = 8;

/// Validates the captures of one collection, and returns them with `strip_prefix` decided. `before` are the
/// captures that they replace, whose objects must stay readable.
///
/// # Errors
/// Names the invalid capture and the cause.
pub fn resolve(wanted: &[CaptureSpec], before: &[CaptureSpec]) -> Result<Vec<CaptureSpec>, SpecError> {
    if wanted.len() > MAX_CAPTURES {
        let count = wanted.len();
        return Err(SpecError::Invalid(format!(
            "{count} captures are defined, but at most {MAX_CAPTURES} are allowed"
        )));
    }
    let mut resolved: Vec<CaptureSpec> = Vec::new();
    for spec in wanted {
        spec.validate()?;
        if wanted.iter().chain(before).any(|other| other.series.is_some() != spec.series.is_some()) {
            return Err(spec.invalid(
                "would mix a series and an ordinary capture in one collection; use two collections",
            ));
        }
        if wanted.iter().any(|other| other.drop_oldest != spec.drop_oldest) {
            return Err(
                spec.invalid("shares limits.bytes with the other captures, so all need the same drop_oldest")
            );
        }
        let same_prefix = |other: &&CaptureSpec| other.prefix() == spec.prefix();
        let inherited = resolved.iter().chain(before).find(same_prefix).and_then(|other| other.strip_prefix);
        let is_first = !resolved.iter().chain(before).chain(wanted).any(CaptureSpec::strips_prefix);
        let strip_prefix = spec.strip_prefix.or(inherited).or(Some(is_first));
        let spec =
            CaptureSpec { strip_prefix, earlier_ros_types: earlier_ros_types(spec, before), ..spec.clone() };
        check_ros_type(&spec)?;
        let layout = |spec: &CaptureSpec| (spec.object_chunks, spec.strip_prefix);
        check_disjoint(&spec, &resolved, "this collection")?;
        if before.iter().filter(same_prefix).any(|other| layout(other) != layout(&spec)) {
            return Err(spec.invalid(
                "changes object_chunks or strip_prefix, which would hide the stored samples; \
                 remove the capture first",
            ));
        }
        for other in &resolved {
            if same_prefix(&other) && layout(other) != layout(&spec) {
                let keys = &other.keys;
                return Err(spec.invalid(format!(
                    "has the same prefix as {keys:?}, so both need the same object_chunks and strip_prefix"
                )));
            }
            if !same_prefix(&other) && other.strips_prefix() && spec.strips_prefix() {
                let keys = &other.keys;
                return Err(spec.invalid(format!(
                    "and {keys:?} both set strip_prefix, so their object ids would collide"
                )));
            }
        }
        resolved.push(spec);
    }
    Ok(resolved)
}

/// Keeps one valid definition for each other version of a topic's type, unless the capture has no type any more.
fn earlier_ros_types(spec: &CaptureSpec, before: &[CaptureSpec]) -> Vec<Arc<RosType>> {
    let Some(current) = &spec.ros_type else { return Vec::new() };
    let replaced = before.iter().filter(|it| it.keys == spec.keys);
    let replaced = replaced.flat_map(|it| it.ros_type.iter().chain(&it.earlier_ros_types));
    let mut versions = std::collections::BTreeSet::from_iter(current.key_suffix().ok());
    let all = replaced.chain(spec.earlier_ros_types.iter().take(EARLIER_TYPES));
    all.filter(|it| it.key_suffix().is_ok_and(|version| versions.insert(version)))
        .take(EARLIER_TYPES)
        .cloned()
        .collect()
}

fn check_ros_type(spec: &CaptureSpec) -> Result<(), SpecError> {
    let Some(ros_type) = &spec.ros_type else { return Ok(()) };
    let Some(TopicKey { domain, topic, .. }) = TopicKey::of_any_type(&spec.keys) else {
        return Err(spec.invalid("has ros_type, which requires keys of the form DOMAIN_ID/TOPIC/*/*"));
    };
    let suffix =
        ros_type.key_suffix().map_err(|error| spec.invalid(format!("has an invalid ros_type: {error}")))?;
    let key = format!("{domain}{}/{suffix}", topic.replace(['*', '$'], "a"));
    match Capture::new(spec).and_then(|capture| capture.stored_key(&key)) {
        Some(_) => Ok(()),
        None => Err(spec.invalid("has a topic and a type whose names are too long for an object id")),
    }
}

/// Checks that a collection with ROS types has no index. The state machine decodes no message, so a filter that used
/// an index would miss them.
///
/// # Errors
/// Names the capture.
pub fn check_indexes(specs: &[CaptureSpec], indexes: usize) -> Result<(), SpecError> {
    match specs.iter().find(|spec| spec.ros_type.is_some() && indexes > 0) {
        Some(spec) => {
            Err(spec.invalid("has ros_type, but indexes cannot read ROS messages; filters need no index"))
        }
        None => Ok(()),
    }
}

/// Checks that a capture shares no key with those of `owner`, unless exactly one of the two is a series.
///
/// # Errors
/// Names both captures.
pub fn check_disjoint(spec: &CaptureSpec, others: &[CaptureSpec], owner: &str) -> Result<(), SpecError> {
    match others
        .iter()
        .find(|other| other.series.is_some() == spec.series.is_some() && intersect(&spec.keys, &other.keys))
    {
        Some(other) => Err(spec.invalid(format!("overlaps capture {:?} of {owner}", other.keys))),
        None => Ok(()),
    }
}

/// Checks that no capture matches a key under the root, where it would receive the node's own traffic.
///
/// # Errors
/// Names the capture and the root.
pub fn check_root(specs: &[CaptureSpec], root: &str) -> Result<(), SpecError> {
    for spec in specs {
        spec.validate()?;
        // `ROOT/**` would miss the planes, because no wildcard matches a chunk that starts with `@`.
        let ends = spec.keys.match_indices('/').map(|(at, _)| at).chain([spec.keys.len()]);
        if ends.into_iter().any(|end| intersect(&spec.keys[..end], root)) {
            return Err(spec.invalid(format!(
                "overlaps the keys of odgm under {root}/; begin it with another prefix, such as fleet/**"
            )));
        }
    }
    Ok(())
}

fn intersect(one: &str, other: &str) -> bool {
    matches!((keyexpr::new(one), keyexpr::new(other)), (Ok(one), Ok(other)) if intersects(one, other))
}
