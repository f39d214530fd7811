//! The responder side of an exchange. It answers each request from the current state of its table and keeps
//! no state between requests.

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::data::Durability;

use super::item::Marks;
use super::message::{BATCH_BYTES, Leaf, Request, Response, Verdict, decode, encode, protocol_error, short};
use super::table::MstTable;
use super::tree::{Fingerprint, Range};
use crate::state::Change;
use crate::{Error, Result};

/// A range with at most this many items is not split further.
pub(super) const SMALL: u64 = 64;

/// Answers a request from another replica of the placement. May block on disk I/O.
///
/// # Errors
/// Fails if the request is malformed or the data layer fails.
pub fn answer(
    table: &mut MstTable,
    initiator: ReplicaId,
    request: &[u8],
    now: u64,
) -> Result<(Bytes, Vec<Change>)> {
    let (response, changes) = answer_request(table, initiator, decode(request)?, now)?;
    Ok((encode(&response), changes))
}

fn answer_request(
    table: &mut MstTable,
    initiator: ReplicaId,
    request: Request,
    now: u64,
) -> Result<(Response, Vec<Change>)> {
    let mut changes = Vec::new();
    let response = match request {
        Request::Hello { root, retired, clock } => {
            table.retire(retired, now)?;
            let clock = if clock.is_some() { Some(table.promise(now)?) } else { None };
            let (own, retired) = (table.root(), table.retired());
            if short(own) == root {
                Response::Same { has_tombstones: table.tombstones() > 0, clock, retired }
            } else {
                Response::Differs { root: own, retired, clock }
            }
        }
        Request::Compare(ranges) => {
            let verdicts = ranges.into_iter().map(|(range, theirs)| compare(table, range, theirs));
            Response::Compared(verdicts.collect::<Result<_>>()?)
        }
        Request::Leaves(leaves) => answer_leaves(table, leaves, now)?,
        Request::Give { clock, entries } => {
            let merged = table.merge((initiator, clock), entries, now, Durability::Now)?;
            changes = merged.changes;
            Response::Given { held: merged.left_out }
        }
        Request::Done { initiator: theirs, responder: ours } => {
            table.exchange_ended(initiator, theirs, ours);
            Response::Done
        }
        Request::Inherit { entries } => {
            let merged = table.inherit(entries, now, Durability::Now)?;
            changes = merged.changes;
            Response::Given { held: 0 }
        }
        Request::InheritAll { entries } => {
            changes = table.take(entries, now, Durability::Now)?.changes;
            Response::Given { held: 0 }
        }
        Request::Topics(marks) => {
            table.adopt_topics(marks, now)?;
            Response::Done
        }
        Request::Nudge | Request::Copied { .. } => Response::Done,
        Request::Recall => Response::Recalled(table.promise_of(initiator)),
    };
    Ok((response, changes))
}

/// Answers a replica that has left the placement, which may only push its entries.
///
/// # Errors
/// Same as [`answer`].
pub(super) fn answer_non_member(
    table: &mut MstTable,
    sender: ReplicaId,
    request: &[u8],
    now: u64,
) -> Result<(Bytes, Vec<Change>)> {
    match decode(request)? {
        request @ (Request::Inherit { .. } | Request::InheritAll { .. }) => {
            answer_request(table, sender, request, now)
                .map(|(response, changes)| (encode(&response), changes))
        }
        _ => Err(protocol_error("the sender is not a replica of this shard")),
    }
}

fn compare(table: &MstTable, range: Range, theirs: Fingerprint) -> Result<Verdict> {
    let own = table.fingerprint(&range)?;
    if own == theirs {
        return Ok(Verdict::Same);
    }
    if own.count == 0 {
        return Ok(Verdict::Empty);
    }
    match table.split(&range).filter(|_| own.count > SMALL) {
        None => Ok(Verdict::Few),
        Some(parts) => {
            let parts = parts.into_iter().map(|part| {
                let print = table.fingerprint(&part)?;
                Ok((part.to, print))
            });
            Ok(Verdict::Parts(parts.collect::<Result<_>>()?))
        }
    }
}

fn answer_leaves(table: &mut MstTable, leaves: Vec<Leaf>, now: u64) -> Result<Response> {
    let clock = table.tick(now);
    let (mut bytes, mut entries, mut wanted, mut cut) = (BATCH_BYTES, Vec::new(), Vec::new(), None);
    for (at, leaf) in (0_u32..).zip(leaves) {
        let theirs = Marks::new(&leaf.marks);
        if leaf.compare {
            let own = Marks::new(&table.marks(&leaf.range)?);
            let lacking = (0_u32..).zip(&leaf.marks).filter(|(_, mark)| own.lacks(mark));
            wanted.push(lacking.map(|(at, _)| at).collect());
        } else {
            wanted.push(Vec::new());
        }
        let (more, rest) = table.entries(&leaf.range, &|mark| theirs.lacks(mark), &mut bytes)?;
        entries.extend(more);
        if let Some(rest) = rest {
            // If no entry of a leaf fits, the leaf is requested again unchanged.
            cut = Some((at, rest));
            break;
        }
    }
    if let Some((at, rest)) = &cut
        && entries.is_empty()
    {
        return Err(Error::Internal(format!("no entry fits into leaf {at} from {}", rest.escape_ascii())));
    }
    Ok(Response::Entries { clock, entries, wanted, rest: cut })
}
