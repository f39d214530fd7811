//! Tools for a Raft replica whose node is stopped: applying its whole log, and making it the only member of its
//! group. All calls block on disk I/O.
//!
//! The whole log is applied, including entries that are not known to be committed: a follower learns of a commit
//! only after the client does. The result may therefore include writes whose outcome the client never learned.
//! Such data must never rejoin the old group, which may have replaced those entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::composite::{DataBackend, Layers, ShardStorage};
use odgm_storage::data::{Durability, Keyspace, WriteBatch};
use odgm_storage::doctor::StoppedReplica;
use odgm_storage::log::{LogEntry, wait_durable};
use odgm_storage::snapshot::{RetainPolicy, SnapshotMeta};
use uuid::Uuid;

use super::repair::quarantine::QUARANTINED;
use super::store::snapshot::{ReplicaData, SnapshotSet};
use super::store::state_machine::input;
use super::types::{Member, Membership, StoredMembership, Vote, log_id};
use super::wire::encode::{decode_membership, decode_vote, encode_membership, encode_vote, from_log_entry};
use crate::cluster::ReplicaRecord;
use crate::state::{Batch, Command, Input, ObjectTable, Operation, Outcome, Position};
use crate::{Error, Result};

/// The window of request ids that a command without an id carries. It matches the default of a node.
const RID_WINDOW_MS: u64 = 60_000;

/// A replica after its log was applied.
#[derive(Debug)]
#[non_exhaustive]
pub struct Replayed {
    /// The objects.
    pub table: ObjectTable,
    /// The voters of the last membership. Empty if the replica never received anything.
    pub voters: BTreeSet<ReplicaId>,
    /// Whether the data was found to differ from the majority's.
    pub is_quarantined: bool,
    /// Why the log could not be applied. The data may then be much older than the log.
    pub log_damage: Option<String>,
}

/// Brings the data of a replica up to the end of its log, starting from a snapshot if that is newer.
///
/// # Errors
/// Fails if the data or that snapshot cannot be read, or if an entry has an unknown format.
pub fn replay(replica: &StoppedReplica) -> Result<Replayed> {
    let data = replica.data();
    replica.load_snapshot_after(ObjectTable::open(data.clone())?.applied())?;
    let mut table = ObjectTable::open(data.clone())?;
    let log_damage = apply_log(replica, &mut table)?;
    let voters = voters(&table)?;
    let is_quarantined = data.view().exists(Keyspace::Meta, QUARANTINED)?;
    Ok(Replayed { table, voters, is_quarantined, log_damage })
}

/// Returns the voters of the last applied membership.
pub(super) fn voters(table: &ObjectTable) -> Result<BTreeSet<ReplicaId>> {
    let membership =
        table.membership().map(|bytes| decode_membership(&bytes)).transpose().map_err(internal)?;
    Ok(membership.iter().flat_map(|stored| stored.membership().voter_ids()).map(ReplicaId).collect())
}

/// Returns the membership of an only voter at a position, and its vote in the next term.
pub(super) fn only_voter(member: ReplicaRecord, position: Position) -> Result<(Bytes, Bytes)> {
    let members = BTreeMap::from([(member.replica.0, Member { node: member.node.0 })]);
    let alone = Membership::new(vec![BTreeSet::from([member.replica.0])], members).map_err(internal)?;
    let membership = encode_membership(&StoredMembership::new(Some(log_id(position)), alone));
    Ok((membership, encode_vote(&Vote::new(position.term + 1, member.replica.0))))
}

/// Returns the damage of the log, if it has any.
fn apply_log(replica: &StoppedReplica, table: &mut ObjectTable) -> Result<Option<String>> {
    let last = match replica.log_state() {
        Err(error @ odgm_storage::Error::Corrupt { .. }) => return Ok(Some(error.to_string())),
        state => state?.last,
    };
    // The data is ahead if the tail of the log was lost, or if a snapshot has replaced it.
    while table.applied() < last {
        let next = table.applied().map_or(0, |applied| applied.index + 1);
        let entries = replica.entries(next)?;
        if entries.first().is_none_or(|first| first.position.index != next) {
            return Ok(Some(format!("entry {next} is in neither the log nor a snapshot")));
        }
        let mut inputs = entries.into_iter().map(decode).collect::<Result<VecDeque<_>>>()?;
        while !inputs.is_empty() {
            table.apply_some(&mut inputs)?;
        }
    }
    Ok(None)
}

pub(super) fn decode(entry: LogEntry) -> Result<(Position, Input)> {
    input(from_log_entry(entry).map_err(internal)?).map_err(internal)
}

/// Makes a replica the only voter of its group, in a new term, and lifts its quarantine. `operation` is a
/// transaction that is applied in the same step. The result is stored as a snapshot with the id `snapshot`,
/// which replaces the whole log. Durable on return; after a crash it can be called again.
///
/// # Errors
/// See [`replay`]. Also fails if a layer cannot be written, or if the checks of `operation` do not hold.
pub fn make_only_voter(
    (group, member): (GroupId, ReplicaRecord),
    (shard, layers): (&ShardStorage, Layers),
    operation: Option<Operation>,
    (snapshot, now_unix_ms): (Uuid, u64),
) -> Result<()> {
    let (log, data) = (shard.log(), shard.data());
    let mut table =
        replay(&StoppedReplica::in_place(odgm_storage::log::GroupId(group.0), shard, layers))?.table;
    let mut batch = WriteBatch::default();
    batch.delete(Keyspace::Meta, QUARANTINED);
    data.write(batch, Durability::Later)?;

    let voted = log.vote().map(decode_vote).transpose().map_err(internal)?.map(|vote| vote.leader_id.term);
    let end = table.applied().into_iter().chain(log.state().last);
    let term = end.clone().map(|at| at.term).chain(voted).max().unwrap_or(0) + 1;
    let mut position = Position { term, index: end.map(|at| at.index).max().unwrap_or(0) + 1 };
    let mut inputs = Vec::new();
    if let Some(operation) = operation {
        let commands = vec![Command { rid: None, operation }];
        let batch = Batch { time: table.log_time(), rid_window_ms: RID_WINDOW_MS, commands };
        inputs.push((position, Input::Batch(batch)));
        position.index += 1;
    }
    let (membership, vote) = only_voter(member, position)?;
    inputs.push((position, Input::Membership(membership.clone())));
    let applied = table.apply_as(inputs, Durability::Now)?;
    if !applied.outcomes.iter().flatten().all(|outcome| matches!(outcome, Outcome::Txn(done) if done.then)) {
        return Err(internal(format!("the transaction was rejected: {:?}", applied.outcomes)));
    }

    store_snapshot(shard, SnapshotMeta { id: snapshot, position: Some(position), membership }, now_unix_ms)?;
    log.purge(position)?;
    log.save_committed(Some(position))?;

    Ok(wait_durable(|durable| log.save_vote(vote, durable))?)
}

fn store_snapshot(shard: &ShardStorage, meta: SnapshotMeta, now_unix_ms: u64) -> Result<()> {
    let data = match shard.backend() {
        DataBackend::Fjall => ReplicaData::Checkpointed(shard.data().clone()),
        DataBackend::Memory => ReplicaData::Exported(shard.data().clone()),
    };
    // Nothing is swept here. The node removes older snapshots by its own policy.
    let retain = RetainPolicy::Latest { count: 1 };
    let set = SnapshotSet::open(shard.checkpoints().to_owned(), data, shard.snapshots().clone(), retain)?;
    Arc::new(set).freeze(meta)?.finish(Duration::ZERO, now_unix_ms)?;
    Ok(())
}

fn internal(error: impl std::fmt::Display) -> Error {
    Error::Internal(error.to_string())
}
