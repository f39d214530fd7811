//! Backend-specific state of a group: whether it was found damaged.

use crate::log::group;

/// A written entry is found by its key, so no location is stored.
pub(super) type Group = group::Group<(), Damage>;
pub(super) type GroupState = group::GroupState<(), Damage>;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Damage {
    /// The group's row may not cover all of its entry rows.
    pub found: bool,
}
