//! Decides whether another automatic salvage is worth a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;

/// A node that has salvaged at its start runs for this long before it restarts for further damage. A failing disk
/// would otherwise keep it from serving anything.
const LEAST_UPTIME: Duration = Duration::from_secs(600);

/// What the salvage at the start of this process has achieved.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempt {
    /// The groups that it was meant to replace, and did not.
    pub(crate) failed: BTreeSet<GroupId>,
    /// The groups that it has replaced.
    pub(crate) replaced: BTreeSet<GroupId>,
}

impl Attempt {
    /// Returns whether damage in a group is worth a restart.
    pub(crate) fn is_due(&self, group: GroupId, uptime: Duration) -> bool {
        !self.failed.contains(&group) && (!self.replaced.contains(&group) || uptime >= LEAST_UPTIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_does_not_restart_in_a_loop() {
        let attempt = Attempt { failed: [GroupId(1)].into(), replaced: [GroupId(2)].into() };
        let due = |uptime| [1, 2, 3].map(|group| attempt.is_due(GroupId(group), uptime));
        assert_eq!(due(Duration::ZERO), [false, false, true]);
        assert_eq!(due(LEAST_UPTIME), [false, true, true]);
    }
}
