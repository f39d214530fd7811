//! What was asked: reads, lists and writes as they were admitted, each with its deadlines and its part of the budget.
//! The files that answer them use this one.

use odgm_transport::session::Query;

use super::budget::Reservation;
use crate::object::ObjectKey;
use crate::protocol::{CacheRequest, CommandTarget, Find, Plane, ReplayRequest};
use crate::runtime::Runtime;
use crate::state::{Command, Selection};

/// A read that was admitted.
#[derive(Debug)]
pub(super) struct AdmittedRead<R: Runtime> {
    pub(super) plane: Plane,
    pub(super) query: Query,
    pub(super) kind: ReadKind,
    /// Whether it waits for a barrier.
    pub(super) linearizable: bool,
    pub(super) arrived: R::Instant,
    /// When its barrier must have passed.
    pub(super) deadline: R::Instant,
    /// When a list must have ended.
    pub(super) streamed_until: R::Instant,
    pub(super) reservation: Reservation,
}

/// What is read.
#[derive(Debug)]
pub(super) enum ReadKind {
    /// One key.
    Point(PointRead),
    /// A selection of keys.
    List(ListRead),
    /// Retained changes.
    Replay(ReplayRequest),
    /// Retained changes, the newest first.
    Cache(CacheRequest),
}

/// The read of one key.
#[derive(Debug)]
pub(super) struct PointRead {
    pub(super) key: ObjectKey,
    /// Silence instead of `NOT_FOUND`.
    pub(super) missing_empty: bool,
    /// No payload.
    pub(super) keys_only: bool,
}

/// A read of many keys.
#[derive(Debug)]
pub(super) struct ListRead {
    pub(super) selection: Selection,
    /// The page begins behind this key.
    pub(super) after: Option<ObjectKey>,
    /// Only the objects that an index finds, in its order.
    pub(super) find: Option<Find>,
    /// How many keys a page has at most.
    pub(super) limit: Option<u64>,
    /// No payloads.
    pub(super) keys_only: bool,
    /// No keys, only the END record.
    pub(super) count_only: bool,
    /// Close with an END record; always so with `count_only`.
    pub(super) end: bool,
    /// The key was concrete: say so when it does not exist.
    pub(super) concrete: Option<ObjectKey>,
}

/// A command that was admitted.
#[derive(Debug)]
pub(super) struct AdmittedWrite<R: Runtime> {
    pub(super) target: CommandTarget,
    pub(super) command: Command,
    pub(super) query: Query,
    pub(super) arrived: R::Instant,
    pub(super) deadline: R::Instant,
    pub(super) reservation: Reservation,
}
