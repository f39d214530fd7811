//! Detects other clusters with the same root on the client network, where each would execute commands
//! intended for the other. One cluster stays, and the nodes of the other leave the network. [`rank`] decides
//! between clusters with different ids, and [`copies`] between a cluster and its copy. A node of a cluster that
//! was recovered without it exits ([`superseded`]).

mod copies;
pub(crate) mod known;
mod rank;
mod superseded;
mod survey;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::Declaration;
use uuid::Uuid;

use self::copies::{Answer, Decision, Process};
use self::rank::Rank;
use crate::membership::other_clusters::known::Survey;
use crate::membership::other_clusters::known::lineage::Lineage;
use crate::membership::other_clusters::known::millis;
use crate::membership::succession::supersedes;

/// How long a starting node that connects to other nodes searches for clusters before it serves clients.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
/// How long a starting node that has found a copy of its cluster waits for one side to leave.
const COPY_WAIT: Duration = Duration::from_secs(20);
/// Poll interval during that wait.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks for other clusters.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the nodes of this cluster are queried for its age while no other cluster is present.
const OWN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the lineage is saved with the current run time.
const LINEAGE_INTERVAL: Duration = Duration::from_secs(300);

/// A node's declarations on the client network, which are withdrawn on drop.
pub(crate) struct Announced(#[allow(dead_code, reason = "held for its drop")] Vec<Box<dyn Declaration>>);

/// The conclusions drawn from the replies of the nodes on the network.
struct Findings {
    /// A cluster that was recovered from this one.
    successor: Option<Uuid>,
    /// A cluster with a different id that this cluster must yield to, and one of its nodes.
    stronger: Option<(Uuid, String)>,
    copy: Decision,
}

/// Announces this node and briefly searches for other clusters. Call before serving clients.
pub(crate) async fn announce(survey: &Arc<Survey>, cluster: Uuid) -> Option<Announced> {
    save_lineage(survey).await;
    if let Some(successor) = superseded::find_successor(survey, cluster).await {
        superseded::exit(survey, successor).await;
        return None;
    }
    let announcing = survey.clone();
    let announced = tokio::task::spawn_blocking(move || survey::declare(&announcing, cluster)).await;
    let announced = match announced {
        Ok(Ok(announced)) => Announced(announced),
        failed => {
            tracing::error!(
                ?failed,
                "failed to announce the node on the client network; other clusters will not be detected"
            );
            return None;
        }
    };
    let session = survey.member.config.client_session();
    if session.is_dialed || !session.connect.is_empty() {
        survey.member.stop.run_until_cancelled(first_search(survey, cluster)).await;
    }
    Some(announced)
}

async fn first_search(survey: &Survey, cluster: Uuid) {
    // The session has observed the network for roughly the node's uptime.
    tokio::time::sleep(FIRST_SEARCH.saturating_sub(survey.member.now()).max(FIRST_SEARCH / 2)).await;
    let deadline = survey.member.now() + COPY_WAIT;
    loop {
        match search(survey, cluster).await {
            Findings { successor: Some(successor), .. } => return superseded::exit(survey, successor).await,
            Findings { stronger: Some(other), .. } => {
                return yield_to_cluster(survey, cluster, &other).await;
            }
            Findings { copy: Decision::Leave { other }, .. } => {
                return yield_to_twin(survey, cluster, &other).await;
            }
            Findings { copy: Decision::Alone, .. } => return,
            _ if survey.member.now() >= deadline => return,
            _ => tokio::time::sleep(COPY_INTERVAL).await,
        }
    }
}

/// Checks for other clusters until the node stops.
pub(crate) async fn follow(survey: Arc<Survey>, cluster: Uuid, announced: Option<Announced>) {
    let on_cluster_port = survey.member.stop.run_until_cancelled(superseded::watch(&survey, cluster));
    tokio::join!(on_cluster_port, watch_client_network(survey.clone(), cluster, announced));
}

async fn watch_client_network(survey: Arc<Survey>, cluster: Uuid, announced: Option<Announced>) {
    let (mut own_due, mut lineage_due) = (Duration::ZERO, LINEAGE_INTERVAL);
    let mut last = None;
    while survey.clients.closed().is_none() {
        let now = survey.member.now();
        let side = survey::own_process(&survey).side;
        let is_own = |(other, _, epoch): &(Uuid, String, Option<u64>)| {
            *other == cluster && epoch.is_none_or(|epoch| side.contains(&epoch))
        };
        let is_alone = survey.known.present.lock().unpoisoned().iter().all(is_own);
        if !is_alone || now >= own_due {
            own_due = if is_alone { now + OWN_INTERVAL } else { now };
            let Findings { successor, stronger, copy } = search(&survey, cluster).await;
            if let Some(successor) = successor {
                superseded::exit(&survey, successor).await;
            } else if let Decision::Leave { other } = copy {
                yield_to_twin(&survey, cluster, &other).await;
            } else if let Some(other) = stronger.as_ref().filter(|_| last == stronger) {
                // Require the same result twice, so that a single late reply cannot decide.
                yield_to_cluster(&survey, cluster, other).await;
            }
            last = stronger;
        }
        if now >= lineage_due {
            lineage_due = now + LINEAGE_INTERVAL;
            save_lineage(&survey).await;
        }
        let pause = async {
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                () = survey.known.changed.notified() => {}
            }
        };
        if survey.member.stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
    drop(announced);
}

/// Queries all nodes on the network. Also learns the age of this cluster from its other nodes.
async fn search(survey: &Survey, cluster: Uuid) -> Findings {
    let answers = survey::ask_all(survey).await;
    let (mut same, others): (Vec<_>, Vec<_>) =
        answers.into_iter().partition(|answer| answer.rank.cluster == cluster);
    let (now, me, known) = (survey.member.now(), survey::own_process(survey), &survey.known);
    same.retain(|answer| answer.process.as_ref().is_none_or(|process| process.epoch != me.epoch));

    let peers: BTreeSet<String> = survey.member.links.peers().into_values().collect();
    let is_connected = |answer: &&Answer| match &answer.process {
        Some(process) => me.side.contains(&process.epoch),
        None => peers.contains(&answer.name),
    };
    for answer in same.iter().filter(is_connected) {
        known.inherited_ms.fetch_max(answer.rank.age_ms.saturating_sub(millis(now)), Ordering::Relaxed);
    }
    let own = survey::own_rank(survey, cluster);
    for answer in &others {
        known.note(answer.rank.cluster, &answer.name, now);
    }
    let successor = others.iter().map(|other| other.rank.cluster).find(|other| supersedes(*other, cluster));
    let stronger = others.into_iter().filter(|other| own.yields_to(other.rank));
    let stronger = stronger.map(|other| (other.rank.cluster, other.name)).min();

    let earlier =
        same.iter().find(|answer| !is_connected(answer) && is_twin_of_earlier_version(survey, own, answer));
    let copy = match earlier {
        Some(twin) => against_earlier_version(own, twin),
        None => decide(survey, own, &me, same),
    };
    if let Decision::Stay { other, displaced } = &copy {
        known.note(cluster, other, now);
        known.displaced.lock().unpoisoned().extend(displaced);
    }
    Findings { successor, stronger, copy }
}

fn decide(survey: &Survey, rank: Rank, me: &Process, mut answers: Vec<Answer>) -> Decision {
    answers.push(Answer { name: survey.member.config.node.name.clone(), rank, process: Some(me.clone()) });
    copies::decide(me, &answers)
}

/// Earlier versions do not send their node id. Such a process is a twin if it has this node's name, or if
/// each of the two is the only member of the cluster.
fn is_twin_of_earlier_version(survey: &Survey, own: Rank, answer: &Answer) -> bool {
    let is_single = own.nodes == 1 && answer.rank.nodes == 1 && survey.member.config.cluster.peers.is_empty();
    answer.process.is_none() && (is_single || answer.name == survey.member.config.node.name)
}

/// A twin that runs an earlier version never leaves, so this node leaves unless it was there first.
fn against_earlier_version(own: Rank, twin: &Answer) -> Decision {
    let other = twin.name.clone();
    match own.precedes(twin.rank) {
        Some(true) => Decision::Stay { other, displaced: BTreeSet::new() },
        Some(false) | None => Decision::Leave { other },
    }
}

/// Saves the lineage with the current run time. The first call reads it from disk.
async fn save_lineage(survey: &Arc<Survey>) {
    let survey = survey.clone();
    let saving = tokio::task::spawn_blocking(move || {
        let (stores, name) = (&survey.stores, &survey.member.config.node.name);
        let lineage = survey.known.lineage.get_or_init(|| Lineage::read(&stores.dir, name));
        lineage.after(survey.member.now()).save(&stores.disk, &stores.dir)
    });
    if let Ok(Err(error)) = saving.await {
        tracing::debug!(%error, "failed to write the lineage of the data directory");
    }
}

async fn yield_to_cluster(survey: &Survey, cluster: Uuid, (other, node): &(Uuid, String)) {
    let root = &survey.member.config.cluster.root;
    let reason = format!(
        "this node is not serving clients: it belongs to cluster {cluster}, but another cluster on its \
         network, {other} (node {node}), uses the same root {root:?} and has more nodes or has served for \
         longer. Give one of the clusters its own cluster.root or separate their networks, then restart \
         this node"
    );
    leave_network(survey, reason).await;
}

async fn yield_to_twin(survey: &Survey, cluster: Uuid, node: &str) {
    let root = &survey.member.config.cluster.root;
    let reason = format!(
        "this node is not serving clients: cluster {cluster} runs twice under the root {root:?} on its \
         network, once on a copy of its data, and the other instance (node {node}) has precedence. Give \
         the copy its own cluster.root or separate their networks, then restart this node"
    );
    leave_network(survey, reason).await;
}

async fn leave_network(survey: &Survey, reason: String) {
    tracing::error!(reason, "disconnecting the client session from its network");
    let mut options = survey.member.config.client_session();
    if survey.member.config.access.is_some() {
        // A session that tells clients why they are rejected would have to authenticate them.
        options.listen.clear();
    }
    survey.clients.leave(options, &survey.member.config.cluster.root, reason).await;
}
