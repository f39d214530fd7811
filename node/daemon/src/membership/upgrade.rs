//! Keeps older versions out of a cluster that has switched to newer formats.
//!
//! Each node marks its data directory, on which an older version then refuses to start. A directory can miss the
//! switch, because its node was down or it is an earlier copy. From version 0.3, such a node stops when it learns
//! of the switch. Earlier versions have no such check, so the log of the system shard gets a command that they
//! cannot apply. They can then never change the records, from which they would drop the fields of newer formats.

use std::sync::Arc;

use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::{FORMATS, MARKED_LOCKS};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::{Command, Operation, Upkeep};

use crate::directory::enrolment::Enrolment;
use crate::member::system::SystemShard;
use crate::member::{Failure, Member};

/// Records the formats in use in the data directory, or stops a node that cannot read them. Returns `false` if the
/// directory is not marked.
pub(crate) async fn mark_directory(member: &Member, enrolment: &Arc<Enrolment>) -> bool {
    let (used, enrolment) = (common_formats(&member.records()), enrolment.clone());
    if used > FORMATS {
        member.fail(Failure::Start(format!(
            "the cluster uses format {used}, but this version reads formats up to {FORMATS}: upgrade this node"
        )));
        return false;
    }
    if used < MARKED_LOCKS {
        return true;
    }
    let marked = tokio::task::spawn_blocking(move || enrolment.require_formats(used)).await;
    let Err(error) = marked.unwrap_or_else(|error| Err(error.into())) else { return true };
    tracing::warn!(error = format!("{error:#}"), "failed to record the cluster format; will retry");
    false
}

/// Upgrades the system shard once the cluster uses format 6. Called by its leader.
pub(super) async fn mark_records(system: &SystemShard) {
    let is_due = common_formats(&system.map().borrow()) >= MARKED_LOCKS
        && matches!(system.raft.view().is_upgraded(), Ok(false));
    let operation = Operation::Upkeep(Upkeep::Upgrade { share: Default::default(), timed_tokens: false });
    if is_due && let Err(error) = system.raft.write(Command { rid: None, operation }).await {
        tracing::debug!(%error, "failed to upgrade the system shard; will retry");
    }
}
