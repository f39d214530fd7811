//! The start of an attempt: checks that the target may be overwritten, creates what is missing, takes the lock,
//! and decides whether the stored positions still apply.

use std::time::Duration;

use odgm_shard_client::{ClientError, GridClient, Lock};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::end::End;
use super::problem::{At, Problem, Retry, Side};
use super::record::{Origin, Record, Slot, Store};
use super::status::{Status, now_unix_ms};
use crate::commands::arguments::{Common, Mirror};

/// The settings that a new target takes from its source. Captures, quotas and the number of replicas belong to
/// the source's cluster.
const INHERITED: [&str; 5] = ["partitions", "replication", "events", "indexes", "tombstones"];
/// Added to the wait for the lock, because an expiry may be late.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);

/// What all attempts share.
pub(super) struct Plan<'a> {
    pub(super) arguments: &'a Mirror,
    pub(super) status: &'a Status,
    pub(super) stop: &'a CancellationToken,
    /// See [`Origin::address`].
    address: String,
    /// The value of the lock.
    holder: String,
}

/// An attempt that may write.
pub(super) struct Prepared {
    pub(super) source: End,
    pub(super) target: End,
    pub(super) store: Store,
    pub(super) was_target_empty: bool,
}

/// Both collections and the record, as found.
struct Inspected {
    source: End,
    target: End,
    origin: Origin,
    is_target_empty: bool,
    slot: Slot,
    /// The record of an earlier mirror of the same source.
    earlier: Option<Record>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        source: &Common,
        arguments: &'a Mirror,
        status: &'a Status,
        stop: &'a CancellationToken,
    ) -> Self {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let address = format!("{} under {} from {}", source.connect.join(","), source.root, host.trim());
        Plan { arguments, status, stop, address, holder: format!("{}:{}", host.trim(), std::process::id()) }
    }
}

/// Returns `None` if the command is stopped while it waits for the lock.
pub(super) async fn prepare(
    source: &GridClient,
    target: &GridClient,
    plan: &Plan<'_>,
) -> Result<Option<(Prepared, Lock)>, Problem> {
    // A mistake is reported without waiting for the lock. Anything may change during the wait.
    inspect(source, target, plan).await?;
    let Some(lock) = lock(target, plan).await? else { return Ok(None) };
    let claimed = async { claim(inspect(source, target, plan).await?, plan).await };
    match claimed.await {
        Ok(prepared) => Ok(Some((prepared, lock))),
        Err(problem) => {
            release(lock).await;
            Err(problem)
        }
    }
}

/// Releases the lock if the target replies soon. Otherwise the lock expires.
pub(super) async fn release(lock: Lock) {
    let _ = tokio::time::timeout(Duration::from_secs(1), lock.release()).await;
}

async fn inspect(source: &GridClient, client: &GridClient, plan: &Plan<'_>) -> Result<Inspected, Problem> {
    let Mirror { collection, positions, overwrite, .. } = plan.arguments;
    let (name, is_first) = (plan.arguments.target_name(), !plan.status.has_started());
    let refuse = |message: String| Err(Side::Target.problem(Retry::Never, &message));
    let source = End::find(Side::Source, source, collection).await.at(Side::Source)?;
    let origin = origin_of(&source, plan).await?;
    // A target that is deleted later is not created again, because its owner may be about to do so.
    if is_first && !exists(client, name).await? {
        create(client, name, &description_of(&source).await?, plan.status).await?;
    }
    let target = End::find(Side::Target, client, name).await.at(Side::Target)?;
    if (&target.name, &target.meta.incarnation) == (&source.name, &source.meta.incarnation) {
        return refuse(format!("collection {name} is the source itself; use another context, or --as"));
    }
    // The record is read second, because another mirror stores its record before its first key.
    let is_target_empty = target.is_empty().await?;
    let (overwrites, has_positions) = (*overwrite && is_first, exists(client, positions).await?);
    let unrelated = |origin: &str| {
        format!(
            "collection {name} has objects{origin}; use --as for another name, or --overwrite to replace them"
        )
    };
    if !has_positions {
        if !is_target_empty && !overwrites {
            return refuse(unrelated(" and is not a mirror"));
        }
        create(client, positions, &json!({"partitions": 1, "events": {"enabled": false}}), plan.status)
            .await?;
    }
    let (slot, stored) = Slot::read(client, positions, name).await?;
    let earlier = match stored {
        _ if overwrites => None,
        Some(Ok(record)) if record.source.is_same_as(&origin) => Some(record),
        Some(Err(error)) => {
            return refuse(format!(
                "{positions}/{name} is not the position of a mirror ({error}); use --positions or --overwrite"
            ));
        }
        _ if is_target_empty => None,
        Some(Ok(Record { source: Origin { collection, address, .. }, .. })) => {
            return refuse(unrelated(&format!(
                " from another source (collection {collection} at {address})"
            )));
        }
        None => return refuse(unrelated(" and is not a mirror")),
    };
    Ok(Inspected { source, target, origin, is_target_empty, slot, earlier })
}

async fn lock(client: &GridClient, plan: &Plan<'_>) -> Result<Option<Lock>, Problem> {
    let Mirror { positions, lock_ttl, once, .. } = plan.arguments;
    let name = format!("{}.lock", plan.arguments.target_name());
    let locks = client.collection(positions.as_str()).at(Side::Target)?;
    let holder = locks.get(&name).await.at(Side::Target)?;
    let holder = holder.map(|found| format!(" ({})", String::from_utf8_lossy(&found.value)));
    let held =
        format!("another mirror{} holds the lock {positions}/{name}", holder.as_deref().unwrap_or_default());
    let locked = Side::Target.problem(if *once { Retry::Never } else { Retry::Always }, &held);
    if holder.is_some() {
        plan.status.wait_because(locked.failure.to_string());
    }
    // The wait outlasts a holder that died and a waiter that died.
    let pending = locks.lock(&name, *lock_ttl).holder(plan.holder.clone()).wait(*lock_ttl * 2 + EXPIRY_DELAY);
    match pending.unless(plan.stop.cancelled()).await {
        Err(error) if error.code() == Some(Code::Locked) => Err(locked),
        granted => granted.at(Side::Target),
    }
}

/// Stores the record of this mirror, with the earlier positions if they still apply.
async fn claim(inspected: Inspected, plan: &Plan<'_>) -> Result<Prepared, Problem> {
    let Inspected { source, target, origin, is_target_empty, slot, earlier } = inspected;
    let partitions = source.partitions() as usize;
    let earlier = earlier.filter(|record| {
        let is_source_new =
            record.source.incarnation != origin.incarnation || record.positions.len() != partitions;
        let is_target_new = record.target_incarnation != target.meta.incarnation;
        if is_source_new || is_target_new {
            let side = if is_source_new { "source" } else { "target" };
            plan.status.note(format!("the {side} collection has a new incarnation; starting over"));
        }
        !is_source_new && !is_target_new
    });
    let synced_unix_ms =
        earlier.as_ref().and_then(|record| record.updated_unix_ms.checked_sub(record.lag_ms?));
    let (changes_behind, positions) = earlier
        .map_or_else(|| (0, vec![None; partitions]), |record| (record.changes_behind, record.positions));
    let updated_unix_ms = now_unix_ms();
    let record = Record {
        source: origin,
        target_incarnation: target.meta.incarnation.clone(),
        updated_unix_ms,
        lag_ms: synced_unix_ms.map(|synced| updated_unix_ms.saturating_sub(synced)),
        changes_behind,
        positions: positions.clone(),
    };
    let store = Store::claim(slot, record).await?;
    plan.status.start(&positions, synced_unix_ms);
    Ok(Prepared { source, target, store, was_target_empty: is_target_empty })
}

async fn origin_of(source: &End, plan: &Plan<'_>) -> Result<Origin, Problem> {
    let cluster = read_if_permitted(source, "cluster").await?;
    Ok(Origin {
        collection: source.name.to_string(),
        incarnation: source.meta.incarnation.clone(),
        cluster: cluster.and_then(|cluster| Some(cluster["id"].as_str()?.to_owned())),
        address: plan.address.clone(),
    })
}

/// Returns the description for a new target. Without the permission `admin`, only `@meta` is known.
async fn description_of(source: &End) -> Result<Value, Problem> {
    let described = read_if_permitted(source, &format!("collections/{}", source.name)).await?;
    let described = described.unwrap_or_else(|| json!(*source.meta));
    let inherited = INHERITED.into_iter().filter_map(|field| Some((field, described.get(field)?.clone())));
    Ok(inherited.collect())
}

async fn read_if_permitted(source: &End, path: &str) -> Result<Option<Value>, Problem> {
    match source.client.admin(path, None, &[], None).await {
        Err(error) if error.code() == Some(Code::Forbidden) => Ok(None),
        read => read.map(Some).at(Side::Source),
    }
}

async fn exists(target: &GridClient, name: &CollectionName) -> Result<bool, Problem> {
    match target.meta(name).await {
        Err(error) if error.code() == Some(Code::NoCollection) => Ok(false),
        meta => meta.map(|_| true).at(Side::Target),
    }
}

async fn create(
    target: &GridClient,
    name: &CollectionName,
    description: &Value,
    status: &Status,
) -> Result<(), Problem> {
    let (path, body) = (format!("collections/{name}"), description.to_string());
    match target.admin(&path, Some("create"), &[], Some(body.into())).await {
        Ok(_) => status.note(format!("created collection {name} in the target cluster")),
        Err(error) if error.code() == Some(Code::Exists) => {}
        Err(ClientError::Refused(mut refused)) => {
            refused.message = format!("failed to create collection {name}: {}", refused.message);
            return Err(Side::Target.failed(ClientError::Refused(refused)));
        }
        Err(error) => return Err(Side::Target.failed(error)),
    }
    Ok(())
}
