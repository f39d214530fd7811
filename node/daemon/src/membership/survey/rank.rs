//! Decides which of two clusters stays on a shared network.

use uuid::Uuid;

use crate::directory::succession::supersedes;

/// Ages that differ by less than this many milliseconds are considered equal.
const SAME_AGE_MS: u64 = 2_000;

/// The criteria that decide which of two clusters stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rank {
    /// Number of members. This takes priority over age: a cluster that has just had a full restart is young,
    /// but must not yield to a single node.
    pub(super) nodes: usize,
    /// How long the cluster has been serving clients.
    pub(super) age_ms: u64,
    pub(super) cluster: Uuid,
}

impl Rank {
    pub(super) fn parse(cluster: Uuid, text: &str) -> Option<Rank> {
        let (nodes, age_ms) = text.split_once(' ')?;
        Some(Rank { nodes: nodes.parse().ok()?, age_ms: age_ms.parse().ok()?, cluster })
    }

    /// Whether this cluster has more nodes than the other, or the same number and is older. Returns `None` on
    /// a tie.
    pub(super) fn precedes(self, other: Rank) -> Option<bool> {
        if self.nodes != other.nodes {
            return Some(self.nodes > other.nodes);
        }
        (self.age_ms.abs_diff(other.age_ms) >= SAME_AGE_MS).then_some(self.age_ms > other.age_ms)
    }

    /// Whether this cluster must yield to the other. Both sides reach the same result.
    pub(super) fn yields_to(self, other: Rank) -> bool {
        let precedes = || self.precedes(other).unwrap_or(self.cluster <= other.cluster);
        !supersedes(self.cluster, other.cluster) && (supersedes(other.cluster, self.cluster) || !precedes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clusters_agree_on_which_one_yields() {
        let rank = |nodes, age_ms, id| Rank { nodes, age_ms, cluster: Uuid::from_u128(id) };
        let pairs = [
            (rank(3, 0, 2), rank(1, 9_000, 1)),
            (rank(1, 9_000, 2), rank(1, 10, 1)),
            (rank(1, 500, 1), rank(1, 0, 2)),
        ];
        for (first, second) in pairs {
            assert!(!first.yields_to(second), "{first:?} {second:?}");
            assert!(second.yields_to(first), "{first:?} {second:?}");
        }
    }
}
