//! Admitted reads and lists, each with its deadlines and its budget reservation. These types are
//! shared by the modules that serve the requests.

use std::sync::Arc;

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::past::{PastRequest, Question};
use odgm_shard_protocol::protocol::request::HeldView;
use odgm_shard_protocol::protocol::transfer::Transfer;
use odgm_shard_protocol::protocol::{
    CacheRequest, DataQuery, Find, Plane, ReadParameters, Refusal, ReplayRequest,
};
use odgm_transport::session::Query;

use super::budget::Ticket;
use super::held_views::Period;
use crate::runtime::Runtime;
use crate::state::{Aggregates, Filter, Selection};

/// An admitted read.
#[derive(Debug)]
pub(super) struct AdmittedRead<R: Runtime> {
    pub(super) plane: Plane,
    pub(super) query: Query,
    pub(super) kind: ReadKind,
    /// Whether the read waits for a barrier.
    pub(super) linearizable: bool,
    pub(super) arrived: R::Instant,
    /// Deadline for passing the barrier.
    pub(super) deadline: R::Instant,
    /// Deadline for finishing a list.
    pub(super) streamed_until: R::Instant,
    pub(super) ticket: Ticket,
}

/// The kind of a read.
#[derive(Debug)]
pub(super) enum ReadKind {
    /// One key.
    Point(PointRead),
    /// A selection of keys.
    List(Box<ListRead>),
    /// Retained changes.
    Replay(ReplayRequest),
    /// Whether there is any retained change from a revision on.
    Quiet(Selection, u64),
    /// Retained changes, newest first.
    Cache(CacheRequest),
    /// A read of one key or a list, which concerns the past.
    Past(Box<(PastRequest, ReadKind)>),
}

impl ReadKind {
    /// Turns a read into one of the past, if its other parameters allow that.
    pub(super) fn of_past(self, past: PastRequest, plane: Plane) -> Result<Self, Refusal> {
        let is_at = matches!(past.question, Question::At(_));
        let problem = match &self {
            _ if plane == Plane::Near => "a near read cannot read the past",
            ReadKind::List(list) if list.find.is_some() => {
                "an index has only the current values: filter with where instead"
            }
            ReadKind::List(list) if list.tally => "tally cannot read the past",
            ReadKind::List(list)
                if !is_at && (list.evaluates() || list.end || list.packed || list.limit.is_some()) =>
            {
                "undo and undoable cannot be combined with end, limit, pack, where, count or an aggregate"
            }
            _ => return Ok(ReadKind::Past(Box::new((past, self)))),
        };
        Err(Refusal::parameter(problem))
    }
}

/// A read of one key.
#[derive(Debug)]
pub(super) struct PointRead {
    pub(super) key: ObjectKey,
    /// Whether to send no reply instead of `NOT_FOUND`.
    pub(super) missing_empty: bool,
    /// Whether to omit the payload.
    pub(super) keys_only: bool,
    /// Set if the reply is a delta.
    pub(super) transfer: Option<Box<Transfer>>,
}

/// A read of many keys.
#[derive(Debug)]
pub(super) struct ListRead {
    pub(super) selection: Selection,
    /// The key after which the page starts.
    pub(super) after: Option<ObjectKey>,
    /// An index query that selects the objects and determines their order.
    pub(super) find: Option<Find>,
    /// Whether the END record has the indexed value of each key.
    pub(super) indexed: bool,
    /// The conditions that the value of a listed key meets.
    pub(super) filter: Filter,
    /// The aggregates in the END record.
    pub(super) aggregates: Aggregates,
    /// Maximum number of keys in a page.
    pub(super) limit: Option<u64>,
    /// Whether it is a page of a bulk copy.
    pub(super) packed: bool,
    /// Whether the rows of another list are sent in packs.
    pub(super) in_packs: bool,
    /// Whether to send only the END record, with a tally of the keys.
    pub(super) tally: bool,
    /// The held view of a packed list.
    pub(super) view: Option<HeldView>,
    /// Set while the list reads the past.
    pub(super) period: Option<Arc<Period>>,
    /// Whether to omit payloads.
    pub(super) keys_only: bool,
    /// Whether to send only the END record, without keys.
    pub(super) count_only: bool,
    /// Whether to finish with an END record. Always set if that record carries a result.
    pub(super) end: bool,
    /// The requested key, if it was concrete. Its absence is reported.
    pub(super) concrete: Option<ObjectKey>,
}

impl ListRead {
    /// Returns whether the list parses values, for a filter, an aggregate or a step.
    pub(super) fn evaluates(&self) -> bool {
        !self.filter.is_empty() || !self.aggregates.is_empty() || self.selection.thinning().is_some()
    }

    /// Returns the pointers of the filter and the aggregates, unless they apply to the summaries of intervals.
    pub(super) fn pointers_into_stored(&self) -> Vec<&str> {
        if self.selection.thinning().is_some_and(|thinning| thinning.of.is_some()) {
            return Vec::new();
        }
        let conditions = self.filter.conditions().iter().map(|condition| condition.pointer());
        conditions.chain(self.aggregates.parameters().map(|(_, it)| it)).map(|it| it.as_str()).collect()
    }
}

/// Classifies a parsed read.
pub(super) fn read_kind(asked: DataQuery, parameters: ReadParameters) -> ReadKind {
    let ReadParameters { missing_empty, keys_only, count_only, end, limit, after, find, .. } = parameters;
    let ReadParameters { indexed, filter, aggregates, packed, tally, view, .. } = parameters;
    let end = end || count_only || indexed || !aggregates.is_empty();
    let (selection, concrete) = match asked {
        DataQuery::Concrete(key) if !end && filter.is_empty() => {
            return ReadKind::Point(PointRead { key, missing_empty, keys_only, transfer: None });
        }
        DataQuery::Concrete(key) => (Selection::key(&key), Some(key)),
        DataQuery::Wildcard(selection) => (selection, None),
    };
    let concrete = concrete.filter(|_| !missing_empty && !count_only && filter.is_empty());
    ReadKind::List(Box::new(ListRead {
        selection,
        concrete,
        after,
        find,
        indexed,
        filter,
        aggregates,
        limit,
        packed,
        in_packs: false,
        tally,
        view,
        period: None,
        keys_only,
        count_only,
        end,
    }))
}
