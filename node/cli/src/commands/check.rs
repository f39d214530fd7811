//! `odgm cluster check`: compares the replicas of every shard and prints the results.
//!
//! The exit code is 1 when replicas differ, and 3 when none was found to differ but some could not be compared.

use futures_util::{StreamExt, TryStreamExt, stream};
use odgm_node_daemon::consistency::report::{ReplicaReport, ReplicaResult, Report, ShardResult};
use odgm_shard_client::{ClientError, CollectionMeta, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde_json::json;
use uuid::Uuid;

use super::arguments::Common;
use super::session;
use crate::output::{self, Failure, Format};

/// Number of shards that are checked concurrently.
const CONCURRENCY: usize = 4;

/// Checks one collection, or all collections and the system shard. Returns the exit code.
pub(super) async fn run(common: &Common, collection: Option<CollectionName>) -> Result<u8, Failure> {
    let client = session::open(common).await?;
    let reports = tokio::select! {
        reports = check_all(&client, collection) => reports,
        never = session::report_wrong_root(&client, common) => match never {},
    };
    session::close(client).await;
    let reports = reports.map_err(Failure::without_rid)?;
    let worst = [ShardResult::NoMajority, ShardResult::Differs, ShardResult::Incomplete]
        .into_iter()
        .find(|result| reports.iter().any(|report| report.result == *result))
        .unwrap_or(ShardResult::Consistent);
    let printed = match common.output {
        Format::Json => output::line(json!({"result": worst, "shards": reports}).to_string()),
        Format::Text => print(&reports),
    };
    output::read_or_not(printed.map_err(Failure::from))?;
    Ok(match worst {
        ShardResult::NoMajority | ShardResult::Differs => output::REFUSED,
        ShardResult::Incomplete => output::UNREACHABLE,
        ShardResult::Consistent | ShardResult::Converging => output::DONE,
    })
}

async fn check_all(client: &GridClient, collection: Option<CollectionName>) -> Result<Vec<Report>, Failure> {
    let mut reports = Vec::new();
    let collections: Vec<CollectionMeta> = match collection {
        Some(name) => vec![CollectionMeta::clone(&*client.meta(&name).await?)],
        None => {
            // Check the system shard first, so that the list of collections comes from a checked replica.
            reports.push(check(client, format!("{}/0", CollectionName::system()), "system").await?);
            let listed = client.admin("collections", None, &[], None).await?;
            serde_json::from_value(listed).map_err(|error| ClientError::Malformed(error.to_string()))?
        }
    };
    let shards = collections
        .iter()
        .flat_map(|meta| (0..meta.partitions).map(|partition| format!("{}/{partition}", meta.collection)));
    let checks = shards.map(async |shard| check(client, shard.clone(), &format!("shards/{shard}")).await);
    reports.extend(stream::iter(checks).buffered(CONCURRENCY).try_collect::<Vec<_>>().await?);
    Ok(reports)
}

/// Polls the check of a shard until its report is available. `--timeout` applies to each request, not to the
/// check.
async fn check(client: &GridClient, shard: String, path: &str) -> Result<Report, ClientError> {
    let rid = Uuid::new_v4().simple().to_string();
    loop {
        let reason = match client.admin(path, Some("check"), &[("rid", &rid)], None).await {
            Ok(reply) if reply["result"] == "running" => continue,
            Ok(reply) => {
                return serde_json::from_value(reply)
                    .map_err(|error| ClientError::Malformed(error.to_string()));
            }
            Err(ClientError::Refused(refused)) => match refused.code {
                Code::InvalidParameter | Code::InvalidKey => {
                    "the serving node runs a version without consistency checks".to_owned()
                }
                Code::Forbidden => return Err(ClientError::Refused(refused)),
                _ => refused.to_string(),
            },
            Err(ClientError::Unknown { .. }) => {
                "no reply: the shard has no leader, or this user lacks the admin permission".to_owned()
            }
            Err(other) => return Err(other),
        };
        return Ok(Report::failed(shard, reason));
    }
}

fn print(reports: &[Report]) -> std::io::Result<()> {
    let row = |report: &Report| {
        let revision = report.revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string());
        let equal = report.nodes(&[ReplicaResult::Equal]);
        let equal = if equal.is_empty() { "-".to_owned() } else { equal };
        vec![report.shard.clone(), report.result.name().replace('_', " "), revision, equal]
    };
    output::table(&["SHARD", "RESULT", "REVISION", "EQUAL"], reports.iter().map(row).collect(), "no shards")?;
    output::line("")?;
    for report in reports {
        let findings = report.replicas.iter().filter_map(|replica| finding(report.result, replica));
        for finding in report.reason.iter().map(|reason| format!("not compared: {reason}")).chain(findings) {
            output::line(format!("{}: {finding}", report.shard))?;
        }
    }
    if reports.iter().any(|report| report.result == ShardResult::Consistent && report.revision.is_none()) {
        output::line(
            "mst and eventual shards are compared by versions; `odgm doctor` reads the values of a stopped node",
        )?;
    }
    let count =
        |results: &[ShardResult]| reports.iter().filter(|report| results.contains(&report.result)).count();
    let counts = [
        (count(&[ShardResult::Differs, ShardResult::NoMajority]), "inconsistent"),
        (count(&[ShardResult::Incomplete]), "not fully compared"),
        (count(&[ShardResult::Converging]), "converging"),
    ];
    let others =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
    let (consistent, others) = (count(&[ShardResult::Consistent]), others.collect::<String>());
    output::line(format!("{consistent} of {} shards consistent{others}", reports.len()))
}

/// Describes a replica's result if it needs an operator's attention.
fn finding(shard: ShardResult, replica: &ReplicaReport) -> Option<String> {
    let node = &replica.node;
    let detail = match (&replica.reason, &replica.digest) {
        (Some(reason), _) => reason.clone(),
        (None, digest) => format!("digest {}", digest.as_deref().unwrap_or("-")),
    };
    Some(match replica.result {
        ReplicaResult::Differs => {
            format!(
                "the replica on {node} differs from the majority ({detail}); it stops serving and is rebuilt"
            )
        }
        ReplicaResult::Quarantined => format!("the replica on {node} differs and is not rebuilt yet"),
        ReplicaResult::Undecided if shard == ShardResult::NoMajority => {
            format!("replicas differ without a majority, so none is rebuilt; {node}: {detail}")
        }
        ReplicaResult::NotCompared => format!("the replica on {node} was not compared: {detail}"),
        ReplicaResult::Equal | ReplicaResult::Undecided => return None,
    })
}
