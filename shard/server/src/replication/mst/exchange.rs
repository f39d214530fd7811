//! The exchange protocol, by which two replicas find and send each other's missing entries.
//!
//! The initiator sends requests. The responder answers each from its current state and keeps no state between
//! requests. They first compare the roots of their trees and then, top down, the pages below any that differ.
//! For a range with few items, the initiator sends its marks; the response carries the entries that the
//! initiator lacks and names those that the responder lacks. Entries are sent in batches of [`BATCH_BYTES`],
//! one batch at a time. Lost and duplicated messages only cost time. An exchange may be aborted at any point:
//! the next one finds the remaining differences.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::data::Durability;

use super::answer::SMALL;
use super::item::{Entry, Mark};
use super::message::{BATCH_BYTES, Leaf, Request, Response, Verdict, decode, encode, protocol_error, short};
use super::table::MstTable;
use super::traffic::Traffic;
use super::tree::{Fingerprint, Range};
use crate::Result;
use crate::state::Change;

/// Maximum number of ranges per comparison.
const COMPARED: usize = 64;
/// Maximum number of ranges per request for entries.
const LEAVES: usize = 256;
/// Number of marks at which a request for entries is full.
const MARKS: usize = 8192;
/// A range with more local items than this is split locally, even if the peer has few.
const LARGE: u64 = 512;

/// A range with entries that the other replica lacks.
#[derive(Debug)]
struct PendingEntries {
    range: Range,
    /// `None` selects the whole range.
    wanted: Option<HashSet<Mark>>,
}

/// The initiator side of an exchange.
#[derive(Debug)]
pub struct Exchange {
    peer: ReplicaId,
    opened: bool,
    finished: bool,
    /// The start time by the local clock and by the peer's clock.
    clocks: (Option<u64>, Option<u64>),
    /// Whether an entry was not accepted, so that the exchange cannot be complete.
    partial: bool,
    compare: Vec<(Range, Fingerprint)>,
    leaves: VecDeque<Leaf>,
    pending: VecDeque<PendingEntries>,
    asked: Option<Request>,
    equal: bool,
    has_tombstones: bool,
    traffic: Traffic,
}

impl Exchange {
    /// Starts an exchange with a peer.
    pub fn new(peer: ReplicaId) -> Self {
        Exchange {
            peer,
            opened: false,
            finished: false,
            clocks: (None, None),
            partial: false,
            compare: Vec::new(),
            leaves: VecDeque::new(),
            pending: VecDeque::new(),
            asked: None,
            equal: false,
            has_tombstones: false,
            traffic: Traffic::default(),
        }
    }

    /// Returns whether the replicas held the same data when the exchange began.
    pub fn was_equal(&self) -> bool {
        self.equal
    }

    /// Returns whether the peer has tombstones to agree on.
    pub fn other_has_tombstones(&self) -> bool {
        self.has_tombstones
    }

    /// Returns whether either side skipped a value for lack of disk space.
    pub fn is_partial(&self) -> bool {
        self.partial
    }

    /// Returns the traffic so far.
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Returns the next request, or `None` if the exchange is finished. May block on disk I/O. Set `agree` if
    /// there may be tombstones to agree on; this costs a durable write on both sides.
    ///
    /// # Errors
    /// Fails if the data layer fails.
    pub fn next(&mut self, table: &mut MstTable, agree: bool, now: u64) -> Result<Option<Bytes>> {
        let Some(request) = self.next_request(table, agree, now)? else { return Ok(None) };
        let encoded = encode(&request);
        self.traffic.requests += 1;
        self.traffic.bytes_sent += encoded.len() as u64;
        self.asked = Some(request);
        Ok(Some(encoded))
    }

    fn next_request(&mut self, table: &mut MstTable, agree: bool, now: u64) -> Result<Option<Request>> {
        let request = if !self.opened {
            self.opened = true;
            let clock = if agree { Some(table.promise(now)?) } else { None };
            self.clocks.0 = clock;
            Request::Hello { root: short(table.root()), retired: table.retired(), clock }
        } else if let Some(entries) = self.next_entries(table)? {
            self.traffic.given += entries.len() as u64;
            Request::Give { clock: table.tick(now), entries }
        } else if !self.leaves.is_empty() {
            Request::Leaves(self.next_leaves(table)?)
        } else if !self.compare.is_empty() {
            let rest = self.compare.len().saturating_sub(COMPARED);
            let mut ranges = Vec::new();
            for (range, _) in self.compare.split_off(rest) {
                let own = table.fingerprint(&range)?;
                ranges.push((range, own));
            }
            self.traffic.pages += ranges.len() as u64;
            Request::Compare(ranges)
        } else if let (false, false, (Some(initiator), Some(responder))) =
            (self.finished, self.partial, self.clocks)
        {
            self.finished = true;
            table.exchange_ended(self.peer, responder, initiator);
            Request::Done { initiator, responder }
        } else {
            return Ok(None);
        };
        Ok(Some(request))
    }

    fn next_entries(&mut self, table: &MstTable) -> Result<Option<Vec<Entry>>> {
        let (mut bytes, mut entries) = (BATCH_BYTES, Vec::new());
        while bytes > 0
            && let Some(next) = self.pending.front_mut()
        {
            let wanted = |mark: &Mark| next.wanted.as_ref().is_none_or(|wanted| wanted.contains(mark));
            let (more, rest) = table.entries(&next.range, &wanted, &mut bytes)?;
            entries.extend(more);
            match rest {
                Some(rest) => next.range.from = rest,
                None => drop(self.pending.pop_front()),
            }
        }
        Ok((!entries.is_empty()).then_some(entries))
    }

    fn next_leaves(&mut self, table: &MstTable) -> Result<Vec<Leaf>> {
        let (mut leaves, mut marks) = (Vec::new(), 0);
        while leaves.len() < LEAVES
            && marks < MARKS
            && let Some(mut leaf) = self.leaves.pop_front()
        {
            leaf.marks = table.marks(&leaf.range)?;
            marks += leaf.marks.len();
            leaves.push(leaf);
        }
        self.traffic.pages += leaves.len() as u64;
        Ok(leaves)
    }

    /// Processes the response to the last request. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the response does not match the request or the data layer fails; the exchange is then over.
    pub fn answered(&mut self, table: &mut MstTable, response: &[u8], now: u64) -> Result<Vec<Change>> {
        self.traffic.bytes_received += response.len() as u64;
        let response = decode(response)?;
        let asked = self
            .asked
            .take()
            .ok_or_else(|| protocol_error("received a response without a pending request"))?;
        match (asked, response) {
            (Request::Hello { .. }, Response::Same { has_tombstones, clock, retired }) => {
                self.clocks.1 = clock;
                (self.equal, self.has_tombstones) = (true, has_tombstones);
                table.retire(retired, now)?;
                Ok(Vec::new())
            }
            (Request::Hello { .. }, Response::Differs { root, retired, clock }) => {
                self.clocks.1 = clock;
                table.retire(retired, now)?;
                // The roots may have differed only in tombstones that one side had already retired.
                self.equal = table.root() == root;
                self.part(table, Range::all(), root)?;
                Ok(Vec::new())
            }
            (Request::Compare(ranges), Response::Compared(verdicts)) if ranges.len() == verdicts.len() => {
                for ((range, own), verdict) in ranges.into_iter().zip(verdicts) {
                    self.judge(table, range, own, verdict)?;
                }
                Ok(Vec::new())
            }
            (Request::Leaves(leaves), Response::Entries { clock, entries, wanted, rest }) => {
                self.plan(leaves, wanted, rest)?;
                self.traffic.received += entries.len() as u64;
                let merged = table.merge((self.peer, clock), entries, now, Durability::Now)?;
                self.partial |= merged.left_out > 0;
                Ok(merged.changes)
            }
            (Request::Give { .. }, Response::Given { held }) => {
                self.partial |= held > 0;
                Ok(Vec::new())
            }
            (Request::Done { .. }, Response::Done) => Ok(Vec::new()),
            _ => Err(protocol_error("the response does not match the request")),
        }
    }

    /// Schedules a range for which the peer's fingerprint is known.
    fn part(&mut self, table: &MstTable, range: Range, theirs: Fingerprint) -> Result<()> {
        let own = table.fingerprint(&range)?;
        if own == theirs {
        } else if theirs.count == 0 {
            self.pending.push_back(PendingEntries { range, wanted: None });
        } else if own.count == 0 {
            self.leaves.push_back(Leaf { range, marks: Vec::new(), compare: false });
        } else if own.count <= LARGE && theirs.count <= SMALL {
            self.leaves.push_back(Leaf { range, marks: Vec::new(), compare: true });
        } else {
            self.compare.push((range, own));
        }
        Ok(())
    }

    fn judge(&mut self, table: &MstTable, range: Range, own: Fingerprint, verdict: Verdict) -> Result<()> {
        match verdict {
            Verdict::Same => {}
            Verdict::Empty => self.pending.push_back(PendingEntries { range, wanted: None }),
            Verdict::Few => match table.split(&range).filter(|_| own.count > LARGE) {
                None => self.leaves.push_back(Leaf { range, marks: Vec::new(), compare: true }),
                Some(parts) => {
                    self.compare.extend(parts.into_iter().map(|part| (part, Fingerprint::default())));
                }
            },
            Verdict::Parts(parts) => {
                let Range { mut from, to } = range;
                let whole = parts.last().is_some_and(|(last, _)| *last == to);
                if parts.len() < 2 || !whole {
                    return Err(protocol_error("the parts do not cover the range"));
                }
                for (end, theirs) in parts {
                    let inside =
                        end.as_ref().is_none_or(|end| *end > from && to.as_ref().is_none_or(|to| end <= to));
                    if !inside {
                        return Err(protocol_error("the parts do not cover the range"));
                    }
                    let part = Range { from: from.clone(), to: end.clone() };
                    self.part(table, part, theirs)?;
                    from = end.unwrap_or_default();
                }
            }
        }
        Ok(())
    }

    /// Schedules the work that remains after a request for entries.
    fn plan(&mut self, leaves: Vec<Leaf>, wanted: Vec<Vec<u32>>, rest: Option<(u32, Bytes)>) -> Result<()> {
        if wanted.len() > leaves.len() {
            return Err(protocol_error("the response lists more ranges than were requested"));
        }
        let cut = rest.as_ref().map_or(usize::MAX, |(leaf, _)| *leaf as usize);
        let mut wanted = wanted.into_iter();
        for (at, leaf) in leaves.into_iter().enumerate() {
            let wanted_indexes = wanted.next().filter(|wanted_indexes| !wanted_indexes.is_empty());
            if let Some(wanted_indexes) = wanted_indexes.filter(|_| at <= cut) {
                let wanted = wanted_indexes.into_iter().filter_map(|at| leaf.marks.get(at as usize).copied());
                let next = PendingEntries { range: leaf.range.clone(), wanted: Some(wanted.collect()) };
                self.pending.push_back(next);
            }
            if at > cut {
                self.leaves.push_back(Leaf { marks: Vec::new(), ..leaf });
            } else if at == cut
                && let Some((_, from)) = &rest
            {
                if *from < leaf.range.from || (at == 0 && *from == leaf.range.from) {
                    return Err(protocol_error("the remaining range does not shrink"));
                }
                let range = Range { from: from.clone(), to: leaf.range.to };
                self.leaves.push_back(Leaf { range, marks: Vec::new(), compare: false });
            }
        }
        Ok(())
    }
}
