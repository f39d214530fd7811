//! Checks that the client session of a starting node reaches the other nodes. Once the node has been ready, the
//! state of other nodes does not affect its readiness.

use std::time::Duration;

use crate::health::snapshot::NodeSnapshot;
use crate::reports::readiness::Readiness;

/// How long to wait after startup for other nodes to report their readiness. A node that is waiting for a
/// cluster never reports.
const FIRST_REPORTS: Duration = Duration::from_secs(5);

/// Returns the reason why this node cannot serve clients.
///
/// This node must see every ready node, because those are reachable, but only half of the starting nodes.
/// Otherwise, after a full cluster shutdown, one unreachable node would keep the others from becoming ready.
pub(super) fn failure(node: &NodeSnapshot) -> Option<String> {
    if node.readiness != Readiness::Starting {
        return None;
    }
    let peers = || node.peers.iter().map(|(peer, name)| (name, node.reports.ready(*peer)));
    if node.now < FIRST_REPORTS
        && let Some((silent, _)) = peers().find(|(_, ready)| ready.is_none())
    {
        return Some(format!("{silent} has not reported its readiness yet"));
    }
    let running: Vec<_> = peers().filter_map(|(name, ready)| Some((name, ready?))).collect();
    let missing: Vec<_> =
        running.iter().filter(|(name, _)| !node.visible_to_clients.contains(*name)).collect();
    let most = 2 * missing.len() > running.len();
    if !most && !missing.iter().any(|(_, ready)| *ready) {
        return None;
    }
    let names: Vec<&str> = missing.iter().map(|(name, _)| name.as_str()).collect();
    Some(format!(
        "the client session cannot reach {}: check zenoh.connect and zenoh.listen on both nodes, and the \
         requirements for incoming connections in zenoh.config",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::NodeId;
    use odgm_shard_server::liveness::{NodeStatus, Statuses};

    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Nodes a, b and c are present; `ready` holds the readiness of those that are running.
    fn failure(ready: &[bool], seen: &[&str], starts: bool) -> Option<String> {
        let mut reports = Statuses::default();
        for (node, ready) in (1..).zip(ready) {
            let mut status = NodeStatus::default();
            status.ready = Some(*ready);
            reports.record(NodeId(node), 1, status);
        }
        super::failure(&NodeSnapshot {
            now: if starts { Duration::ZERO } else { FIRST_REPORTS },
            peers: (1..).map(NodeId).zip(NAMES.map(str::to_owned)).collect(),
            reports: reports.into(),
            visible_to_clients: seen.iter().map(|name| (*name).to_owned()).collect(),
            ..NodeSnapshot::default()
        })
    }

    #[test]
    fn a_starting_node_must_see_each_node_that_is_ready() {
        assert_eq!(failure(&[true, true, true], &NAMES, true), None);
        assert!(failure(&[true, true, true], &["a", "b"], false).unwrap().contains("reach c:"));
        assert!(failure(&[true, true, true], &[], false).unwrap().contains("a, b, c"));
    }

    #[test]
    fn only_the_unreachable_node_is_not_ready_when_all_nodes_start() {
        assert_eq!(failure(&[false, false, false], &["a", "b"], false), None);
        assert!(failure(&[false, false, false], &["a"], false).is_some());
    }

    #[test]
    fn node_with_unknown_state_is_awaited_only_at_startup() {
        assert!(failure(&[true, true], &["a", "b"], true).unwrap().contains("c has not reported"));
        assert_eq!(failure(&[true, true], &["a", "b"], false), None);
    }
}
