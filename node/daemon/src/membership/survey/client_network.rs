//! The announcements and queries that nodes exchange on the client network.
//!
//! ```text
//! ROOT/@cluster/{cluster}/{node}           announced by a node that answers clients. A query returns how many nodes its
//!                                          cluster has, and for how many milliseconds it has answered: "3 86400000".
//!                                          The attachment describes the process, in JSON
//! ROOT/@cluster/{cluster}/{node}/{epoch}   announced too: a copy may have the name of its original
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::link::PeerId;
use odgm_transport::session::{Declaration, LivenessHandler, Query, QueryHandler, Sample};
use uuid::Uuid;

use super::copies::{Answer, Process, Quorum};
use super::known::Survey;
use super::query::{self, key};
use super::rank::Rank;
use crate::directory::succession::supersedes;

/// Timeout for a node's reply.
const ASK_TIMEOUT: Duration = Duration::from_millis(800);
/// How long after startup a node that is not connected to a majority counts as [`Quorum::Starting`].
const STARTING: Duration = Duration::from_secs(15);
/// The size that a recovered cluster reports while nodes of its predecessor are on the network.
const MORE_NODES_THAN_ANY: usize = 1_000_000;

pub(super) fn own_rank(survey: &Survey, cluster: Uuid) -> Rank {
    // Earlier versions know nothing of recoveries, and yield only to a cluster with more nodes.
    let meets_predecessor =
        survey.known.present.lock().unpoisoned().iter().any(|(other, ..)| supersedes(cluster, *other));
    Rank {
        nodes: if meets_predecessor {
            MORE_NODES_THAN_ANY
        } else {
            survey.member.records().nodes.len().max(1)
        },
        age_ms: survey.known.age(survey.member.now()),
        cluster,
    }
}

pub(super) fn own_process(survey: &Survey) -> Process {
    let me = survey.member.links.me();
    let connected: BTreeSet<PeerId> = survey.member.links.peers().into_keys().chain([me]).collect();
    let records = survey.member.records();
    let members = records.nodes.keys().filter(|node| connected.contains(&PeerId(node.0))).count();
    let is_starting = records.nodes.is_empty() || survey.member.now() < STARTING;
    let quorum = match (2 * members > records.nodes.len(), is_starting) {
        (true, _) => Quorum::Majority,
        (false, true) => Quorum::Starting,
        (false, false) => Quorum::Minority,
    };
    let lineage = survey.known.lineage.get().map(|lineage| lineage.after(survey.member.now()));
    Process {
        node: survey.member.node,
        epoch: survey.member.links.epoch_of(me).unwrap_or_default(),
        side: connected.into_iter().filter_map(|node| survey.member.links.epoch_of(node)).collect(),
        quorum,
        lineage: lineage.unwrap_or_default(),
        displaced: survey.known.displaced.lock().unpoisoned().clone(),
    }
}

/// Announces this node, answers queries about it, and watches the announcements of other nodes. Blocks on the
/// network.
pub(super) fn declare(survey: &Arc<Survey>, cluster: Uuid) -> anyhow::Result<Vec<Box<dyn Declaration>>> {
    let root = format!("{}/@cluster", survey.member.config.cluster.root);
    let own = key(&format!("{root}/{}/{}", cluster.simple(), survey.member.config.node.name))?;
    let (watching, answering, answered) = (Arc::downgrade(survey), Arc::downgrade(survey), own.clone());
    let prefix = format!("{root}/");
    let seen: LivenessHandler = Arc::new(move |key, alive| {
        let Some(survey) = watching.upgrade() else { return };
        let mut chunks = key.as_str().strip_prefix(&prefix).unwrap_or_default().split('/');
        let (Some(Ok(other)), Some(node)) = (chunks.next().map(Uuid::try_parse), chunks.next()) else {
            return;
        };
        let token = (other, node.to_owned(), chunks.next().and_then(|epoch| epoch.parse().ok()));
        if other != cluster {
            survey.known.note(other, node, survey.member.now());
        }
        let mut present = survey.known.present.lock().unpoisoned();
        if alive {
            present.insert(token)
        } else {
            present.remove(&token)
        };
        drop(present);
        survey.known.changed.notify_one();
    });
    let describe: QueryHandler = Arc::new(move |query: Query| {
        let Some(survey) = answering.upgrade() else { return };
        let rank = own_rank(&survey, cluster);
        let payload = Some(format!("{} {}", rank.nodes, rank.age_ms).into());
        let attachment = serde_json::to_vec(&own_process(&survey)).ok().map(Into::into);
        let (encoding, key) = ("text/plain".to_owned(), answered.clone());
        query.respond(Ok(Sample { key, payload, encoding, attachment, timestamp: None }));
    });
    let mut declared = vec![
        survey.clients.serve(&own, false, describe)?,
        survey.clients.announce(&own)?,
        survey.clients.announce(&key(&format!("{own}/{}", own_process(survey).epoch))?)?,
    ];
    for session in sessions(survey) {
        declared.push(session.watch(&key(&format!("{root}/**"))?, seen.clone())?);
    }
    Ok(declared)
}

/// Queries all nodes on the client network. This node may also reply, and a node may reply twice.
pub(super) async fn ask_all(survey: &Survey) -> Vec<Answer> {
    let keys = format!("{}/@cluster/*/*", survey.member.config.cluster.root);
    let replies = join_all(sessions(survey).map(|session| query::ask_all(session, &keys, ASK_TIMEOUT))).await;
    replies.iter().flatten().filter_map(parse).collect()
}

/// The nodes that this node dials need not dial back, so the dialer is included.
fn sessions(survey: &Survey) -> impl Iterator<Item = Arc<dyn Session>> + use<> {
    survey.clients.dialer().into_iter().chain([survey.clients.clone() as Arc<dyn Session>])
}

fn parse(sample: &Sample) -> Option<Answer> {
    let mut chunks = sample.key.as_str().rsplit('/');
    let (name, cluster) = (chunks.next()?.to_owned(), Uuid::try_parse(chunks.next()?).ok()?);
    let rank = Rank::parse(cluster, std::str::from_utf8(sample.payload.as_ref()?).ok()?)?;
    let process = sample.attachment.as_ref().and_then(|json| serde_json::from_slice(json).ok());
    Some(Answer { name, rank, process })
}
