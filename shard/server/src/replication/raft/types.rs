//! The openraft type configuration. Only the runtime is generic, so that the same code runs in simulation.
//!
//! A log position is (term, index), with one leader per term (`leader_id_std`). An openraft node id is a
//! *replica* id here; its `Node` identifies the node that hosts the replica.

use std::cmp::Ordering;
use std::marker::PhantomData;
use std::{fmt, io};

use bytes::Bytes;
use odgm_storage::log::LogPosition;
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::vote::leader_id_std;
use openraft::{OptionalSend, RaftTypeConfig};

use super::store::snapshot::SnapshotHandle;
use crate::runtime::Runtime;
use crate::state::Outcome;

/// The type parameters of openraft.
pub(crate) struct Types<R>(PhantomData<fn() -> R>);

pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type Term = leader_id_std::CommittedLeaderId<u64>;
pub(crate) type LogId = openraft::LogId<Term>;
/// The term of a replica, and the candidate that it voted for.
pub type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<Term, Membership>;
pub(crate) type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub(crate) type Entry = openraft::Entry<Term, EntryPayload>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<Term, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<Term, Membership, SnapshotHandle>;

impl<R: Runtime> RaftTypeConfig for Types<R> {
    type D = Payload;
    type R = Outcomes;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = EntryPayload;
    type Entry = Entry;
    type AsyncRuntime = R;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// A batch of commands as it is sent and logged. Its proposer encodes it once.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Bytes);

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}B", self.0.len())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The outcomes of the commands of a batch, in order.
#[derive(Debug, Default)]
pub(crate) struct Outcomes(pub(crate) Vec<Outcome>);

/// The location of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Member {
    pub(crate) node: u64,
}

/// Converts a log id to a position.
pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition { term: id.leader_id.term, index: id.index }
}

/// Converts a position to a log id.
pub(crate) fn log_id(position: LogPosition) -> LogId {
    LogId { leader_id: Term::new(position.term), index: position.index }
}

/// Converts an error of this crate or of a storage layer to the type that openraft expects.
pub(crate) fn io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

// Implemented manually, because a derive would require the same traits of the runtime.

impl<R> Clone for Types<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Types<R> {}

impl<R> Default for Types<R> {
    fn default() -> Self {
        Types(PhantomData)
    }
}

impl<R> fmt::Debug for Types<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}

impl<R> PartialEq for Types<R> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<R> Eq for Types<R> {}

impl<R> PartialOrd for Types<R> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<R> Ord for Types<R> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}
