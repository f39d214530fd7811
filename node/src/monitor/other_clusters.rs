//! Finds other clusters with the same root on the clients' network: each would execute commands that are meant for the
//! other. The cluster with more nodes stays. If both have the same number, the one that has answered clients for longer
//! stays. The nodes of the other one leave the network.
//!
//! ```text
//! ROOT/@cluster/{cluster}/{node}     announced by a node that answers clients. A query returns how many nodes its
//!                                    cluster has, and for how many milliseconds it has answered: "3 86400000"
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Declaration, LivenessHandler, Query, QueryHandler, Sample};
use uuid::Uuid;

use crate::context::NodeContext;
use crate::context::other_clusters::millis;

/// How long a starting node that connects to others looks for clusters before it answers clients.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
/// How often other clusters are looked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the nodes of the own cluster are asked for its age, while there is no other cluster.
const OWN_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_millis(800);
/// In milliseconds: ages that differ by less count as equal. Then the ids decide.
const SAME_AGE_MS: u64 = 2_000;

/// What decides which of two clusters stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Rank {
    /// How many members it has. This comes before the age: a cluster that has just restarted as a whole is young, and
    /// must not give way to a single node.
    nodes: usize,
    /// For how long it has answered clients.
    age_ms: u64,
    cluster: Uuid,
}

impl Rank {
    fn parse(cluster: Uuid, text: &str) -> Option<Rank> {
        let (nodes, age_ms) = text.split_once(' ')?;
        Some(Rank { nodes: nodes.parse().ok()?, age_ms: age_ms.parse().ok()?, cluster })
    }

    /// Whether this cluster has to give way to the other one. Both sides come to the same result.
    fn gives_way(self, other: Rank) -> bool {
        if self.nodes != other.nodes {
            other.nodes > self.nodes
        } else if self.age_ms.abs_diff(other.age_ms) < SAME_AGE_MS {
            other.cluster < self.cluster
        } else {
            other.age_ms > self.age_ms
        }
    }
}

fn own_rank(context: &NodeContext, cluster: Uuid) -> Rank {
    let members = context.system().map_or(0, |system| system.map().borrow().nodes.len());
    Rank { nodes: members.max(1), age_ms: context.other_clusters.age(context.now()), cluster }
}

/// The declarations of a node on the clients' network; they end when this is dropped.
pub(crate) struct Announced(#[allow(dead_code, reason = "held for its drop")] Vec<Box<dyn Declaration>>);

/// Announces this node, and looks for other clusters for a moment, before this node answers clients.
pub(crate) async fn announce(context: &Arc<NodeContext>, cluster: Uuid) -> Option<Announced> {
    let announcing = context.clone();
    let announced = tokio::task::spawn_blocking(move || declare(&announcing, cluster)).await;
    let announced = match announced {
        Ok(Ok(announced)) => Announced(announced),
        failed => {
            tracing::error!(?failed, "other clusters on the clients' network would not be noticed");
            return None;
        }
    };
    let session = context.config.client_session();
    if session.is_dialed || !session.connect.is_empty() {
        let search = async {
            // The session has seen the network for about as long as this node runs.
            tokio::time::sleep(FIRST_SEARCH.saturating_sub(context.now()).max(FIRST_SEARCH / 2)).await;
            if let Some(other) = stronger_cluster(context, cluster).await {
                leave_network(context, cluster, &other).await;
            }
        };
        context.stop.run_until_cancelled(search).await;
    }
    Some(announced)
}

/// Looks for other clusters until the node stops.
pub(crate) async fn follow(context: Arc<NodeContext>, cluster: Uuid, announced: Option<Announced>) {
    let mut own_due = Duration::ZERO;
    let mut last = None;
    while context.clients.closed().is_none() {
        let now = context.now();
        let is_alone = context.other_clusters.present().iter().all(|(other, _)| *other == cluster);
        if !is_alone || now >= own_due {
            own_due = now + OWN_INTERVAL;
            let found = stronger_cluster(&context, cluster).await;
            // One late answer must not decide: the result has to be the same twice.
            if let Some(other) = found.as_ref().filter(|_| last == found) {
                leave_network(&context, cluster, other).await;
            }
            last = found;
        }
        let pause = async {
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                () = context.other_clusters.changed.notified() => {}
            }
        };
        if context.stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    drop(announced);
}

fn declare(context: &Arc<NodeContext>, cluster: Uuid) -> anyhow::Result<Vec<Box<dyn Declaration>>> {
    let root = format!("{}/@cluster", context.config.cluster.root);
    let key = |text: String| KeyExpr::try_from(text).map_err(|error| anyhow::anyhow!("{error}"));
    let own = key(format!("{root}/{}/{}", cluster.simple(), context.config.node.name))?;
    let (watching, answering, answered) = (Arc::downgrade(context), Arc::downgrade(context), own.clone());
    let seen: LivenessHandler = Arc::new(move |key, alive| {
        let Some(context) = watching.upgrade() else { return };
        let mut chunks = key.as_str().rsplit('/');
        let (Some(node), Some(Ok(other))) = (chunks.next(), chunks.next().map(Uuid::try_parse)) else {
            return;
        };
        let token = (other, node.to_owned());
        if other != cluster {
            context.other_clusters.note(other, node, context.now());
        }
        let mut present = context.other_clusters.present.lock().unpoisoned();
        if alive {
            present.insert(token)
        } else {
            present.remove(&token)
        };
        drop(present);
        context.other_clusters.changed.notify_one();
    });
    let rank: QueryHandler = Arc::new(move |query: Query| {
        let Some(context) = answering.upgrade() else { return };
        let rank = own_rank(&context, cluster);
        let payload = Some(format!("{} {}", rank.nodes, rank.age_ms).into());
        let (encoding, key) = ("text/plain".to_owned(), answered.clone());
        query.respond(Ok(Sample { key, payload, encoding, attachment: None, timestamp: None }));
    });
    Ok(vec![
        context.client.serve(&own, false, rank)?,
        context.client.announce(&own)?,
        context.client.watch(&key(format!("{root}/*/*"))?, seen)?,
    ])
}

/// Asks all announced nodes for the rank of their clusters. Returns the cluster that this one has to give way to, with
/// one of its nodes. Also learns the age of the own cluster from its other nodes.
async fn stronger_cluster(context: &NodeContext, cluster: Uuid) -> Option<(Uuid, String)> {
    let others = context
        .other_clusters
        .present()
        .into_iter()
        .filter(|(other, node)| (*other, node.as_str()) != (cluster, context.config.node.name.as_str()));
    let asked = others.map(async |(other, node)| {
        let rank = rank_of(context, other, &node).await?;
        Some((node, rank))
    });
    let answered: Vec<(String, Rank)> = join_all(asked).await.into_iter().flatten().collect();
    let now = context.now();
    for (node, other) in &answered {
        if other.cluster == cluster {
            context
                .other_clusters
                .inherited_ms
                .fetch_max(other.age_ms.saturating_sub(millis(now)), Ordering::Relaxed);
        } else {
            context.other_clusters.note(other.cluster, node, now);
        }
    }
    let own = own_rank(context, cluster);
    let mut wins =
        answered.into_iter().filter(|(_, other)| other.cluster != cluster && own.gives_way(*other));
    wins.next().map(|(node, other)| (other.cluster, node))
}

async fn rank_of(context: &NodeContext, cluster: Uuid, node: &str) -> Option<Rank> {
    let key = format!("{}/@cluster/{}/{node}", context.config.cluster.root, cluster.simple());
    let mut call = Call::new(KeyExpr::try_from(key).ok()?, ASK_TIMEOUT);
    call.all = true;
    let client = context.client.clone();
    // The call may wait for a link.
    let mut replies = tokio::task::spawn_blocking(move || client.call(call)).await.ok()?.ok()?;
    let payload = replies.next().await?.ok()?.payload?;
    Rank::parse(cluster, std::str::from_utf8(&payload).ok()?)
}

async fn leave_network(context: &NodeContext, cluster: Uuid, (other, node): &(Uuid, String)) {
    let root = &context.config.cluster.root;
    let reason = format!(
        "this node answers no clients: it belongs to cluster {cluster}, and on the network that it was connected to \
         another cluster, {other} (node {node}), has more nodes under the same root {root:?}, or has answered for longer. Give one of them \
         a cluster.root of its own or keep their networks apart, then restart this node"
    );
    tracing::error!(reason, "the clients' session leaves its network");
    let mut options = context.config.client_session();
    if context.config.access.is_some() {
        // A session that tells clients why they are refused would have to know them.
        options.listen.clear();
    }
    context.clients.leave(options, root, reason).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_clusters_one_gives_way_and_both_know_which() {
        let rank = |nodes, age_ms, id| Rank { nodes, age_ms, cluster: Uuid::from_u128(id) };
        let pairs = [
            (rank(3, 0, 2), rank(1, 9_000, 1)),
            (rank(1, 9_000, 2), rank(1, 10, 1)),
            (rank(1, 500, 1), rank(1, 0, 2)),
        ];
        for (first, second) in pairs {
            assert!(!first.gives_way(second), "{first:?} {second:?}");
            assert!(second.gives_way(first), "{first:?} {second:?}");
        }
    }
}
