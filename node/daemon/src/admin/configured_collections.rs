//! Keeps the collections as this node's configuration describes them. What it cannot apply becomes a problem.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, NodeId};
use odgm_shard_protocol::protocol::apply::FieldChange;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::apply::{self, Plan, Source};
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::APPLIED_FILES;
use odgm_shard_server::cluster::{ClusterMap, CollectionSpec};
use odgm_storage::unpoisoned::Unpoisoned;
use serde_json::Value;

use crate::admin::handles::Admin;
use crate::admin::replica_survey::ReplicaSurvey;
use crate::member::system_requests::ask_system_shard;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::reports::report::Problem;

/// How long to wait before the next attempt, and at least between two rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The attempts after which a failure is a problem, and the interval from then on.
const INITIAL_ATTEMPTS: u32 = 12;
const SLOW_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the refusal for a collection that the records lack. Clients retry while a configured one is being created.
pub(super) fn missing_collection(map: &ClusterMap, configured: &[CollectionSpec], name: &str) -> Refusal {
    match map.lacking(configured).any(|spec| spec.name == name) {
        true => Refusal::new(Code::Unavailable, format!("collection {name:?} has not been created yet")),
        false => Refusal::new(Code::NoCollection, format!("no collection {name:?}")),
    }
}

/// Runs a round after each change of the records or of the configuration, until it is cancelled.
pub(crate) async fn follow(admin: Arc<Admin>) {
    let member = &admin.member;
    let Some(mut records) = member.system().map(|system| system.map()) else { return };
    let mut described = member.described.subscribe();
    let (mut logged, mut attempts) = (BTreeSet::new(), 0);
    while records.wait_for(|map| map.counters.is_some()).await.is_ok() {
        let descriptions = described.borrow_and_update().clone();
        let Round { mut problems, failures, notes } = match descriptions {
            Ok(descriptions) => round(&admin, &descriptions).await,
            Err(error) => {
                let message = format!("the configuration of {} is invalid: {error}", member.config.node.name);
                let problem = Problem::warning(
                    message,
                    "Correct the file. The node keeps its settings, but would not start again.",
                );
                Round { problems: vec![problem], ..Round::default() }
            }
        };
        let lines: BTreeSet<_> =
            problems.iter().map(|it| it.message.clone()).chain(notes).chain(failures.clone()).collect();
        lines.difference(&logged).for_each(|line| tracing::warn!("{line}"));
        logged = lines;
        attempts = if failures.is_empty() { 0 } else { INITIAL_ATTEMPTS.min(attempts + 1) };
        let is_lasting = attempts == INITIAL_ATTEMPTS;
        let lasting = failures.into_iter().filter(|_| is_lasting);
        problems.extend(lasting.map(|message| {
            Problem::warning(message, "Correct the file or the cause. The node keeps trying.")
        }));
        *member.configuration_problems.lock().unpoisoned() = problems;
        tokio::time::sleep(if is_lasting { SLOW_INTERVAL } else { RETRY_INTERVAL }).await;
        if attempts == 0 {
            tokio::select! {
                _ = described.changed() => {}
                changed = records.changed() => if changed.is_err() { return },
            }
        }
    }
}

#[derive(Default)]
struct Round {
    problems: Vec<Problem>,
    /// What is tried again.
    failures: Vec<String>,
    /// What is only logged.
    notes: Vec<String>,
}

async fn round(admin: &Admin, descriptions: &[CollectionDefinition]) -> Round {
    let (member, mut round) = (&admin.member, Round::default());
    for description in descriptions {
        let (map, name) = (member.records(), &description.spec.name);
        let Some(collection) = CollectionName::parse(name).ok().and_then(|name| map.collections.get(&name))
        else {
            let request = NodeRequest::CreateCollections { collections: vec![description.clone()] };
            if map.lacking(std::slice::from_ref(&description.spec)).next().is_none() {
                round.notes.push(format!(
                    "collection {name} was deleted; use `odgm collection create` to recreate it"
                ));
            } else if let Err(reason) = ask_system_shard(member, request).await {
                round.failures.push(format!("failed to create the configured collection {name}: {reason}"));
            }
            continue;
        };
        let plan = Plan::new(&collection.record, description, Source::Node(member.node));
        round.problems.extend(plan.unapplied.iter().map(|it| problem(name, it)));
        let may_store = common_formats(&map) >= APPLIED_FILES || !plan.changes.is_empty();
        if may_store
            && !plan.is_stored(&collection.record)
            && map.nodes.contains_key(&member.node)
            && let Err(reason) = request(admin, description).await
        {
            round.failures.push(format!("failed to apply the configuration of collection {name}: {reason}"));
        }
    }
    round
}

fn problem(name: &str, FieldChange { field, from, to, reason, remedy, .. }: &FieldChange) -> Problem {
    let [from, to] = [from, to].map(|value| match value {
        Value::Null => "unset".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    });
    let difference = format!("collection {name}: {field} is {from}, but {to} in the configuration");
    Problem::warning(format!("{difference}; this is not applied because {reason}"), remedy)
}

async fn request(admin: &Admin, description: &CollectionDefinition) -> anyhow::Result<()> {
    if admin.member.system().is_some_and(|system| system.serves()) {
        return store(admin, admin.member.node, description).await;
    }
    Ok(ask_system_shard(
        &admin.member,
        NodeRequest::ApplyCollection { collection: Box::new(description.clone()) },
    )
    .await?)
}

/// Applies the description of another node.
pub(crate) async fn answer(admin: &Admin, from: NodeId, description: &CollectionDefinition) -> NodeReply {
    store(admin, from, description)
        .await
        .map_or_else(|error| NodeReply::Refused(error.to_string()), |()| NodeReply::Done)
}

async fn store(admin: &Admin, from: NodeId, description: &CollectionDefinition) -> anyhow::Result<()> {
    let system = admin.member.system().filter(|system| system.serves());
    let system = system.ok_or_else(|| anyhow::anyhow!("this node does not serve the system shard"))?;
    let (name, survey) = (apply::validate(description)?, ReplicaSurvey::take(admin).await);
    let changes = system.change_if(|map| {
        let Some(collection) = map.collections.get(&name) else { return Ok((None, Vec::new())) };
        let plan = Plan::new(&collection.record, description, Source::Node(from));
        Ok((plan.operation(map, &name, &survey.placement_limits())?, plan.changes))
    });
    let node = admin.member.records().name_of(from);
    for FieldChange { field, from, to, .. } in changes.await? {
        tracing::info!(collection = %name, node, field, %from, %to, "applied the configuration");
    }
    Ok(())
}
