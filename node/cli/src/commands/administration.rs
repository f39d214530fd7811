//! Commands for collections, nodes and shards. `-o json` prints the replies of the cluster; text
//! output shows lists as tables.

use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard_client::{ClientError, CollectionMeta, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::capture::CaptureSpec;
use odgm_shard_server::cluster::description::{CollectionDefinition, UpdateBody};
use serde_json::{Value, json};

use super::arguments::{Collection, Node, Shard, ShardArgument};
use super::objects::read;
use super::{aligned, apply, description, health, repartition, retention, ros_types, slow};
use crate::output::{self, Failure, Format, plain};
use crate::terminal;

pub(super) const NODE_COLUMNS: [&str; 7] = ["name", "state", "zone", "replicas", "id", "moving", "version"];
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
    let row = |shard: &odgm_shard_client::ShardMeta| {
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
    let is_description = matches!(command, Collection::Describe { .. });
    let mut done = match command {
        Collection::Create {
            name,
            file,
            partitions,
            partition_by,
            replicas,
            replication,
            storage,
            capture,
            ros,
            series,
            drop_oldest_at,
            index,
            rid,
        } => {
            let given = match &file {
                Some(path) => read(path)?,
                None => {
                    let mut capture: Vec<_> = capture.into_iter().map(CaptureSpec::new).collect();
                    capture.extend(ros_types::captures(&ros)?);
                    for capture in &mut capture {
                        capture.series = series;
                        capture.drop_oldest = drop_oldest_at.is_some();
                    }
                    let given = [
                        ("partitions", partitions.map(|n| json!(n))),
                        ("partition_by", partition_by.map(|separator| json!(separator))),
                        ("replicas", replicas.map(|n| json!(n))),
                        ("replication", replication.map(|kind| json!(kind))),
                        ("storage", storage.map(|storage| json!(storage))),
                        ("capture", (!capture.is_empty()).then(|| json!(capture))),
                        ("limits", drop_oldest_at.map(|bytes| json!({"bytes": bytes}))),
                        ("indexes", (!index.is_empty()).then(|| json!(index))),
                    ];
                    let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
                    Value::Object(given.collect()).to_string().into_bytes()
                }
            };
            let body =
                description::settings::<CollectionDefinition>(client, &name, file.as_deref(), &given).await?;
            change_collection(client, &name, "create", rid, Some(body)).await?
        }
        Collection::Apply { name, file, dry_run } => {
            return apply::run(client, format, &name, &file, dry_run).await;
        }
        Collection::Update { name, file, replicas, ros, rid } => {
            let given = match &file {
                Some(path) => read(path)?,
                None if replicas.is_some() => json!({"replicas": replicas}).to_string().into_bytes(),
                None => {
                    let topics = ros_types::captures(&ros)?;
                    let present = description::fetch(client, Some(&name)).await?;
                    ros_types::update(&present["settings"], topics).to_string().into_bytes()
                }
            };
            let body = description::settings::<UpdateBody>(client, &name, file.as_deref(), &given).await?;
            Box::pin(retention::announce(client, &name, &body)).await;
            change_collection(client, &name, "update", rid, Some(body)).await?
        }
        Collection::Delete { name, rid, .. } => change_collection(client, &name, "delete", rid, None).await?,
        Collection::Repartition { name, partitions } => {
            return repartition::run(client, format, &name, partitions).await;
        }
        Collection::Promote { name } => change_collection(client, &name, "promote", None, None).await?,
        Collection::Demote { name } => change_collection(client, &name, "demote", None, None).await?,
        Collection::Describe { name } => {
            description::as_file(&name, &description::fetch(client, Some(&name)).await?)
        }
        Collection::List => return list_collections(client, format).await,
    };
    if let (Format::Text, Value::Object(fields)) = (format, &mut done) {
        // The same as `name`.
        fields.remove("collection");
        // A definition would fill the screen.
        let captures = fields.get_mut("capture").and_then(Value::as_array_mut).filter(|_| !is_description);
        for capture in captures.into_iter().flatten().filter_map(Value::as_object_mut) {
            capture.remove("earlier_ros_types");
            if let Some(ros_type) = capture.get_mut("ros_type") {
                *ros_type = ros_type["name"].clone();
            }
        }
    }
    show_aligned(format, &done, &[&["partition", "serving"][..], &description::RELEASED_SETTINGS].concat())
}

async fn list_collections(client: &GridClient, format: Format) -> Result<(), Failure> {
    let mut listed = description::fetch(client, None).await?;
    // Nodes of earlier versions report no sizes.
    let overview = health::overview(client).await.unwrap_or_default();
    for collection in listed.as_array_mut().into_iter().flatten().filter(|collection| collection.is_object())
    {
        let sized = overview.collections.iter().find(|sized| collection["name"] == sized.name);
        collection["objects"] = sized.and_then(|sized| sized.objects).into();
        collection["bytes"] = sized.and_then(|sized| sized.bytes).into();
        collection["disk_bytes"] = sized.and_then(|sized| sized.disk_bytes).into();
    }
    show_collections(format, &listed)
}

/// Prints collections that have the fields of an overview.
pub(super) fn show_collections(format: Format, collections: &Value) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(output::line(collections.to_string())?);
    }
    let row = |collection: &Value| {
        let counts =
            ["name", "replication", "partitions", "replicas", "objects"].map(|it| plain(&collection[it]));
        counts
            .into_iter()
            .chain(["bytes", "disk_bytes"].map(|field| size(collection[field].as_u64())))
            .collect()
    };
    let rows = collections.as_array().into_iter().flatten().map(row).collect();
    let header = ["NAME", "REPLICATION", "PARTITIONS", "REPLICAS", "OBJECTS", "SIZE", "DISK"];
    Ok(output::table(&header, rows, "no collections")?)
}

pub(super) fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), |bytes| indicatif::HumanBytes(bytes).to_string())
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

pub(super) async fn finalize(client: &GridClient, format: Format) -> Result<(), Failure> {
    let done = client.admin("cluster", Some("finalize"), &[], None).await?;
    let text = format!("the upgrade is finalized: the cluster uses format {}", done["formats"]);
    Ok(output::line(format.select(text, &done))?)
}

pub(super) async fn node(client: &GridClient, format: Format, command: Node) -> Result<(), Failure> {
    let may_be_gone = matches!(command, Node::Remove { ignore_not_found: true, .. });
    let (name, op, with, rid) = match command {
        Node::List => {
            let listed = client.admin("nodes", None, &[], None).await?;
            return show_list(format, &listed, &NODE_COLUMNS, "no nodes");
        }
        Node::Slow { name, limit } => return slow::run(client, format, name.as_deref(), limit).await,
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
    if op == "drain" {
        Box::pin(warn_of_only_copies(client, &name)).await;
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

/// Names the collections that have a partition with its only replica on a node, and those whose last writes only an
/// absent node may have.
async fn warn_of_only_copies(client: &GridClient, node: &str) {
    let Ok(listed) = client.admin("collections", None, &[], None).await else { return };
    let collections: Vec<CollectionMeta> = serde_json::from_value(listed).unwrap_or_default();
    let names = |is_named: &dyn Fn(&CollectionMeta) -> bool| {
        let named = collections.iter().filter(|meta| is_named(meta)).map(|meta| meta.collection.as_str());
        Some(Vec::from_iter(named).join(", ")).filter(|names| !names.is_empty())
    };
    if let Some(names) = names(&|meta| meta.shards.iter().any(|shard| shard.replicas == [node])) {
        output::say(&format!("warning: {node} still has the only copy of partitions of {names}"));
    }
    let is_absent = |listed: &Value| listed["name"] == node && listed["state"] == "absent";
    if let Some(names) = names(&|meta| matches!(meta.replication.as_str(), "mst" | "eventual"))
        && let Ok(nodes) = client.admin("nodes", None, &[], None).await
        && nodes.as_array().into_iter().flatten().any(is_absent)
    {
        output::say(&format!(
            "warning: {node} is absent, so any objects of {names} that only it has are missing until it returns"
        ));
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
    Ok(output::line(format.select(aligned::text(reply, order), reply))?)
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

/// Checks that a name is a single key segment, so that it cannot address another key.
fn chunk(what: &str, name: &str) -> Result<(), Failure> {
    odgm_shard_protocol::object::ObjectId::parse(name)
        .map(drop)
        .map_err(|error| Failure::Usage(format!("{what} name: {error}")))
}
