//! `odgm cluster status`.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use odgm_node_daemon::health::availability::Availability;
use odgm_node_daemon::health::overview::{NodeOverview, NodeState, Overview};
use odgm_node_daemon::health::report::Problem;
use odgm_shard_client::{ClientError, CollectionMeta, GridClient};
use odgm_shard_protocol::protocol::{Code, Refusal};
use serde_json::{Value, json};

use super::administration::{NODE_COLUMNS, show_collections, show_list, size};
use super::arguments::Status;
use super::health::{self, ClusterStatus};
use super::progress::counted;
use crate::output::{self, Failure, Format, plain};

/// Interval between the screens of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(client: &GridClient, format: Format, status: Status) -> Result<(), Failure> {
    if !status.watch {
        return match once(client, format).await? {
            false if status.check => Err(Failure::Refused("the cluster is not healthy".into())),
            _ => Ok(()),
        };
    }
    // Reports a wrong root or a missing permission, which the loop could not tell from an outage.
    client.admin("health", None, &[], None).await?;
    let mut ticks = tokio::time::interval(WATCH_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let overview = health::overview(client).await;
        match (format, overview) {
            (Format::Json, overview) => output::line(json!(overview).to_string())?,
            (Format::Text, overview) => {
                clear_terminal()?;
                match overview {
                    Some(overview) => show_overview(&overview)?,
                    None => {
                        output::line("unavailable: no node replies, or the nodes run an earlier version\n")?
                    }
                }
            }
        }
    }
}

fn clear_terminal() -> std::io::Result<()> {
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() { stdout.write_all(b"\x1b[H\x1b[2J") } else { Ok(()) }
}

fn show_overview(overview: &Overview) -> Result<(), Failure> {
    let partitions: Vec<_> = overview.collections.iter().map(|collection| collection.shards.len()).collect();
    show_headline(&overview.problems, overview.nodes.len(), &partitions, overview.tolerated_failures)?;
    let last = overview.traffic.first().cloned().unwrap_or_default();
    let traffic =
        [("reads", last.reads), ("writes", last.writes), ("lists", last.lists)].map(|(kind, it)| {
            let [p50, p99] = [it.p50_ms, it.p99_ms].map(|ms| or_dash(ms.map(|ms| format!("{ms:.1} ms"))));
            vec![kind.to_owned(), format!("{:.1}", it.per_second), p50, p99]
        });
    let others = [
        ("failed", last.failed_per_second),
        ("refused writes", last.refused_per_second),
        ("captured samples", last.captured_per_second),
        ("dropped samples", last.dropped_per_second),
    ];
    let others = others.map(|(kind, rate)| vec![kind.to_owned(), format!("{rate:.1}")]);
    output::table(
        &["REQUESTS", "PER SECOND", "P50", "P99"],
        traffic.into_iter().chain(others).collect(),
        "",
    )?;
    output::line("")?;
    let row = |node: &NodeOverview| {
        let resources = node.resources.as_ref();
        vec![
            node.name.clone(),
            plain(&json!(node.state)),
            node.replicas.to_string(),
            or_dash(node.serving),
            or_dash(resources.map(|it| it.sessions)),
            size(resources.and_then(|it| it.memory_bytes)),
            size(resources.and_then(|it| it.disk_free_bytes)),
        ]
    };
    let rows = overview.nodes.iter().map(row).collect();
    output::table(
        &["NAME", "STATE", "REPLICAS", "SERVING", "SESSIONS", "MEMORY", "DISK FREE"],
        rows,
        "no nodes",
    )?;
    output::line("")?;
    show_collections(Format::Text, &json!(overview.collections))?;
    Ok(output::line("")?)
}

/// Shows the problems of the cluster, its nodes and its shards. If the system shard is unavailable, shows the
/// local view of one node and fails. Returns whether the cluster is healthy.
async fn once(client: &GridClient, format: Format) -> Result<bool, Failure> {
    let begun = Instant::now();
    let agreed = tokio::select! {
        agreed = agreed_status(client) => agreed,
        local = health::status_without_majority(client) => return show_local_status(client, format, local, begun).await,
    };
    let is_unavailable = match &agreed {
        // A leader that has just lost its majority answers until its lease expires.
        Ok(status) => status.health.as_ref().is_some_and(Availability::lacks_majority),
        Err(failure) => matches!(failure, Failure::Client(ClientError::Unknown { .. })),
    };
    if is_unavailable && let Some(local) = health::local_status(client).await {
        return show_local_status(client, format, local, begun).await;
    }
    show_status(client, format, agreed?).await
}

async fn show_local_status(
    client: &GridClient,
    format: Format,
    status: ClusterStatus,
    begun: Instant,
) -> Result<bool, Failure> {
    let node = status.health.as_ref().map(|view| view.node.clone()).unwrap_or_default();
    output::read_or_not(show_status(client, format, status).await.map(drop))?;
    let message = format!(
        "the system shard is unavailable; this status is the local view of {node} and may be out of date"
    );
    let last = Some(Refusal::new(Code::Unavailable, message));
    Err(ClientError::Unknown { waited: begun.elapsed(), last, rid: None }.into())
}

/// Returns the status according to the leader of the system shard.
async fn agreed_status(client: &GridClient) -> Result<ClusterStatus, Failure> {
    let nodes = client.admin("nodes", None, &[], None).await?;
    let (collections, cluster, health) = tokio::join!(
        super::description::fetch(client, None),
        client.admin("cluster", None, &[], None),
        health::availability(client)
    );
    // Nodes of earlier versions do not describe the cluster.
    Ok(ClusterStatus { health, cluster: cluster.unwrap_or_default(), nodes, collections: collections? })
}

async fn show_status(client: &GridClient, format: Format, status: ClusterStatus) -> Result<bool, Failure> {
    // The overview is that of the nearest node, and the availability that of the best connected one.
    let overview = health::overview(client).await;
    let is_known = overview.is_some() && status.health.is_some();
    let Overview { nodes, unordered_keys, .. } = overview.unwrap_or_default();
    let reported = nodes.into_iter().flat_map(|node| node.problems);
    let problems = status.health.clone().unwrap_or_default().diagnose(reported);
    if format == Format::Json {
        let mut shown = json!(status);
        shown["state"] = json!(status.health.map(|_| Problem::state(&problems)));
        shown["problems"] = json!(problems);
        if !unordered_keys.is_empty() {
            shown["unordered_keys"] = json!(unordered_keys);
        }
        output::line(shown.to_string())?;
        return Ok(is_known && problems.is_empty());
    }
    let ClusterStatus { health, cluster, nodes, collections } = status;
    let collections: Vec<CollectionMeta> =
        serde_json::from_value(collections).map_err(|error| ClientError::Malformed(error.to_string()))?;
    // Nodes of earlier versions do not report their health.
    if let Some(health) = &health {
        let members =
            nodes.as_array().into_iter().flatten().filter(|node| node["state"] != json!(NodeState::Waiting));
        let partitions: Vec<_> = collections.iter().map(|collection| collection.shards.len()).collect();
        show_headline(&problems, members.count(), &partitions, health.tolerated_failures)?;
    }
    show_list(format, &nodes, &NODE_COLUMNS, "no nodes")?;
    output::line("")?;
    let mut rows = Vec::new();
    for meta in &collections {
        for shard in &meta.shards {
            let serving = shard.serving.clone().unwrap_or_else(|| "nobody".into());
            rows.push(vec![
                format!("{}/{}", meta.collection, shard.partition),
                serving,
                shard.replicas.join(" "),
            ]);
        }
    }
    output::table(&["SHARD", "SERVING", "REPLICAS"], rows, "no collections")?;
    for name in health.iter().flat_map(|health| &health.with_few_replicas) {
        output::line(format!(
            "{name} has too few replicas to lose a node; run `odgm collection update {name} --replicas 3`"
        ))?;
    }
    if let Some(said) = formats(&cluster) {
        output::line(said)?;
    }
    for other in cluster["others_met"].as_array().into_iter().flatten() {
        let seconds = other["seen_ms_ago"].as_u64().unwrap_or_default() / 1000;
        output::line(format!(
            "another cluster, {} (nodes {}), has the same root {} on the client network; seen {seconds} s ago",
            plain(&other["cluster"]),
            other["nodes"],
            cluster["root"]
        ))?;
    }
    Ok(is_known && problems.is_empty())
}

/// Prints whether the cluster is healthy, or each problem with its remedy. `partitions` has the number of partitions
/// of each collection.
fn show_headline(
    problems: &[Problem],
    members: usize,
    partitions: &[usize],
    tolerated: Option<usize>,
) -> Result<(), Failure> {
    let line = |problem: &Problem| {
        format!(
            "{}: {}. {}\n",
            Problem::state(std::slice::from_ref(problem)),
            problem.message,
            problem.remedy
        )
    };
    let tolerated = tolerated.map(|count| format!("tolerates {}", counted(count as u64, "failure")));
    if !problems.is_empty() {
        let end = tolerated.map_or_else(|| "\n".to_owned(), |it| format!(" The cluster {it}.\n"));
        return Ok(output::line(problems.iter().map(line).collect::<String>().replacen('\n', &end, 1))?);
    }
    let counts =
        [(members, "node"), (partitions.len(), "collection"), (partitions.iter().sum(), "partition")];
    let counts = counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    Ok(output::line(format!(
        "healthy: {}{}\n",
        counts.join(", "),
        tolerated.map(|it| format!("; {it}")).unwrap_or_default()
    ))?)
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Describes what prevents the use of newer formats. Nodes of earlier versions do not report this.
fn formats(cluster: &Value) -> Option<String> {
    let waits_for: Vec<&str> =
        cluster["formats_wait_for"].as_array()?.iter().filter_map(Value::as_str).collect();
    let names = waits_for.join(", ");
    if names.is_empty() && !cluster["formats_pending"].is_null() {
        return Some(
            "the upgrade can still be rolled back: newer formats wait for `odgm cluster finalize`".into(),
        );
    }
    (!names.is_empty())
        .then(|| format!("newer formats are not used yet: these nodes cannot read them: {names}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_that_hold_back_newer_formats_are_named() {
        let said = |nodes: Value| formats(&json!({"formats": 1, "formats_wait_for": nodes}));
        assert!(said(json!(["a", "b"])).unwrap().ends_with(": a, b"));
        assert_eq!((said(json!([])), formats(&json!({"id": 1}))), (None, None));
    }
}
