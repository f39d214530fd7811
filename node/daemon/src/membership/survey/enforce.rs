//! Carries out a [`Verdict`].

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::options::Mode;
use uuid::Uuid;

use super::copies::Decision;
use super::known::Survey;
use super::verdict::Verdict;
use crate::directory::succession;
use crate::member::Failure;

pub(super) async fn enforce(survey: &Survey, verdict: &Verdict) {
    let (cluster, root) = (survey.member.links.cluster(), &survey.member.config.cluster.root);
    match verdict {
        Verdict::Duplicate => {
            let reason = "another process runs as this node: one of the data directories is a copy";
            survey.member.fail(Failure::Identity(reason.to_owned()));
        }
        Verdict::Superseded(successor) => exit_for_good(survey, *successor).await,
        Verdict::OtherCluster(other, node) => {
            let reason = format!(
                "this node is not serving clients: it belongs to cluster {cluster}, but another cluster on its \
                 network, {other} (node {node}), uses the same root {root:?} and has more nodes or has served for \
                 longer. Give one of the clusters its own cluster.root or separate their networks, then restart \
                 this node"
            );
            leave_network(survey, reason).await;
        }
        Verdict::Copy(Decision::Leave { other }) => {
            let reason = format!(
                "this node is not serving clients: cluster {cluster} runs twice under the root {root:?} on its \
                 network, once on a copy of its data, and the other instance (node {other}) has precedence. Give \
                 the copy its own cluster.root or separate their networks, then restart this node"
            );
            leave_network(survey, reason).await;
        }
        Verdict::Copy(Decision::Stay { other, displaced }) => {
            survey.known.note(cluster, other, survey.member.now());
            survey.known.displaced.lock().unpoisoned().extend(displaced);
        }
        Verdict::Copy(Decision::Alone | Decision::Wait) => {}
    }
}

async fn leave_network(survey: &Survey, reason: String) {
    tracing::error!(reason, "disconnecting the client session from its network");
    let mut options = survey.member.config.client_session();
    if survey.member.config.access.is_some() {
        if options.mode == Mode::Router {
            return survey.clients.leave_but_route(&survey.member.config.cluster.root, reason).await;
        }
        // A session that tells clients why they are rejected would have to authenticate them.
        options.listen.clear();
    }
    survey.clients.leave(options, &survey.member.config.cluster.root, reason).await;
}

/// Stops serving clients at once, prevents later starts, and stops the node.
async fn exit_for_good(survey: &Survey, successor: Uuid) {
    let (stores, reason) = (survey.stores.clone(), succession::refusal(&survey.stores.dir, successor));
    let mut options = survey.member.config.client_session();
    // Clients that cannot connect try their next endpoint.
    options.listen.clear();
    let recording =
        tokio::task::spawn_blocking(move || succession::record(&stores.disk, &stores.dir, successor));
    survey.clients.leave(options, &survey.member.config.cluster.root, reason.clone()).await;
    if let Ok(Err(error)) = recording.await {
        tracing::warn!(error = format!("{error:#}"), "failed to record that the cluster was superseded");
    }
    survey.member.fail(Failure::Identity(reason));
}
