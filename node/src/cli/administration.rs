//! Commands for collections, nodes and shards. `-o json` prints the replies of the cluster unchanged; text
//! output shows lists as tables.

use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard::client::{ClientError, CollectionMeta, GridClient};
use odgm_shard::cluster::capture::CaptureSpec;
use odgm_shard::cluster::collection::CollectionUpdate;
use odgm_shard::cluster::description::CollectionDescription;
use odgm_shard::object::CollectionName;
use odgm_shard::protocol::{Code, Refusal};
use serde_json::{Value, json};

use super::arguments::{Collection, Node, Shard, ShardArgument};
use super::health::{self, ClusterStatus};
use super::objects::read;
use super::{aligned, description, repartition};
use crate::availability::{Availability, listed};
use crate::output::{self, Failure, Format};
use crate::terminal;

const NODE_COLUMNS: [&str; 7] = ["name", "state", "zone", "replicas", "id", "moving", "version"];
/// The fields that the status of a shard begins with.
const SHARD_ORDER: &[&str] =
    &["collection", "partition", "group", "replica", "role", "serving", "term", "revision", "applied"];
/// Polling interval while replicas are moving.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn meta(client: &GridClient, format: Format, name: &CollectionName) -> Result<(), Failure> {
    let meta = client.meta(name).await?;
    if format == Format::Json {
        return Ok(output::line(json!(*meta).to_string())?);
    }
    let CollectionMeta { collection, partitions, replication, incarnation, .. } = &*meta;
    output::line(format!("{collection}: {partitions} partitions, {replication}, incarnation {incarnation}"))?;
    shards_table(&meta)
}

fn shards_table(meta: &CollectionMeta) -> Result<(), Failure> {
    let row = |shard: &odgm_shard::client::ShardMeta| {
        let serving = shard.serving.clone().unwrap_or_else(|| "nobody".into());
        vec![format!("{}/{}", meta.collection, shard.partition), serving, shard.replicas.join(" ")]
    };
    let rows = meta.shards.iter().map(row).collect();
    Ok(output::table(&["SHARD", "SERVING", "REPLICAS"], rows, "no shards")?)
}

pub(super) async fn collection(
    client: &GridClient,
    format: Format,
    command: Collection,
) -> Result<(), Failure> {
    let mut done = match command {
        Collection::Create { name, file, partitions, replicas, replication, capture, index, rid } => {
            let body = match file {
                Some(path) => {
                    description::settings::<CollectionDescription>(&name, Some(&path), &read(&path)?)?
                }
                None => {
                    let capture: Vec<_> = capture.into_iter().map(CaptureSpec::new).collect();
                    let given = [
                        ("partitions", partitions.map(|n| json!(n))),
                        ("replicas", replicas.map(|n| json!(n))),
                        ("replication", replication.map(|kind| json!(kind))),
                        ("capture", (!capture.is_empty()).then(|| json!(capture))),
                        ("indexes", (!index.is_empty()).then(|| json!(index))),
                    ];
                    let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
                    let given = Value::Object(given.collect()).to_string();
                    description::settings::<CollectionDescription>(&name, None, given.as_bytes())?
                }
            };
            change_collection(client, &name, "create", rid, Some(body)).await?
        }
        Collection::Update { name, file, rid } => {
            let body = description::settings::<CollectionUpdate>(&name, Some(&file), &read(&file)?)?;
            change_collection(client, &name, "update", rid, Some(body)).await?
        }
        Collection::Delete { name, rid, .. } => change_collection(client, &name, "delete", rid, None).await?,
        Collection::Repartition { name, partitions } => {
            return repartition::run(client, format, &name, partitions).await;
        }
        Collection::Describe { name } => {
            client.admin(&format!("collections/{name}"), None, &[], None).await?
        }
        Collection::List => {
            let listed = client.admin("collections", None, &[], None).await?;
            return show_list(
                format,
                &listed,
                &["name", "replication", "partitions", "replicas"],
                "no collections",
            );
        }
    };
    if let (Format::Text, Value::Object(fields)) = (format, &mut done) {
        // The same as `name`.
        fields.remove("collection");
    }
    show_aligned(format, &done, description::ORDER)
}

/// Asks for confirmation on a terminal. Scripts are not prompted.
pub(super) fn ask_before_delete(name: &CollectionName) -> Result<(), Failure> {
    let question = format!("delete collection {name} and all of its data?");
    if terminal::agreed(&question)? {
        Ok(())
    } else {
        Err(Failure::Refused("nothing was deleted".to_owned()))
    }
}

async fn change_collection(
    client: &GridClient,
    name: &CollectionName,
    op: &str,
    rid: Option<String>,
    body: Option<Bytes>,
) -> Result<Value, Failure> {
    let parameters: Vec<_> = rid.as_deref().map(|rid| ("rid", rid)).into_iter().collect();
    Ok(client.admin(&format!("collections/{name}"), Some(op), &parameters, body).await?)
}

pub(super) async fn node(client: &GridClient, format: Format, command: Node) -> Result<(), Failure> {
    let may_be_gone = matches!(command, Node::Remove { ignore_not_found: true, .. });
    let (name, op, with, rid) = match command {
        Node::List => {
            let listed = client.admin("nodes", None, &[], None).await?;
            return show_list(format, &listed, &NODE_COLUMNS, "no nodes");
        }
        Node::Drain { name, rid } => (name, "drain", None, rid),
        Node::Undrain { name, rid } => (name, "undrain", None, rid),
        Node::Remove { name, rid, .. } => (name, "remove", None, rid),
        Node::Replace { name, with, rid } => (name, "replace", with, rid),
    };
    chunk("node", &name)?;
    let parameters = given([("with", &with), ("rid", &rid)]);
    if op == "replace" {
        wait_for_new_node(client, &name, with.as_deref()).await;
    }
    let done = match client.admin(&format!("nodes/{name}"), Some(op), &parameters, None).await {
        Err(ClientError::Refused(refused)) if may_be_gone && refused.code == Code::NotFound => return Ok(()),
        done => done?,
    };
    if matches!(op, "drain" | "remove") {
        wait_until_moved(client, &name).await;
    }
    show(format, &done)
}

/// Waits for the replacement of a lost node, which was probably just started. If none appears, the refusal of
/// the cluster reports that.
async fn wait_for_new_node(client: &GridClient, lost: &str, new: Option<&str>) {
    let begun = Instant::now();
    while let Ok(nodes) = client.admin("nodes", None, &[], None).await {
        let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
        // A node still counts as present for a moment after it exits.
        let is_member = nodes.iter().any(|node| node["name"] == lost && node["state"] != "waiting");
        let is_new = |node: &Value| node["state"] == "waiting" && new.is_none_or(|new| node["name"] == new);
        if !is_member || nodes.iter().any(is_new) || begun.elapsed() >= client.options().deadline {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until the replicas of a drained or removed node have moved, or warns that they have not, because the
/// node is probably about to be stopped. The change itself is already committed.
async fn wait_until_moved(client: &GridClient, name: &str) {
    let begun = Instant::now();
    loop {
        let listed = client.admin("nodes", None, &[], None).await;
        let moves =
            |node: &Value| node["name"] == name && node["moving"].as_u64().is_some_and(|moving| moving > 0);
        let moving = listed.as_ref().map(|nodes| nodes.as_array().into_iter().flatten().any(moves));
        if matches!(moving, Ok(false)) {
            return;
        }
        if moving.is_err() || begun.elapsed() >= client.options().deadline {
            eprintln!(
                "odgm: the replicas of {name} may still be moving: keep the node running until `odgm node \
                 list` shows none under MOVING"
            );
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn given<'a>(parameters: [(&'a str, &'a Option<String>); 2]) -> Vec<(&'a str, &'a str)> {
    parameters.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?))).collect()
}

pub(super) async fn shard(client: &GridClient, format: Format, command: Shard) -> Result<(), Failure> {
    let (shard, op, to, rid) = match command {
        Shard::Status { shard } => (shard, "status", None, None),
        Shard::Transfer { shard, to, rid } => (shard, "transfer", to, rid),
        Shard::Snapshot { shard, rid } => (shard, "snapshot", None, rid),
        Shard::Compact { shard, rid } => (shard, "compact", None, rid),
    };
    existing(client, &shard).await?;
    let ShardArgument { collection, partition } = shard;
    let parameters = given([("to", &to), ("rid", &rid)]);
    let done = client.admin(&format!("shards/{collection}/{partition}"), Some(op), &parameters, None).await?;
    show_aligned(format, &done, SHARD_ORDER)
}

/// Fails if the shard does not exist, because a request to it would get no reply.
pub(super) async fn existing(client: &GridClient, shard: &ShardArgument) -> Result<(), Failure> {
    let collection = &shard.collection;
    let meta = client.meta(collection).await?;
    if shard.partition >= meta.partitions {
        let message = format!("{collection} has partitions 0 to {}", meta.partitions.saturating_sub(1));
        return Err(ClientError::Refused(Refusal::new(Code::NoCollection, message)).into());
    }
    Ok(())
}

/// Shows the problems of the cluster, its nodes and its shards. If the system shard is unavailable, shows the
/// local view of one node and fails.
pub(super) async fn cluster_status(client: &GridClient, format: Format) -> Result<(), Failure> {
    let begun = Instant::now();
    let agreed = tokio::select! {
        agreed = agreed_status(client) => agreed,
        local = health::status_without_majority(client) => return show_local_status(format, local, begun),
    };
    let is_unavailable = match &agreed {
        // A leader that has just lost its majority answers until its lease expires.
        Ok(status) => status.health.as_ref().is_some_and(Availability::lacks_majority),
        Err(failure) => matches!(failure, Failure::Client(ClientError::Unknown { .. })),
    };
    if is_unavailable && let Some(local) = health::local_status(client).await {
        return show_local_status(format, local, begun);
    }
    show_status(format, agreed?)
}

fn show_local_status(format: Format, status: ClusterStatus, begun: Instant) -> Result<(), Failure> {
    let node = status.health.as_ref().map(|view| view.node.clone()).unwrap_or_default();
    output::read_or_not(show_status(format, status))?;
    let message = format!(
        "the system shard is unavailable; this status is the local view of {node} and may be out of date"
    );
    let last = Some(Refusal::new(Code::Unavailable, message));
    Err(ClientError::Unknown { waited: begun.elapsed(), last, rid: None }.into())
}

/// Returns the status according to the leader of the system shard.
async fn agreed_status(client: &GridClient) -> Result<ClusterStatus, Failure> {
    let nodes = client.admin("nodes", None, &[], None).await?;
    let collections = client.admin("collections", None, &[], None).await?;
    // Nodes of earlier versions do not report it.
    let cluster = client.admin("cluster", None, &[], None).await.unwrap_or_default();
    Ok(ClusterStatus { health: health::availability(client).await, cluster, nodes, collections })
}

fn show_status(format: Format, status: ClusterStatus) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(output::line(json!(status).to_string())?);
    }
    let ClusterStatus { health, cluster, nodes, collections } = status;
    let warnings = health.map(warnings).unwrap_or_default();
    if !warnings.is_empty() {
        output::line(format!("{}\n", warnings.join("\n")))?;
    }
    show_list(format, &nodes, &NODE_COLUMNS, "no nodes")?;
    output::line("")?;
    let collections: Vec<CollectionMeta> = serde_json::from_value(collections)
        .map_err(|error| odgm_shard::client::ClientError::Malformed(error.to_string()))?;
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
    Ok(())
}

/// Returns the problems of the cluster, including absent nodes even if all shards have a majority.
fn warnings(mut view: Availability) -> Vec<String> {
    if view.without_majority.is_empty() && !view.absent.is_empty() {
        view.problems.push(format!("absent nodes: {}", listed(&view.absent)));
    }
    view.problems.extend(view.access_problems.iter().map(|problem| format!("access control on {problem}")));
    view.problems
}

/// Names the nodes that prevent the use of newer formats. Nodes of earlier versions do not report this.
fn formats(cluster: &Value) -> Option<String> {
    let waits_for: Vec<&str> =
        cluster["formats_wait_for"].as_array()?.iter().filter_map(Value::as_str).collect();
    let names = waits_for.join(", ");
    (!names.is_empty())
        .then(|| format!("newer formats are not used yet: these nodes cannot read them: {names}"))
}

/// Prints an object line by line, or as JSON.
pub(super) fn show(format: Format, value: &Value) -> Result<(), Failure> {
    match (format, value) {
        (Format::Text, Value::Object(fields)) => {
            for (name, value) in fields {
                output::line(format!("{name}: {}", plain(value)))?;
            }
        }
        _ => output::line(value.to_string())?,
    }
    Ok(())
}

fn show_aligned(format: Format, reply: &Value, order: &[&str]) -> Result<(), Failure> {
    Ok(output::line(match format {
        Format::Text => aligned::text(reply, order),
        Format::Json => reply.to_string(),
    })?)
}

pub(super) fn show_list(format: Format, list: &Value, columns: &[&str], none: &str) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(output::line(list.to_string())?);
    }
    let row = |item: &Value| columns.iter().map(|column| plain(&item[*column])).collect();
    let rows = list.as_array().into_iter().flatten().map(row).collect();
    let header: Vec<String> = columns.iter().map(|column| column.to_uppercase()).collect();
    Ok(output::table(&header.iter().map(String::as_str).collect::<Vec<_>>(), rows, none)?)
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Checks that a name is a single key segment, so that it cannot address another key.
fn chunk(what: &str, name: &str) -> Result<(), Failure> {
    odgm_shard::object::ObjectId::parse(name)
        .map(drop)
        .map_err(|error| Failure::Usage(format!("{what} name: {error}")))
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
