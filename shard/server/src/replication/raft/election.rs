//! Who leads a group: when a replica campaigns and votes, and how a leader transfers its role.

pub(crate) mod liveness;
pub(crate) mod promise;
pub(crate) mod standing;
pub(crate) mod transfer;
pub(crate) mod turns;
