//! Salvages a damaged replica of any kind. All calls block on disk I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::data::{ApplicationDataStorage, Keyspace};
use odgm_storage::salvage::{DamagedReplica, Hole, Staged};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::raft::salvage::Commands;
use super::{mst, raft};
use crate::Result;
use crate::cluster::{ReplicaRecord, Replication};
use crate::state::salvage::{lacks_counters, rebuild};

/// A range of object ids, both ends included, in which a salvage has lost keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostRange {
    /// The lowest id; `None` for no bound.
    pub from: Option<String>,
    /// The highest id; `None` for no bound.
    pub to: Option<String>,
    /// Whether a key in the range may have an earlier value than its last. Otherwise it is exact or absent.
    pub may_be_outdated: bool,
}

impl LostRange {
    /// The range of all ids.
    pub const ANY: LostRange = LostRange { from: None, to: None, may_be_outdated: true };

    /// Returns the least range that contains both.
    #[must_use]
    pub fn cover(self, other: LostRange) -> LostRange {
        LostRange {
            from: self.from.min(other.from),
            to: self.to.zip(other.to).map(|(one, other)| one.max(other)),
            may_be_outdated: self.may_be_outdated || other.may_be_outdated,
        }
    }

    fn of(hole: &Hole) -> Self {
        let id = |row: &Bytes| {
            String::from_utf8_lossy(row.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
        };
        LostRange {
            from: hole.from.as_ref().map(id),
            to: hole.to.as_ref().map(id),
            may_be_outdated: hole.may_be_outdated,
        }
    }
}

impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.from, &self.to) {
            (Some(from), Some(to)) if from == to => write!(f, "the object {from:?}"),
            (Some(from), Some(to)) => write!(f, "objects from {from:?} to {to:?}"),
            (Some(from), None) => write!(f, "objects from {from:?} on"),
            (None, Some(to)) => write!(f, "objects up to {to:?}"),
            (None, None) => write!(f, "any object"),
        }?;
        f.write_str(if self.may_be_outdated { " may be missing or outdated" } else { " may be missing" })
    }
}

/// A consistent copy of everything that is readable in a replica. Dropping it removes the copy.
#[derive(Debug)]
pub struct Salvaged {
    replica: DamagedReplica,
    staged: Staged,
    kind: Replication,
    lost: Vec<LostRange>,
    /// Whether the copy may reuse revisions.
    is_renumbered: bool,
}

impl Salvaged {
    /// Copies a replica into a directory below `parent`. Only a copy in the data directory can be committed.
    ///
    /// # Errors
    /// Fails if the copy cannot be written, or if a row or an entry has an unknown format.
    pub fn copy(
        replica: DamagedReplica,
        (group, me): (GroupId, ReplicaId),
        kind: Replication,
        parent: &Path,
    ) -> Result<Self> {
        let (staged, holes, is_renumbered);
        if kind == Replication::Raft {
            let commands = if group == GroupId::SYSTEM { Commands::OfRecords } else { Commands::OfClients };
            (staged, holes) = raft::salvage::copy(&replica, parent, commands)?;
            is_renumbered = holes.iter().any(|hole| hole.keyspace == Keyspace::Meta);
        } else {
            staged = Staged::create(parent, &replica)?;
            holes = staged.link_rows(&replica)?;
            is_renumbered = lacks_counters(&*staged.data().view(), &holes)?;
            if !holes.is_empty() {
                rebuild(&**staged.data(), &holes)?;
            }
            if !holes.is_empty() && kind != Replication::None {
                mst::salvage::rebuild_items(&**staged.data(), me)?;
            }
        }
        let lost: BTreeSet<_> =
            holes.iter().filter(|hole| hole.keyspace == Keyspace::Data).map(LostRange::of).collect();
        let is_renumbered = group != GroupId::SYSTEM && (is_renumbered || !lost.is_empty());
        Ok(Salvaged { replica, staged, kind, lost: lost.into_iter().collect(), is_renumbered })
    }

    /// Returns the data of the copy.
    pub fn data(&self) -> Arc<dyn ApplicationDataStorage> {
        self.staged.data().clone()
    }

    /// Returns the ranges in which keys were lost, in order.
    pub fn lost(&self) -> &[LostRange] {
        &self.lost
    }

    /// Returns the voters of a Raft replica; none if they are lost, or for another kind.
    ///
    /// # Errors
    /// Fails if the copy cannot be read.
    pub fn voters(&self) -> Result<BTreeSet<ReplicaId>> {
        raft::salvage::voters_of(&self.staged)
    }

    /// Makes the copy replace the replica at the next open of the storage, as the only member of its group. `snapshot`
    /// is a new id.
    ///
    /// # Errors
    /// Any disk error. The replica is then unchanged.
    pub fn commit(self, member: ReplicaRecord, snapshot: Uuid) -> Result<()> {
        let is_raft = self.kind == Replication::Raft;
        let raft = is_raft
            .then(|| raft::salvage::lead(&self.replica, &self.staged, member, snapshot))
            .transpose()?;
        Ok(self.staged.commit(&self.replica, raft, self.is_renumbered)?)
    }
}
