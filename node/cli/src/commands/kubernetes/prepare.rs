//! Prepares a running release for an upgrade or a rollback, or refuses the change before any pod is touched.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::api::{Api, Kind};
use super::scale_down::remove_from;
use crate::commands::arguments::{Common, Prepare};
use crate::output::{Failure, say};

pub(super) async fn run(common: &Common, change: &Prepare) -> anyhow::Result<()> {
    let Prepare { name, replicas, .. } = change;
    if !Api::is_available() {
        // Without the API it is unknown whether a cluster exists, or whether it is being scaled down.
        return match remove_from(common, name, *replicas).await {
            Err(error) if matches!(error.downcast_ref(), Some(Failure::Unreachable(_))) => {
                say(&format!("no node was removed: {error}"));
                Ok(())
            }
            done => done,
        };
    }
    let api = Api::in_pod()?;
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let volumes = set["spec"]["template"]["spec"]["volumes"].as_array().into_iter().flatten();
    let has_access = volumes.into_iter().any(|volume| volume["name"] == "access");
    ensure!(
        has_access == change.access || set["status"]["replicas"].as_u64().unwrap_or(0) == 0,
        "access.enabled cannot change while pods run, because nodes with and without access control cannot talk to each \
         other. Run `kubectl scale statefulset {name} --replicas=0`, wait until the pods are gone, and upgrade again"
    );
    // The StatefulSet may be scaled to zero, or deleted to change its claims.
    let recorded = api.get(Kind::ConfigMap, name).await?.unwrap_or_default();
    let recorded = recorded["data"]["expectedNodes"].as_str().and_then(|count| count.parse().ok());
    if let Some(before) = set["spec"]["replicas"].as_u64().max(recorded).filter(|before| before > replicas) {
        let removed = remove_from(common, name, *replicas).await;
        removed.with_context(|| format!("cannot scale down from {before} to {replicas} pods"))?;
    }
    release_replica_count(&api, name).await?;
    add_service_ports(&api, name, &change.service_ports).await
}

/// After `kubectl scale`, kubectl owns `spec.replicas`, and Helm 4's server-side apply would conflict with it.
async fn release_replica_count(api: &Api, name: &str) -> anyhow::Result<()> {
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let (scalers, others): (Vec<_>, Vec<_>) =
        managers(&set).partition(|manager| manager["subresource"] == "scale");
    if scalers.is_empty() {
        return Ok(());
    }
    api.patch(Kind::StatefulSet, name, &json!({"metadata": {"managedFields": others}})).await
}

/// A client-side apply identifies the ports of a Service by their number alone, so it can neither add nor remove one
/// protocol of a port that has both (Kubernetes issue 105610).
async fn add_service_ports(api: &Api, name: &str, wanted: &Value) -> anyhow::Result<()> {
    let Some(service) = api.get(Kind::Service, name).await? else { return Ok(()) };
    let is_applied_by_server = managers(&service).any(|manager| manager["operation"] == "Apply");
    match ports_with(&service["spec"]["ports"], wanted).filter(|_| !is_applied_by_server) {
        Some(ports) => api.patch(Kind::Service, name, &json!({"spec": {"ports": ports}})).await,
        None => Ok(()),
    }
}

/// Returns the live ports plus the wanted ports that add a protocol to an existing port number, or `None` if
/// there are none to add.
fn ports_with(live: &Value, wanted: &Value) -> Option<Vec<Value>> {
    let mut ports = live.as_array()?.clone();
    let adds_protocol = |port: &&Value| {
        ports.iter().any(|live| live["port"] == port["port"])
            && ports.iter().all(|live| live["name"] != port["name"])
    };
    let added: Vec<Value> = wanted.as_array()?.iter().filter(adds_protocol).cloned().collect();
    if added.is_empty() {
        return None;
    }
    ports.extend(added);
    Some(ports)
}

fn managers(object: &Value) -> impl Iterator<Item = &Value> {
    object["metadata"]["managedFields"].as_array().into_iter().flatten()
}
