//! Decides when a running node needs a salvage, which it performs at its next start with `storage.salvage: auto`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::supervision::Supervisor;
use odgm_transport::uptime;

use crate::config::Salvage;
use crate::directory::identity::replace_file;
use crate::directory::losses::shard_name;
use crate::directory::stores::Stores;
use crate::member::{Failure, Member};

/// The file with which a node asks its next start for a salvage. It lists the damaged groups.
pub(crate) const WANTED: &str = "salvage-wanted";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the command that salvages the replicas of a stopped node.
pub(crate) fn repair_command(dir: &Path) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()).display().to_string();
    let is_plain = dir.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
    let dir = if is_plain { dir } else { format!("'{}'", dir.replace('\'', r"'\''")) };
    format!("odgm doctor --data {dir} --repair")
}

/// Returns whether the records place a group on this node and on no other.
pub(crate) fn is_only_replica(records: &ClusterMap, node: NodeId, group: GroupId) -> bool {
    if group == GroupId::SYSTEM {
        return records.nodes.keys().eq([&node]);
    }
    let mut shards = records.placed().map(|placed| placed.shard).filter(|shard| shard.group == group);
    shards.any(|shard| shard.replicas.iter().map(|replica| replica.node).eq([node]))
}

/// Returns the groups whose local replica has met damage, or cannot start from its files. Never blocks.
pub(crate) fn damaged(
    member: &Member,
    stores: &Stores,
    supervisor: &Supervisor<CoreRuntime>,
) -> BTreeSet<GroupId> {
    let failing =
        member.shards.failing().into_keys().filter(|group| supervisor.condition(*group).needs_source());
    stores.storage.damage().into_keys().map(|group| GroupId(group.0)).chain(failing).collect()
}

/// Watches for damage in the only replicas until the node stops. Requests a salvage, or logs the command for it.
pub(crate) async fn watch(
    member: Arc<Member>,
    stores: Arc<Stores>,
    supervisor: Arc<Supervisor<CoreRuntime>>,
) {
    let mut logged = Vec::new();
    while member.stop.run_until_cancelled(uptime::pause(CHECK_INTERVAL)).await.is_some() {
        let (mut groups, records) =
            (Vec::from_iter(damaged(&member, &stores, &supervisor)), member.records());
        groups.retain(|group| is_only_replica(&records, member.node, *group));
        if request(&member, &stores, groups.clone()).await {
            return;
        }
        for group in groups.iter().filter(|group| !logged.contains(*group)) {
            let (shard, command) = (shard_name(&records, *group), repair_command(&stores.dir));
            tracing::error!("the only replica of {shard} is damaged: stop the node, and run `{command}`");
        }
        logged = groups;
    }
}

/// Stops the node for a salvage of damaged groups, if that is automatic and promising. Returns whether it does.
pub(crate) async fn request(member: &Member, stores: &Arc<Stores>, groups: Vec<GroupId>) -> bool {
    if member.config.salvage != Salvage::Auto
        || !groups.iter().any(|group| stores.salvage.is_due(*group, member.now()))
    {
        return false;
    }
    let (stores, list) =
        (stores.clone(), groups.iter().map(|group| format!("{group}\n")).collect::<String>());
    let written =
        tokio::task::spawn_blocking(move || replace_file(&stores.disk, &stores.dir, WANTED, list.as_bytes()));
    if !matches!(written.await, Ok(Ok(()))) {
        return false;
    }
    member.needs_restart.store(true, Ordering::Relaxed);
    member.fail(Failure::Start("the node must restart to salvage a damaged replica".to_owned()));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_quotes_its_directory() {
        assert_eq!(repair_command(Path::new("/var/lib/odgm")), "odgm doctor --data /var/lib/odgm --repair");
        assert_eq!(repair_command(Path::new("/a b/$x's")), r"odgm doctor --data '/a b/$x'\''s' --repair");
    }
}
