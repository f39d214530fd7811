//! Queries the nodes for their local view of the cluster (`@admin/health`), to explain why a command gets no
//! reply.
//!
//! Nodes of earlier versions do not reply, and no node replies to a user without permission to administer the
//! cluster. Commands then report only the timeout.

use std::time::{Duration, Instant};

use odgm_node_daemon::health::availability::Availability;
use odgm_node_daemon::health::overview::Overview;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::session::Call;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::output::Failure;

/// Timeout for the first reply.
const FIRST_ANSWER: Duration = Duration::from_secs(2);
/// Additional time for the other nodes to reply, one of which may be frozen.
const OTHER_ANSWERS: Duration = Duration::from_millis(300);
/// How long to wait before each check for a lost majority.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// What `odgm cluster status` shows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClusterStatus {
    /// `None` if no node reports it.
    pub(super) health: Option<Availability>,
    pub(super) cluster: Value,
    pub(super) nodes: Value,
    pub(super) collections: Value,
}

/// Returns the view of the best connected node that replies, with the access problems of all replying nodes.
pub(super) async fn availability(client: &GridClient) -> Option<Availability> {
    let views: Vec<Availability> = ask_all(client, "").await;
    let mut access_problems: Vec<String> =
        views.iter().flat_map(|view| view.access_problems.clone()).collect();
    access_problems.sort();
    let tolerated_failures = views.iter().filter_map(|view| view.tolerated_failures).min();
    views.into_iter().max_by_key(rank).map(|best| Availability {
        access_problems,
        tolerated_failures,
        ..best
    })
}

/// Returns the local status of the best connected node.
pub(super) async fn local_status(client: &GridClient) -> Option<ClusterStatus> {
    let answers: Vec<ClusterStatus> = ask_all(client, "op=status").await;
    answers.into_iter().max_by_key(|status| status.health.as_ref().map(rank))
}

/// Completes with [`local_status`] as soon as no replying node has a majority.
pub(super) async fn status_without_majority(client: &GridClient) -> ClusterStatus {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Some(status) = local_status(client).await
            && status.health.as_ref().is_some_and(Availability::lacks_majority)
        {
            return status;
        }
    }
}

/// Adds the problems of the cluster to a failure that only reports an unknown outcome.
pub(super) async fn explain<T>(client: &GridClient, outcome: Result<T, Failure>) -> Result<T, Failure> {
    let Err(Failure::Client(ClientError::Unknown { waited, mut last, rid })) = outcome else {
        return outcome;
    };
    // A command that failed before its timeout has its own explanation.
    let has_timed_out = last.is_none() || waited >= client.options().deadline;
    if has_timed_out && let Some(view) = availability(client).await.filter(|view| !view.problems.is_empty()) {
        let problems = view.problems.join("; ");
        match &mut last {
            Some(last) => last.message = format!("{}; {problems}", last.message),
            None => last = Some(Refusal::new(Code::Unavailable, problems)),
        }
    }
    Err(Failure::Client(ClientError::Unknown { waited, last, rid }))
}

/// Members come before other nodes, and a majority before a minority. Among equal views, the one with more problems wins.
fn rank(view: &Availability) -> (bool, bool, usize, usize, usize) {
    (
        !view.present.is_empty(),
        !view.lacks_majority(),
        view.present.len(),
        view.problems.len(),
        view.risks.len(),
    )
}

/// Returns the overview of the nearest node.
pub(super) async fn overview(client: &GridClient) -> Option<Overview> {
    ask(client, "op=overview", false).await.into_iter().next()
}

/// Queries all nodes once, ignoring refusals and malformed replies.
pub(super) async fn ask_all<T: DeserializeOwned>(client: &GridClient, parameters: &str) -> Vec<T> {
    ask(client, parameters, true).await
}

async fn ask<T: DeserializeOwned>(client: &GridClient, parameters: &str, all: bool) -> Vec<T> {
    let mut answers = Vec::new();
    let Ok(key) = client.options().keys.admin(&["health"]) else { return answers };
    let call = Call { parameters: parameters.to_owned(), all, ..Call::new(key, FIRST_ANSWER) };
    let Ok(mut replies) = client.session().call(call) else { return answers };
    let mut deadline = Instant::now() + FIRST_ANSWER;
    while let Ok(Some(reply)) = tokio::time::timeout_at(deadline.into(), replies.next()).await {
        let payload = reply.ok().and_then(|sample| sample.payload);
        if let Some(answer) = payload.and_then(|payload| serde_json::from_slice(&payload).ok()) {
            answers.push(answer);
            deadline = deadline.min(Instant::now() + OTHER_ANSWERS);
        }
    }
    answers
}
