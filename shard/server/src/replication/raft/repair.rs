//! Replicas whose log or data cannot be trusted: how they are detected, and how they rejoin their group.

pub(crate) mod catch_up;
pub(crate) mod consistency;
pub(crate) mod fork;
pub(crate) mod incomplete;
pub(crate) mod pins;
pub(crate) mod quarantine;
pub(super) mod refill;
pub(crate) mod restored;
