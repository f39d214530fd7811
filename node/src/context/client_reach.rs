//! Whether the clients' session of this node reaches the other nodes. Nodes find each other over the cluster's session,
//! and each also announces itself on the clients' session. Peers do not relay messages there: if this node does not see
//! another one, its clients get no answers for the shards that the other one serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use odgm_transport::session::{Declaration, LivenessHandler};
use odgm_transport::{KeyExpr, Session};

/// How long after the start other nodes may take to report whether they are ready. One that waits for a cluster never
/// reports.
const FIRST_REPORTS: Duration = Duration::from_secs(5);

/// What this node sees of the others on the clients' session.
#[derive(Debug)]
pub(crate) struct ClientReach {
    /// The names of the nodes that are announced on the clients' session.
    seen: Arc<Mutex<BTreeSet<String>>>,
    /// The members that have reported, and whether they were ready.
    members: Mutex<BTreeMap<NodeId, bool>>,
    /// This node was ready once.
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

    /// Notes a member's report.
    pub(crate) fn heard(&self, node: NodeId, ready: bool) {
        self.members.lock().unpoisoned().insert(node, ready);
    }

    /// Whether a member has reported that it is ready.
    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        self.members.lock().unpoisoned().get(&node) == Some(&true)
    }

    /// Notes that this node is ready. From now on it stays so, whatever happens to the others.
    pub(crate) fn note_ready(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }

    /// Whether this node was ready once since its start.
    pub(crate) fn was_ready(&self) -> bool {
        self.was_ready.load(Ordering::Relaxed)
    }

    /// The names of the nodes that are present and ready, but not visible on the clients' session.
    pub(crate) fn unreachable(&self, present: &BTreeMap<PeerId, String>) -> Vec<String> {
        let ready = present.iter().filter(|(peer, _)| self.is_ready(NodeId(peer.0)));
        let mut names: Vec<String> = ready.map(|(_, name)| name.clone()).collect();
        let seen = self.seen.lock().unpoisoned();
        names.retain(|name| !seen.contains(name));
        names
    }

    /// Why clients of this node can't be served, if it was never ready yet.
    pub(crate) fn failure(&self, present: &BTreeMap<PeerId, String>, uptime: Duration) -> Option<String> {
        if self.was_ready() {
            return None;
        }
        let members = self.members.lock().unpoisoned().clone();
        let seen = self.seen.lock().unpoisoned();
        find_failure(present, &members, &seen, uptime < FIRST_REPORTS)
    }
}

/// This node must see all nodes that are ready: those are reachable. Of those that are starting, half is enough. Else,
/// after all nodes were stopped, one that nobody can reach would keep the others from becoming ready.
fn find_failure(
    present: &BTreeMap<PeerId, String>,
    members: &BTreeMap<NodeId, bool>,
    seen: &BTreeSet<String>,
    is_starting: bool,
) -> Option<String> {
    let is_ready = |peer: &PeerId| members.get(&NodeId(peer.0)).copied();
    if is_starting && let Some((_, silent)) = present.iter().find(|(peer, _)| is_ready(peer).is_none()) {
        return Some(format!("{silent} has not said yet whether it is ready"));
    }
    let running: Vec<_> = present.iter().filter_map(|(peer, name)| Some((name, is_ready(peer)?))).collect();
    let missing: Vec<_> = running.iter().filter(|(name, _)| !seen.contains(*name)).collect();
    let most = 2 * missing.len() > running.len();
    if !most && !missing.iter().any(|(_, ready)| *ready) {
        return None;
    }
    let names: Vec<&str> = missing.iter().map(|(name, _)| name.as_str()).collect();
    Some(format!(
        "the clients' session does not reach {}: look at zenoh.connect and zenoh.listen of both, and at what \
         zenoh.config asks of who connects",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// The nodes a, b and c are present; `ready` says of those that run whether they are ready.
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
        assert!(failure(&[true, true], &["a", "b"], true).unwrap().contains("c has not said"));
        assert_eq!(failure(&[true, true], &["a", "b"], false), None);
    }
}
