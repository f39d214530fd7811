//! The events of a partition in [packs](super::pack), for those who watch all of it. One message then carries all changes
//! that were applied together. A pack mixes objects, so only a role without prefixes may subscribe.

use odgm_transport::KeyExpr;

use crate::object::{ObjectKey, Partition};

/// The chunk between the key of a partition's events and the name of a [`Scope`].
pub const CHUNK: &str = "/@pack/";

/// The events that a pack has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those of all keys.
    Keys,
    /// Those of the objects' own values.
    Objects,
}

impl Scope {
    /// Returns the scope that has exactly the keys of a pattern.
    pub fn of_pattern(pattern: &str) -> Option<Self> {
        match pattern {
            "**" => Some(Scope::Keys),
            "*" => Some(Scope::Objects),
            _ => None,
        }
    }

    /// Returns whether the changes of a key belong to it.
    pub fn includes(self, key: &ObjectKey) -> bool {
        self == Scope::Keys || key.entry.is_none()
    }
}

/// Returns the key of the packs of a scope, or of both. `events` is the key of one partition or of all, followed by one chunk.
pub fn key(events: &KeyExpr<'_>, scope: Option<Scope>) -> KeyExpr<'static> {
    let name = match scope {
        Some(Scope::Keys) => "keys",
        Some(Scope::Objects) => "objects",
        None => "*",
    };
    let partition = events.rsplit_once('/').map_or(events.as_str(), |(partition, _)| partition);
    KeyExpr::try_from(format!("{partition}{CHUNK}{name}")).expect("further chunks leave a key valid")
}

/// Returns the partition if this is the key of a pack.
pub fn partition_of(key: &str) -> Option<Partition> {
    Some(Partition(key.rsplit_once(CHUNK)?.0.rsplit_once('/')?.1.parse().ok()?))
}
