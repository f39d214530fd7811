//! Salvages a Raft replica: its readable data, and on top of that the readable entries of its whole log.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::data::{Durability, Keyspace};
use odgm_storage::salvage::{DamagedReplica, Hole, Piece, Staged};
use odgm_storage::snapshot::SnapshotMeta;
use uuid::Uuid;

use super::stopped::{decode, only_voter, voters};
use crate::cluster::ReplicaRecord;
use crate::state::doubts::Doubts;
use crate::state::{Batch, Input, ObjectTable, Position, salvage};
use crate::{Error, Result};

/// Bytes of entries after which the store is flushed, and so reports a full disk.
const FLUSH_BYTES: usize = 4 << 20;

/// How the commands after a loss are repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commands {
    /// Those with an uncertain outcome lose their keys: see [`Doubts`].
    OfClients,
    /// Unchanged. The transactions on the cluster's records check what they depend on.
    OfRecords,
}

/// Returns a copy in `parent`, and what it lacks.
pub(crate) fn copy(
    replica: &DamagedReplica,
    parent: &Path,
    commands: Commands,
) -> Result<(Staged, Vec<Hole>)> {
    let from_rows = || {
        let staged = Staged::create(parent, replica)?;
        staged.link_rows(replica).map(|holes| (staged, holes))
    };
    // An import stores a payload once for its object and its changes.
    if replica.lacks_store()
        && replica.purged().is_some()
        && let Some(earlier) = from_earlier_state(replica, parent, commands)?
    {
        return Ok((earlier, Vec::new()));
    }
    let (mut staged, mut holes) = from_rows()?;
    if !holes.is_empty() || ObjectTable::open(staged.data().clone())?.applied() < replica.purged() {
        // The log may still reach back to an intact state.
        drop(staged);
        if let Some(earlier) = from_earlier_state(replica, parent, commands)? {
            return Ok((earlier, Vec::new()));
        }
        (staged, holes) = from_rows()?;
    }
    holes.extend(apply_log(replica, &staged, &holes, commands)?);
    Ok((staged, holes))
}

/// Returns a copy that lacks nothing, if there is an intact state from which the log continues. A shortage of space is
/// no reason to lose keys, so it is an error unless the state or the log is damaged anyway.
fn from_earlier_state(replica: &DamagedReplica, parent: &Path, commands: Commands) -> Result<Option<Staged>> {
    let earlier = Staged::create(parent, replica)?;
    let is_shortage = |error: &Error| matches!(error, Error::Storage(error) if error.is_shortage());
    match replica.copy_earlier_state(&**earlier.data()).map_err(Error::from) {
        Ok(true) => {}
        Err(error) if !is_shortage(&error) || replica.redundancy()?.is_some() => return Err(error),
        _ => return Ok(None),
    }
    let applied = ObjectTable::open(earlier.data().clone())?.applied();
    match apply_log(replica, &earlier, &[], commands) {
        Err(error) if is_shortage(&error) && replica.intact_entries(applied)?.is_none() => Ok(None),
        holes => Ok(holes?.is_empty().then_some(earlier)),
    }
}

/// Returns the holes that the log adds.
fn apply_log(
    replica: &DamagedReplica,
    staged: &Staged,
    holes: &[Hole],
    commands: Commands,
) -> Result<Vec<Hole>> {
    let data = staged.data();
    let lacks_position = salvage::lacks_counters(&*data.view(), holes)?;
    if !holes.is_empty() {
        salvage::rebuild(&**data, holes)?;
    }
    let mut table = ObjectTable::open(data.clone())?;
    let mut doubts = Doubts::new(data.view(), holes, lacks_position);
    let last = if lacks_position { replica.purged() } else { table.applied() };
    let (mut lacks_entries, mut unflushed) = (false, 0);
    replica.visit_log(last.map_or(0, |at| at.index + 1), &mut |piece| {
        let (is_intact, entry) = match piece {
            Piece::Intact(entry) => (true, Some(entry)),
            Piece::Damaged(entry) => (false, Some(entry)),
            Piece::Missing => (false, None),
        };
        unflushed += entry.as_ref().map_or(0, |entry| entry.payload.len());
        let input = match (entry.map(decode), commands) {
            (Some(Ok((at, Input::Batch(batch)))), Commands::OfClients) if is_intact => {
                (at, Input::Batch(Batch { commands: doubts.review(batch.commands)?, ..batch }))
            }
            // Nothing else of a damaged batch is trusted.
            (Some(Ok((at, Input::Batch(batch)))), Commands::OfClients) => {
                (at, Input::Batch(Batch { commands: doubts.give_up(&batch), time: 0, rid_window_ms: 60_000 }))
            }
            (Some(decoded), _) if is_intact => decoded?,
            _ => {
                lacks_entries = true;
                doubts.skip();
                return Ok(());
            }
        };
        table.apply(vec![input])?;
        if unflushed >= FLUSH_BYTES {
            unflushed = 0;
            data.flush()?;
        }
        Ok::<_, Error>(())
    })?;
    Ok(doubts.into_holes().chain(lacks_entries.then(|| Hole::everything(Keyspace::Data))).collect())
}

/// Returns the voters that a copy knows of.
pub(crate) fn voters_of(staged: &Staged) -> Result<BTreeSet<ReplicaId>> {
    voters(&ObjectTable::open(staged.data().clone())?)
}

/// Makes a copy the only voter of its group, in a new term. Returns its vote and the description of its data.
pub(crate) fn lead(
    replica: &DamagedReplica,
    staged: &Staged,
    member: ReplicaRecord,
    id: Uuid,
) -> Result<(Bytes, SnapshotMeta)> {
    let mut table = ObjectTable::open(staged.data().clone())?;
    let last = table.applied().max(replica.purged()).unwrap_or(Position { term: 0, index: 0 });
    let position = Position { term: last.term + 1, index: last.index + 1 };
    let (membership, vote) = only_voter(member, position)?;
    table.apply_as(vec![(position, Input::Membership(membership.clone()))], Durability::Now)?;
    Ok((vote, SnapshotMeta { id, position: Some(position), membership }))
}
