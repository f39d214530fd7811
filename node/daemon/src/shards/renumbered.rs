//! Gives a collection a new incarnation before a replica that has lost changes serves again. The replica will reuse
//! their revisions, and the incarnation tells watchers, mirrors and syncs not to rely on what they have seen.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::supervision::Assigned;

use super::host::{Renewals, ShardHost};
use crate::member::system_requests::ask_system_shard;
use crate::peers::messages::NodeRequest;

/// How long a replica waits for the system shard.
const TIMEOUT: Duration = Duration::from_secs(5);
/// After a timeout, other replicas do not wait for this long.
const PAUSE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the new incarnation of a replica that is marked as renumbered or `may_have_lost`, and `None` for any other.
///
/// # Errors
/// Fails if the cluster records cannot be changed. The replica then stays renumbered.
pub(super) async fn renew(
    host: &ShardHost,
    Assigned { group, replica, .. }: Assigned,
    may_have_lost: bool,
) -> anyhow::Result<Option<String>> {
    let (storage, stored) = (host.stores.storage.clone(), odgm_storage::log::GroupId(group.0));
    let marked = storage.clone();
    if !may_have_lost && !tokio::task::spawn_blocking(move || marked.is_renumbered(stored, replica.0)).await?
    {
        return Ok(None);
    }
    let mut renewals = host.renewals.lock().await;
    let Renewals { created, paused_until } = &mut *renewals;
    let timeout = if host.member.now() < *paused_until { Duration::ZERO } else { TIMEOUT };
    let renewed = tokio::time::timeout(timeout, replace(host, group, created)).await;
    if renewed.is_err() && !timeout.is_zero() {
        *paused_until = host.member.now() + PAUSE;
    }
    drop(renewals);
    let incarnation = renewed.context("the cluster records cannot be changed")??;
    tokio::task::spawn_blocking(move || storage.set_renewed(stored, replica.0)).await??;
    Ok(Some(incarnation))
}

/// Returns an incarnation of the group that is newer than this process.
async fn replace(host: &ShardHost, group: GroupId, created: &mut BTreeSet<String>) -> anyhow::Result<String> {
    let system = host.member.system().context("the system shard is not running")?;
    let of = |map: &ClusterMap| {
        let placed = map.placed().find(|placed| placed.shard.group == group);
        placed.map(|placed| placed.incarnation.to_owned()).context("the collection was deleted")
    };
    while !system.raft.has_caught_up() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    system.refresh();
    let known = of(&host.member.records())?;
    let request = NodeRequest::RenewIncarnation { group, incarnation: known.clone() };
    loop {
        let present = of(&host.member.records())?;
        if present != known || created.contains(&present) {
            created.insert(present.clone());
            return Ok(present);
        }
        if let Err(reason) = ask_system_shard(&host.member, request.clone()).await {
            tracing::debug!(%group, %reason, "failed to renew the incarnation; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
