//! Code that exists only because of a fault or a gap in zenoh. Each module names its upstream cause. A test fails
//! when zenoh is upgraded, until every cause has been checked again.
//!
//! The [relay](crate::relay) replaces zenoh's TLS and QUIC links. It is also a feature, and has its own folder.
//! [`key_expr`](crate::key_expr) is outside as well, because the relay uses it.

pub(super) mod dialing;
pub(super) mod follower;
pub(super) mod large;
mod linger;
pub(super) mod links;
mod mute;
mod newcomer;
pub(super) mod presence;
pub(super) mod pruning;
pub(super) mod runtime;
pub(super) mod scouting;
mod senders;
mod succession;
pub(super) mod time_range;
pub(super) mod turns;

#[cfg(test)]
mod tests {
    /// The version of zenoh in which the cause of each workaround was last confirmed.
    const VERIFIED: [(&str, &str); 22] = [
        ("dialing", "1.10.2"),
        ("follower", "1.10.2"),
        ("key_expr", "1.10.2"),
        ("large", "1.10.2"),
        ("linger", "1.10.2"),
        ("links", "1.10.2"),
        ("mute", "1.10.2"),
        ("newcomer", "1.10.2"),
        ("presence", "1.10.2"),
        ("pruning", "1.10.2"),
        ("runtime", "1.10.2"),
        ("scouting", "1.10.2"),
        ("senders", "1.10.2"),
        ("succession", "1.10.2"),
        ("time_range", "1.10.2"),
        ("turns", "1.10.2"),
        ("relay/protection/backlog", "1.10.2"),
        ("relay/protection/declarations", "1.10.2"),
        ("relay/protection/gossip", "1.10.2"),
        ("relay/protection/key_ids", "1.10.2"),
        ("relay/splice", "1.10.2"),
        ("the daemon's clients/endpoint/queryables", "1.10.2"),
    ];

    #[test]
    fn every_workaround_was_verified_for_the_zenoh_in_use() {
        let is_in_use = |version: &str| zenoh::GIT_VERSION.starts_with(&format!("v{version}-"));
        let stale: Vec<_> = VERIFIED.iter().filter(|(_, version)| !is_in_use(version)).collect();
        assert!(
            stale.is_empty(),
            "check the upstream causes of {stale:?} in zenoh {}, then remove each workaround or update its version",
            zenoh::GIT_VERSION
        );
    }
}
