//! Lists, creates, changes and deletes collections.

use std::collections::BTreeSet;
use std::time::Duration;

use odgm_shard_protocol::model::{Ancestor, CollectionRole};
use odgm_shard_protocol::object::{CollectionName, GroupId};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::apply::{self, Plan, Source};
use odgm_shard_server::cluster::description::{CollectionDefinition, UpdateBody};
use odgm_shard_server::cluster::records::BackupRecord;
use odgm_shard_server::cluster::repartition::{self, Phase};
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord, backup, restore, standby, transaction};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard_server::state::Operation;
use odgm_storage::unpoisoned::Unpoisoned;
use serde_json::{Value, json};
use uuid::Uuid;

use super::configured_collections::missing_collection;
use crate::admin::handles::{Admin, AdminCall};
use crate::admin::idempotent_request::{self, Changed, IdempotentRequest};
use crate::admin::replica_survey::ReplicaSurvey;
use crate::admin::{captures, meta, promotion};
use crate::clients::request::AdminRequest;
use crate::member::system::{SYSTEM_GROUP, SystemShard};

/// How long a reply waits for the nodes to apply a change of the records.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for the other nodes to apply new captures or a new role, which they do not report.
const APPLY_DELAY: Duration = Duration::from_millis(250);
/// Maximum size of the description of a backup's source.
const ANCESTOR_BYTES: usize = 32 << 10;

/// Describes all collections, in the form that `op` selects.
pub(crate) fn list(admin: &Admin, map: &ClusterMap, op: Option<&str>) -> Value {
    map.collections.iter().map(|(name, it)| summary(admin, map, name, &it.record, op)).collect()
}

fn settings(collection: &CollectionRecord) -> Value {
    let mut definition = collection.definition();
    definition.spec.tombstones = definition.spec.tombstones();
    json!(definition)
}

fn summary(
    admin: &Admin,
    map: &ClusterMap,
    name: &CollectionName,
    collection: &CollectionRecord,
    op: Option<&str>,
) -> Value {
    let mut described = meta::describe(&admin.member, map, name, collection);
    let unset = json!({"replicas": collection.replicas(), "indexes": [], "limits": {}});
    for (field, value) in [unset, settings(collection)].iter().filter_map(Value::as_object).flatten() {
        described[field] = value.clone();
    }
    if let Some(restore) = &collection.restore {
        described["restore"] = json!(restore);
    }
    if let Some(running) = collection.repartitioning() {
        let progress = admin.repartitions.progress.lock().unpoisoned().get(name).cloned();
        let target = if running.phase < Phase::Switched { &running.shards } else { &collection.shards };
        described["repartition"] = json!(progress.unwrap_or_default());
        described["repartition"]["partitions"] = json!(target.len());
        described["repartition"]["phase"] = json!(running.phase);
    }
    match (op, &mut described) {
        // Command lines before 0.4.0 mistake an unknown field of this reply for a setting, so it must gain no status.
        (None, Value::Object(fields)) => fields.retain(|field, _| field != "cluster" && field != "origin"),
        (Some("status"), _) => described["settings"] = settings(collection),
        _ => {}
    }
    described
}

pub(super) fn describe(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let map = ClusterMap::read(&system.raft.view())?;
    let found = map.collections.iter().find(|(known, _)| known.as_str() == name);
    let (name, collection) =
        found.ok_or_else(|| missing_collection(&map, &admin.member.config.collections, name))?;
    Ok(summary(admin, &map, name, &collection.record, request.op.as_deref()))
}

/// Creates a collection. With `op=restore`, begins its restore, whether or not it exists.
pub(super) async fn create(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let description: CollectionDefinition = request.body_named(name)?;
    let source = (request.op.as_deref() == Some("restore")).then(|| restore_source(request)).transpose()?;
    captures::check(admin, name, &description.capture)?;
    await_deleted_shards(admin, system).await?;
    let incarnation = Uuid::new_v4();
    let per_node = admin.member.config.limits.replicas_per_node as usize;
    let idempotent = IdempotentRequest::of(call)?;
    let created = idempotent_request::change(system, idempotent.as_ref(), |map| {
        let operation = match source {
            Some(source) => {
                restore::begin_defined(map, &description, source, *incarnation.as_bytes(), per_node)?
            }
            None => transaction::create_defined(map, &description, *incarnation.as_bytes(), per_node)?,
        };
        Ok((operation, stored_reply(&description, &incarnation.simple().to_string())))
    });
    let created = created.await?;
    // Wait so that the client can write to the new collection immediately.
    settled(admin, || is_served(admin, &system.map().borrow(), name)).await;
    reply(describe(call, name), created)
}

/// Creates or changes a collection as its description says. With `op=plan`, only tells what would happen.
pub(super) async fn apply(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let (description, given): (CollectionDefinition, Value) =
        (request.body_named(name)?, request.body_named(name)?);
    captures::check(admin, name, &description.capture)?;
    await_deleted_shards(admin, system).await?;
    let (survey, incarnation) = (ReplicaSurvey::take(admin).await, *Uuid::new_v4().as_bytes());
    let compute = |map: &ClusterMap| {
        let (parsed, limits, source) =
            (apply::validate(&description)?, survey.placement_limits(), Source::Client(&given));
        let Some(collection) = map.collections.get(&parsed) else {
            let creation = apply::create(map, &description, source, incarnation, limits.replicas_per_node)?;
            return Ok((creation, json!({"created": true, "changes": [], "unapplied": []})));
        };
        let plan = Plan::new(&collection.record, &description, source);
        let nothing = Operation::Txn { checks: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
        let reply = json!({"created": false, "changes": plan.changes, "unapplied": plan.unapplied});
        Ok((plan.operation(map, &parsed, &limits)?.unwrap_or(nothing), reply))
    };
    if request.op.as_deref() == Some("plan") {
        return Ok(system.change_if(|map| compute(map).map(|(_, reply)| (None, reply))).await?);
    }
    let (Changed::Now(reply) | Changed::Before(reply)) =
        idempotent_request::change(system, IdempotentRequest::of(call)?.as_ref(), compute).await?;
    settled(admin, || is_served(admin, &system.map().borrow(), name)).await;
    await_shards(admin, system).await;
    Ok(reply)
}

/// A deleted collection may still accept writes to its name, which would be lost.
async fn await_deleted_shards(admin: &Admin, system: &SystemShard) -> Result<(), Refusal> {
    match settled(admin, || !has_deleted_shards(admin, system)).await {
        true => Ok(()),
        false => Err(Refusal::new(Code::Busy, "shards of a deleted collection are still being served")),
    }
}

/// Returns the reply to store with the request id. Retries receive it if the collection no longer exists.
fn stored_reply(description: &CollectionDefinition, incarnation: &str) -> Value {
    let mut described = json!(description);
    described["collection"] = json!(description.spec.name);
    described["hash"] = json!(description.partition_by.hash());
    described["incarnation"] = json!(incarnation);
    described
}

/// Returns the current description. A retry receives the original reply if that collection
/// no longer exists.
fn reply(current: Result<Value, Refusal>, changed: Changed) -> Result<Value, Refusal> {
    match (current, changed) {
        (Ok(now), Changed::Now(_)) => Ok(now),
        (Ok(now), Changed::Before(first)) if now["incarnation"] == first["incarnation"] => Ok(now),
        (_, Changed::Before(first)) => Ok(first),
        (Err(refused), Changed::Now(_)) => Err(refused),
    }
}

/// Whether a serving node is known for all shards of a collection; [`has_deleted_shards`] needs to know them.
fn is_served(admin: &Admin, map: &ClusterMap, name: &str) -> bool {
    let mut shards = map.shards().filter(|(collection, ..)| collection.as_str() == name);
    shards.all(|(.., shard)| admin.member.liveness.statuses().server(shard.group).is_some())
}

/// Whether any shard that is no longer in the records is still being served.
fn has_deleted_shards(admin: &Admin, system: &SystemShard) -> bool {
    let map = system.map().borrow().clone();
    let wanted: BTreeSet<GroupId> = map.placed().map(|placed| placed.shard.group).collect();
    let here = admin.member.shards.all().into_iter().map(|(group, _)| group);
    let mut known = here.chain(admin.member.liveness.statuses().served_groups());
    known.any(|group| group != SYSTEM_GROUP && !wanted.contains(&group))
}

/// Waits until the nodes have applied a change of the records. Returns `false` on timeout.
async fn settled(admin: &Admin, done: impl Fn() -> bool) -> bool {
    let deadline = admin.member.now() + SETTLE_TIMEOUT;
    while !done() {
        if admin.member.now() >= deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    true
}

fn restore_source(request: &AdminRequest) -> Result<&str, Refusal> {
    let source = request.parameter("id").filter(|id| (1..=128).contains(&id.len()));
    source.ok_or_else(|| Refusal::new(Code::InvalidParameter, "op=restore requires an id of 1 to 128 bytes"))
}

/// Updates a collection. With `op=restored`, also ends its restore.
pub(super) async fn update(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let parsed = collection_name(name)?;
    let body: UpdateBody = request.body_named(name)?;
    let update = body.changes();
    captures::check(admin, name, update.capture.as_deref().unwrap_or_default())?;
    let idempotent = IdempotentRequest::of(call)?;
    let backed_up = request.parameter("with").and_then(|json| {
        serde_json::from_str::<Ancestor>(json).ok().filter(|_| json.len() <= ANCESTOR_BYTES)
    });
    let backed_up = backed_up.map(|ancestor| vec![ancestor]);
    let survey = ReplicaSurvey::take(admin).await;
    let changed = idempotent_request::change(system, idempotent.as_ref(), |map| {
        let limits = survey.placement_limits();
        map.collections.get(&parsed).map_or(Ok(()), |current| body.check(&current.record.definition()))?;
        let operation = match request.op.as_deref() {
            Some("restored") => restore::finish(
                &with_ancestors(map, &parsed, backed_up.clone()),
                &parsed,
                request.parameter("id"),
                update.clone(),
                &limits,
            )?,
            _ => transaction::update_collection(map, &parsed, update.clone(), &limits)?,
        };
        let first = map.collections.get(&parsed).and_then(|collection| {
            let mut after = collection.record.definition();
            after.spec = update.clone().apply(&after.spec).ok()?;
            after.capture = update.capture.clone().unwrap_or(after.capture);
            Some(stored_reply(&after, &collection.record.incarnation))
        });
        Ok((operation, first.unwrap_or_default()))
    });
    let changed = changed.await?;
    // A history that is disabled must be gone before the next request can enable it again.
    if update.capture.is_some() || update.events.is_some() {
        await_shards(admin, system).await;
    }
    reply(describe(call, name), changed)
}

/// Returns the records from which a transaction is built that also replaces the ancestors of a collection.
fn with_ancestors(map: &ClusterMap, name: &CollectionName, ancestors: Option<Vec<Ancestor>>) -> ClusterMap {
    let mut map = map.clone();
    if let Some((collection, ancestors)) = map.collections.get_mut(name).zip(ancestors) {
        collection.record.ancestors = ancestors.into_iter().take(Ancestor::REMEMBERED).collect();
    }
    map
}

/// Gives the shards time to apply a change of the records.
async fn await_shards(admin: &Admin, system: &SystemShard) {
    let revision = system.map().borrow().revision;
    settled(admin, || admin.member.shards.reconciled() >= revision).await;
    tokio::time::sleep(APPLY_DELAY).await;
}

/// Makes a collection a standby or, with `op=promote`, writable.
pub(super) async fn set_role(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let parsed = collection_name(name)?;
    let role = if request.op.as_deref() == Some("promote") {
        CollectionRole::Promoted
    } else {
        CollectionRole::Standby
    };
    let ancestors = if role == CollectionRole::Promoted {
        Box::pin(promotion::ancestors(admin, &parsed)).await
    } else {
        None
    };
    let idempotent = IdempotentRequest::of(call)?;
    let changed = idempotent_request::change(system, idempotent.as_ref(), |map| {
        Ok((standby::set_role(&with_ancestors(map, &parsed, ancestors.clone()), &parsed, role)?, Value::Null))
    });
    changed.await?;
    await_shards(admin, system).await;
    describe(call, name)
}

/// Records a complete backup. A retry only moves its time, so the reply is not remembered.
pub(super) async fn record_backup(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { system, request, .. } = call;
    #[derive(serde::Deserialize)]
    struct Body {
        objects: u64,
    }
    let (parsed, Body { objects }) = (collection_name(name)?, request.body_named(name)?);
    let origin = request.parameter("id").unwrap_or_default();
    let record = BackupRecord { unix_ms: unix_ms(CoreRuntime::wall_clock()), objects };
    Ok(system.change(|map| Ok((backup::record(map, &parsed, origin, record)?, json!(record)))).await?)
}

/// Starts or cancels a repartition, and replies without waiting for it.
pub(super) async fn repartition(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let parsed = collection_name(name)?;
    let partitions = request.parameter("to").and_then(|to| to.parse().ok());
    let partitions = partitions.ok_or_else(|| {
        Refusal::new(Code::InvalidParameter, "op=repartition requires to, a number of partitions")
    })?;
    let (incarnation, per_node) =
        (*Uuid::new_v4().as_bytes(), admin.member.config.limits.replicas_per_node as usize);
    let idempotent = IdempotentRequest::of(call)?;
    let changed = idempotent_request::change(system, idempotent.as_ref(), |map| {
        let nothing = Operation::Txn { checks: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
        Ok((
            repartition::begin(map, &parsed, partitions, incarnation, per_node)?.unwrap_or(nothing),
            Value::Null,
        ))
    });
    changed.await?;
    describe(call, name)
}

pub(super) async fn delete(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, .. } = call;
    let parsed = collection_name(name)?;
    let idempotent = IdempotentRequest::of(call)?;
    let deleted = idempotent_request::change(system, idempotent.as_ref(), |map| {
        Ok((transaction::delete_collection(map, &parsed)?, json!({"deleted": name})))
    });
    match deleted.await? {
        Changed::Now(answer) | Changed::Before(answer) => {
            // Writes that its shards acknowledge after this reply would be lost.
            settled(admin, || !has_deleted_shards(admin, system)).await;
            Ok(answer)
        }
    }
}

fn collection_name(name: &str) -> Result<CollectionName, Refusal> {
    CollectionName::parse(name).map_err(|error| Refusal::new(Code::InvalidParameter, error.to_string()))
}
