//! Tracks whether this node's client session reaches the other nodes. Nodes discover each other over the
//! cluster session, and each also announces itself on the client session. Peers do not relay messages there,
//! so if this node cannot see another node, its clients get no replies for the shards that the other node
//! serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use odgm_transport::session::{Declaration, LivenessHandler};
use odgm_transport::{KeyExpr, Session};

/// How long to wait after startup for other nodes to report their readiness. A node that is waiting for a
/// cluster never reports.
const FIRST_REPORTS: Duration = Duration::from_secs(5);

/// The visibility of the other nodes on the client session.
#[derive(Debug)]
pub(crate) struct ClientReach {
    /// The names of the nodes announced on the client session.
    seen: Arc<Mutex<BTreeSet<String>>>,
    /// The members that have reported, and whether they were ready.
    members: Mutex<BTreeMap<NodeId, bool>>,
    /// Whether this node has ever been ready.
    was_ready: AtomicBool,
    _watch: Box<dyn Declaration>,
}

impl ClientReach {
    pub(crate) fn open(client: &Arc<dyn Session>, root: &str) -> anyhow::Result<Self> {
        let seen = Arc::<Mutex<BTreeSet<String>>>::default();
        let watching = seen.clone();
        let handler: LivenessHandler = Arc::new(move |key, alive| {
            let Some(name) = key.as_str().rsplit('/').next() else { return };
            let mut seen = watching.lock().unpoisoned();
            if alive {
                seen.insert(name.to_owned());
            } else {
                seen.remove(name);
            }
        });
        let nodes =
            KeyExpr::try_from(format!("{root}/@live/node/*")).map_err(|error| anyhow::anyhow!(error))?;
        let watch = client.watch(&nodes, handler)?;
        Ok(ClientReach { seen, members: Mutex::default(), was_ready: AtomicBool::new(false), _watch: watch })
    }

    /// Records a member's report.
    pub(crate) fn heard(&self, node: NodeId, ready: bool) {
        self.members.lock().unpoisoned().insert(node, ready);
    }

    /// Whether a member has reported that it is ready.
    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        self.members.lock().unpoisoned().get(&node) == Some(&true)
    }

    /// Records that this node is ready. From then on, the state of other nodes does not affect its readiness.
    pub(crate) fn note_ready(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }

    /// Whether this node has been ready at any time since startup.
    pub(crate) fn was_ready(&self) -> bool {
        self.was_ready.load(Ordering::Relaxed)
    }

    /// Returns the names of the nodes that are present and ready, but not visible on the client session.
    pub(crate) fn unreachable(&self, present: &BTreeMap<PeerId, String>) -> Vec<String> {
        let ready = present.iter().filter(|(peer, _)| self.is_ready(NodeId(peer.0)));
        let mut names: Vec<String> = ready.map(|(_, name)| name.clone()).collect();
        let seen = self.seen.lock().unpoisoned();
        names.retain(|name| !seen.contains(name));
        names
    }

    /// Returns the reason why this node cannot serve clients, if it has never been ready.
    pub(crate) fn failure(&self, present: &BTreeMap<PeerId, String>, uptime: Duration) -> Option<String> {
        if self.was_ready() {
            return None;
        }
        let members = self.members.lock().unpoisoned().clone();
        let seen = self.seen.lock().unpoisoned();
        find_failure(present, &members, &seen, uptime < FIRST_REPORTS)
    }
}

/// This node must see every ready node, because those are reachable, but only half of the starting nodes.
/// Otherwise, after a full cluster shutdown, one unreachable node would keep the others from becoming ready.
fn find_failure(
    present: &BTreeMap<PeerId, String>,
    members: &BTreeMap<NodeId, bool>,
    seen: &BTreeSet<String>,
    is_starting: bool,
) -> Option<String> {
    let is_ready = |peer: &PeerId| members.get(&NodeId(peer.0)).copied();
    if is_starting && let Some((_, silent)) = present.iter().find(|(peer, _)| is_ready(peer).is_none()) {
        return Some(format!("{silent} has not reported its readiness yet"));
    }
    let running: Vec<_> = present.iter().filter_map(|(peer, name)| Some((name, is_ready(peer)?))).collect();
    let missing: Vec<_> = running.iter().filter(|(name, _)| !seen.contains(*name)).collect();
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
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Nodes a, b and c are present; `ready` holds the readiness of those that are running.
    fn failure(ready: &[bool], seen: &[&str], starts: bool) -> Option<String> {
        let present = (1..).map(PeerId).zip(NAMES.map(str::to_owned)).collect();
        let members = (1..).map(NodeId).zip(ready.iter().copied()).collect();
        find_failure(&present, &members, &seen.iter().map(|name| (*name).to_owned()).collect(), starts)
    }

    #[test]
    fn a_starting_node_must_see_each_node_that_is_ready() {
        assert_eq!(failure(&[true, true, true], &NAMES, true), None);
        assert!(failure(&[true, true, true], &["a", "b"], false).unwrap().contains("reach c:"));
        assert!(failure(&[true, true, true], &[], false).unwrap().contains("a, b, c"));
    }

    #[test]
    fn when_all_start_the_one_that_nobody_sees_is_the_one_that_is_not_ready() {
        assert_eq!(failure(&[false, false, false], &["a", "b"], false), None);
        assert!(failure(&[false, false, false], &["a"], false).is_some());
    }

    #[test]
    fn a_node_that_does_not_say_what_it_is_is_waited_for_at_the_start_alone() {
        assert!(failure(&[true, true], &["a", "b"], true).unwrap().contains("c has not reported"));
        assert_eq!(failure(&[true, true], &["a", "b"], false), None);
    }
}
