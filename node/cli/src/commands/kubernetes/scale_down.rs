//! Removes the nodes whose pods a StatefulSet no longer has, so that their replicas move before the pods stop.

use std::time::Duration;

use anyhow::Context;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::protocol::Code;
use serde_json::Value;

use super::api::{Api, Denied, Kind};
use crate::commands::arguments::Common;
use crate::commands::session;
use crate::output::say;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a refused removal.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns when the pod may stop. While its node cannot be removed, the pod keeps serving until the
/// StatefulSet is scaled up again or the grace period ends.
pub(super) async fn before_stop(common: &Common, pod: &str) -> anyhow::Result<()> {
    let (name, ordinal) = split(pod).with_context(|| format!("{pod} is not a pod of a StatefulSet"))?;
    let api = Api::in_pod()?;
    // Scaling to zero stops the cluster instead of shrinking it.
    let scaled_down_to = async || -> anyhow::Result<Option<u64>> {
        let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
        let is_deleted = !set["metadata"]["deletionTimestamp"].is_null();
        Ok(set["spec"]["replicas"]
            .as_u64()
            .filter(|replicas| (1..=ordinal).contains(replicas) && !is_deleted))
    };
    let mut wanted = scaled_down_to().await?;
    while let Some(replicas) = wanted {
        let removing = async {
            while let Err(error) = remove_from(common, name, replicas).await {
                report(&format!("{pod} keeps serving, because it cannot leave the cluster: {error:#}"));
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let changed = async {
            loop {
                tokio::time::sleep(RETRY_INTERVAL).await;
                match scaled_down_to().await {
                    Ok(now) if now != Some(replicas) => return now,
                    // The account loses its permission when the release is uninstalled.
                    Err(error) if error.is::<Denied>() => return None,
                    _ => {}
                }
            }
        };
        wanted = tokio::select! {
            () = removing => None,
            now = changed => now,
        };
    }
    Ok(())
}

/// Kubernetes discards the output of a hook, so this goes to the log of the container.
fn report(message: &str) {
    use std::io::Write;
    match std::fs::OpenOptions::new().append(true).open("/proc/1/fd/2") {
        Ok(mut log) => drop(writeln!(log, "odgm: {message}")),
        Err(_) => say(message),
    }
}

/// Removes the nodes `NAME-N` with `N >= replicas`, the highest first, and waits until their replicas have moved. Several
/// processes may do this at once.
pub(super) async fn remove_from(common: &Common, name: &str, replicas: u64) -> anyhow::Result<()> {
    let client = session::open(common).await?;
    let removed = remove(&client, name, replicas).await;
    session::close(client).await;
    removed
}

async fn remove(client: &GridClient, name: &str, replicas: u64) -> anyhow::Result<()> {
    loop {
        match next_step(&client.admin("nodes", None, &[], None).await?, name, replicas) {
            Step::Done => return Ok(()),
            Step::Wait => tokio::time::sleep(POLL_INTERVAL).await,
            Step::Remove(node) => {
                match client.admin(&format!("nodes/{node}"), Some("remove"), &[], None).await {
                    Ok(_) => say(&format!("removed node {node}")),
                    Err(ClientError::Refused(refused)) if refused.code == Code::NotFound => {}
                    Err(error) => return Err(error).with_context(|| format!("failed to remove node {node}")),
                }
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Wait,
    Remove(String),
}

fn next_step(nodes: &Value, name: &str, replicas: u64) -> Step {
    let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
    if nodes.iter().any(|node| node["state"] == "leaving") {
        return Step::Wait;
    }
    let members = nodes
        .iter()
        .filter(|node| node["state"] != "waiting")
        .filter_map(|node| split(node["name"].as_str()?));
    let highest = members.filter(|(set, ordinal)| *set == name && *ordinal >= replicas).max();
    highest.map_or(Step::Done, |(set, ordinal)| Step::Remove(format!("{set}-{ordinal}")))
}

/// Splits a pod name into its StatefulSet and its ordinal.
fn split(pod: &str) -> Option<(&str, u64)> {
    let (name, ordinal) = pod.rsplit_once('-')?;
    Some((name, ordinal.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn surplus_nodes_leave_one_at_a_time_and_the_highest_first() {
        let step = |nodes: &[(&str, &str)]| {
            let nodes: Vec<_> =
                nodes.iter().map(|(name, state)| json!({"name": name, "state": state})).collect();
            next_step(&json!(nodes), "grid", 3)
        };
        assert_eq!(step(&[("grid-9", "present"), ("grid-10", "absent")]), Step::Remove("grid-10".into()));
        assert_eq!(step(&[("grid-3", "present"), ("grid-4", "leaving")]), Step::Wait);
        assert_eq!(step(&[("grid-2", "present"), ("grid-3", "waiting"), ("edge-7", "present")]), Step::Done);
    }
}
