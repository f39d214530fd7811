//! Finds the processes that must not run next to this one: a duplicate of this node, a cluster that was recovered
//! without it, and another cluster or a copy of this one with the same root, which would execute commands meant for
//! this cluster.
//!
//! A round asks on the cluster port and on the client network at once, because two processes may share only one of
//! them. [`verdict`] decides.

mod client_network;
mod copies;
mod enforce;
pub(crate) mod known;
mod lineage;
pub(crate) mod presence;
mod query;
mod rank;
mod starts;
mod verdict;
mod witness;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::RpcError;
use odgm_transport::session::Declaration;
use odgm_transport::uptime;
use tokio::time::Instant;
use uuid::Uuid;

use self::copies::{Answer, Decision};
use self::enforce::enforce;
use self::known::Survey;
use self::lineage::Lineage;
use self::presence::Presence;
use self::starts::Phase;
use self::verdict::{Findings, Own, Verdict};
use crate::member::Member;
use crate::peers::messages::{NodeReply, NodeRequest};

/// How long a starting node observes each port before it concludes that it is alone.
pub(crate) const OBSERVATION: Duration = Duration::from_secs(1);
/// How long a starting node that has found a copy of its cluster waits for one side to leave.
const COPY_WAIT: Duration = Duration::from_secs(20);
/// Interval between rounds during that wait.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between rounds at other times.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a round asks for duplicates of this node.
const DUPLICATE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the nodes of this cluster are queried for its age while no other cluster is present.
const OWN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the lineage is saved with the current run time.
const LINEAGE_INTERVAL: Duration = Duration::from_secs(300);

/// Announces this node's cluster on the client network, and returns when the node may serve clients or has left.
/// `opened` is when the client session opened. Pass the result to [`keep_announced`].
pub(crate) async fn announce(
    survey: &Arc<Survey>,
    cluster: Uuid,
    opened: Instant,
) -> Vec<Box<dyn Declaration>> {
    save_lineage(survey).await;
    if let verdict @ Verdict::Superseded(_) = round(survey, Some(cluster), None, None).await {
        enforce(survey, &verdict).await;
        return Vec::new();
    }
    let announcing = survey.clone();
    let announced = tokio::task::spawn_blocking(move || client_network::declare(&announcing, cluster)).await;
    let announced = announced.map_err(anyhow::Error::from).flatten().unwrap_or_else(|error| {
        tracing::error!(%error, "failed to announce the node on the client network; other clusters will not detect it");
        Vec::new()
    });
    let session = survey.member.config.client_session();
    if session.is_dialed || !session.connect.is_empty() {
        survey.member.stop.run_until_cancelled(first_search(survey, cluster, opened)).await;
    }
    survey.known.searched.get_or_init(|| cluster);
    survey.known.changed.notify_one();
    announced
}

async fn first_search(survey: &Survey, cluster: Uuid, opened: Instant) {
    // A cluster that starts at the same moment needs time to announce itself.
    tokio::time::sleep(OBSERVATION.saturating_sub(opened.elapsed()).max(OBSERVATION / 2)).await;
    let deadline = Instant::now() + COPY_WAIT;
    loop {
        let verdict = round(survey, Some(cluster), None, Some(ClientNetwork)).await;
        enforce(survey, &verdict).await;
        if !matches!(verdict, Verdict::Copy(Decision::Wait | Decision::Stay { .. }))
            || Instant::now() >= deadline
        {
            return;
        }
        tokio::time::sleep(COPY_INTERVAL).await;
    }
}

/// Holds the announcement, and records the run time while the node serves clients. Runs until the node stops.
pub(crate) async fn keep_announced(survey: Arc<Survey>, _announced: Vec<Box<dyn Declaration>>) {
    let pause = || survey.member.stop.run_until_cancelled(tokio::time::sleep(LINEAGE_INTERVAL));
    while pause().await.is_some() && survey.clients.closed().is_none() {
        save_lineage(&survey).await;
    }
}

/// Runs rounds until the node stops or fails.
pub(crate) async fn watch(survey: Arc<Survey>, mut presence: Presence) {
    let (member, mut peers) = (&survey.member, survey.member.links.watch());
    let (mut duplicate_due, mut own_due, mut last) = (Duration::ZERO, Duration::ZERO, None);
    while member.failure.borrow().is_none() {
        let (now, cluster) = (member.now(), survey.known.searched.get().copied());
        let presence = (now >= duplicate_due).then(|| {
            duplicate_due = now + DUPLICATE_INTERVAL;
            &mut presence
        });
        let is_alone = cluster.filter(|_| survey.clients.closed().is_none()).map(|id| is_alone(&survey, id));
        let clients = is_alone.filter(|is_alone| !is_alone || now >= own_due).map(|is_alone| {
            own_due = if is_alone { now + OWN_INTERVAL } else { now };
            ClientNetwork
        });
        let is_complete = clients.is_some();
        let Some(verdict) = member.stop.run_until_cancelled(round(&survey, cluster, presence, clients)).await
        else {
            return;
        };
        // Ranks change as nodes come and go, so a single late reply must not decide.
        if !matches!(verdict, Verdict::OtherCluster(..)) || last.as_ref() == Some(&verdict) {
            enforce(&survey, &verdict).await;
        }
        if is_complete {
            last = Some(verdict);
        }
        tokio::select! {
            () = member.stop.cancelled() => return,
            () = uptime::pause(ROUND_INTERVAL) => {}
            () = survey.known.changed.notified() => {}
            Ok(()) = peers.changed() => {}
        }
    }
    // Until the node has stopped, a duplicate must find it.
    member.stop.cancelled().await;
}

/// Includes the client network in a round.
struct ClientNetwork;

/// Asks on both ports at once. Without a `cluster`, only a duplicate can be found.
async fn round(
    survey: &Survey,
    cluster: Option<Uuid>,
    presence: Option<&mut Presence>,
    clients: Option<ClientNetwork>,
) -> Verdict {
    // Ages are compared as of the replies, however long the cluster port takes.
    let on_client_network = async {
        let mut answers = if clients.is_some() { client_network::ask_all(survey).await } else { Vec::new() };
        (cluster.map(|cluster| learn(survey, cluster, &mut answers)), answers)
    };
    let (duplicate, strangers, (own, answers)) = tokio::join!(
        OptionFuture::from(presence.map(|presence| presence.duplicate(Phase::Runs))),
        OptionFuture::from(cluster.map(|_| strangers(&survey.member))),
        on_client_network,
    );
    let (has_duplicate, strangers) = (duplicate.flatten().is_some(), strangers.unwrap_or_default());
    verdict::decide(own.as_ref(), &Findings { has_duplicate, strangers, answers })
}

/// Records the other clusters and the age of this one, removes this process from `answers`, and describes it.
fn learn(survey: &Survey, cluster: Uuid, answers: &mut Vec<Answer>) -> Own {
    let (member, now) = (&survey.member, survey.member.now());
    let mut own = Own {
        name: member.config.node.name.clone(),
        rank: client_network::own_rank(survey, cluster),
        process: client_network::own_process(survey),
        peers: member.links.peers().into_values().collect(),
        lists_peers: !member.config.cluster.peers.is_empty(),
    };
    answers.retain(|answer| answer.process.as_ref().is_none_or(|process| process.epoch != own.process.epoch));
    for answer in answers {
        if answer.rank.cluster != cluster {
            survey.known.note(answer.rank.cluster, &answer.name, now);
        } else if own.is_connected(answer) {
            survey
                .known
                .inherited_ms
                .fetch_max(answer.rank.age_ms.saturating_sub(millis(now)), Ordering::Relaxed);
        }
    }
    own.rank.age_ms = survey.known.age(now);
    own
}

/// Returns whether all announcements on the client network are from the nodes that this one is connected to.
fn is_alone(survey: &Survey, cluster: Uuid) -> bool {
    let side = client_network::own_process(survey).side;
    let present = survey.known.present.lock().unpoisoned();
    present
        .iter()
        .all(|(other, _, epoch)| *other == cluster && epoch.is_none_or(|epoch| side.contains(&epoch)))
}

/// Returns the clusters of the connected nodes that are not members. A recovered node is never a member: it has a
/// new id.
async fn strangers(member: &Member) -> Vec<Uuid> {
    let records = member.records();
    let peers = member.links.peers().into_keys().filter(|peer| !records.nodes.contains_key(&NodeId(peer.0)));
    let replies = join_all(peers.map(|peer| member.links.ask(peer, &NodeRequest::Hello))).await;
    let clusters = replies.into_iter().filter_map(|reply| match reply {
        Ok(NodeReply::Hello(hello)) => hello.cluster,
        Err(RpcError::OtherCluster(cluster)) => Some(cluster),
        _ => None,
    });
    clusters.collect()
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
