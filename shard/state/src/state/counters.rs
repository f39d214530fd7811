//! The counters of a partition: the row that records the applied position, the revision, log time, and the
//! bounds of the history and of the remembered outcomes.

use bytes::Bytes;
use odgm_shard_protocol::model::{Fence, PastRule};
use odgm_storage::data::{DataView, Keyspace, WriteBatch};
use serde::{Deserialize, Serialize};

use super::coordination::Coordination;
use super::layout::{self, COMBINED, Head, RowFormat, VERSION, decode_record};
use super::settings::Retain;
use super::usage::{Share, Usage};
use super::{Gate, Mode};
use crate::{Result, codec};

/// The first byte of the counters of a partition that has [`Limits`].
const LIMITED: u8 = 4;
/// The first byte of the counters of a partition whose [`Gate`] has been set.
const GATED: u8 = 5;
/// The first byte of the counters of a partition that is [`Upgraded`].
const UPGRADED: u8 = 6;

/// The position of a batch: the log position for `raft`, or a counter for kinds without a log.
pub type Position = odgm_storage::log::LogPosition;

/// The counters of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Counters {
    pub applied: Option<Position>,
    pub revision: u64,
    pub log_time: u64,
    pub commit_time: u64,
    /// The first position in the queue of remembered requests.
    pub requests_start: u64,
    /// One past the last position in that queue.
    pub requests_end: u64,
    /// The bounds of the retained history.
    pub(crate) history: Bounds,
    /// Stored as the version byte, so that a program that cannot read the rows rejects the partition.
    #[serde(skip)]
    pub format: RowFormat,
    /// `None` before the first [`Upkeep::Limit`](crate::state::Upkeep::Limit). Stored after the other fields.
    #[serde(skip)]
    pub limits: Option<Limits>,
    /// Stored after `limits`, once it has been set.
    #[serde(skip)]
    pub gate: Gate,
    /// `None` before the first [`Upkeep::Upgrade`](crate::state::Upkeep::Upgrade). Stored after `gate`.
    #[serde(skip)]
    pub(crate) upgraded: Option<Upgraded>,
    /// Stored in a separate row. Only the writer of a partition loads it into this field.
    #[serde(skip)]
    pub(crate) usage: Usage,
    /// Stored and loaded like `usage`.
    #[serde(skip)]
    pub(crate) coordination: Coordination,
}

impl Counters {
    /// Returns the usage that counts against the share, in which the waiters for locks reserve their values.
    pub(super) fn charged(&self) -> Usage {
        Usage { bytes: self.usage.bytes + self.coordination.waiting_bytes, ..self.usage }
    }

    /// Returns the retention in effect, given that of the collection.
    pub(crate) fn retention<'a>(&self, configured: Option<&'a Retain>) -> Option<&'a Retain> {
        configured.filter(|_| self.gate.mode != Mode::Filling)
    }

    pub fn mirrored(&self) -> Option<Mirrored> {
        self.upgraded?.mirrored
    }

    /// Returns whether entries of deleted objects remain to be removed.
    pub fn has_deletions(&self) -> bool {
        self.limits.is_some_and(|limits| limits.deletions > 0)
    }
}

/// The state of a partition whose commands are bounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    pub(crate) share: Share,
    /// The number of objects that have a [deletion](super::deletion).
    pub(crate) deletions: u64,
}

/// The state of a partition that marks locks and counts failed attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upgraded {
    /// Whether fencing tokens are commit times instead of revisions.
    pub(crate) timed_tokens: bool,
    /// Present once a mirror has taken the partition over.
    pub(crate) mirrored: Option<Mirrored>,
}

/// The state of a partition that is the target of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Mirrored {
    pub(crate) fence: Fence,
    /// The revision of the last takeover that may overwrite. The marks of earlier changes are void.
    pub(crate) overwritten: u64,
}

impl Mirrored {
    /// Returns whether the mirror must leave an object as it is.
    pub fn protects(self, head: &Head) -> bool {
        head.is_foreign && head.revision > self.overwritten
    }
}

/// Consecutive changes whose size and age are tracked together, and which are dropped together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(super) first: u64,
    /// One past the last revision of the block.
    pub(super) end: u64,
    pub(super) bytes: u64,
    /// Commit times, NTP64.
    pub(super) first_time: u64,
    pub(super) last_time: u64,
    /// Stored after the other fields, if the block has [references](super::references).
    #[serde(skip)]
    pub(super) reach: Option<Reach>,
    /// The size of the earlier blocks, from an arbitrary origin. Only the writer sets it, in closed blocks.
    #[serde(skip)]
    pub(super) offset: u64,
}

/// The earlier changes that hold values which those of a block have replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reach {
    pub(super) first: u64,
    /// The size of the changes from `first` to the start of the block.
    pub(super) bytes: u64,
}

/// The state of a history that has what its changes replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptPast {
    pub(super) rule: PastRule,
    /// Only the states after this time are known, NTP64. 0 means all.
    pub(super) since: u64,
    /// The oldest revision to which a retained change refers.
    pub(super) needed: Option<u64>,
    /// The latest revision at which the period of an undo starts. See [`Upkeep::HoldPast`](crate::state::Upkeep::HoldPast).
    pub(super) held: Option<u64>,
}

/// The bounds of the history, stored in the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bounds {
    /// The oldest retained revision; one past the last revision if none is retained.
    pub(crate) start: u64,
    /// The revision of the oldest existing row, if there is one.
    pub(super) removed: u64,
    /// One past the revision of the newest row.
    pub(super) end: u64,
    /// The block that is still growing.
    pub(super) open: Option<Block>,
    /// The last revision that a server reported as published.
    pub(crate) published: u64,
    /// No change that was dropped has a later commit time. Stored and valid only in an [`Upgraded`] partition.
    #[serde(skip)]
    pub(super) dropped_until: u64,
    /// `None` before the first [`Upkeep::KeepPast`](crate::state::Upkeep::KeepPast). Stored in a separate row, because
    /// version 0.3 imports the snapshots of later versions.
    #[serde(skip)]
    pub(super) past: Option<KeptPast>,
}

impl Bounds {
    /// Returns the bounds of a history that has none of the changes so far.
    pub(super) fn empty_after(counters: &Counters) -> Self {
        let (next, dropped_until) = (counters.revision + 1, counters.commit_time);
        Bounds {
            start: next,
            removed: next,
            end: next,
            open: None,
            published: counters.revision,
            dropped_until,
            past: counters.history.past.map(|past| KeptPast { needed: None, held: None, ..past }),
        }
    }

    /// Returns the revision below which rows are to be removed.
    pub(super) fn gone(&self) -> u64 {
        self.start.min(self.end).min(self.past.and_then(|past| past.needed).unwrap_or(u64::MAX))
    }

    /// Returns whether the history has the period of an undo, and the space to keep it.
    pub(super) fn is_held(&self) -> bool {
        self.past.is_some_and(|past| past.rule.copies && past.held >= Some(self.start))
    }

    /// Makes the states up to a time unreadable.
    pub(super) fn forget_past_until(&mut self, time: u64) {
        if let Some(past) = &mut self.past {
            past.since = past.since.max(time);
        }
    }
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds { start: 1, removed: 1, end: 1, open: None, published: 0, dropped_until: 0, past: None }
    }
}

pub fn read_counters(view: &dyn DataView) -> Result<Counters> {
    let mut counters = read_without_past(view)?;
    if let Some(row) = view.get(Keyspace::Meta, layout::PAST)? {
        let (past, reach) = decode_record("past", &row)?;
        counters.history.past = Some(past);
        counters.history.open = counters.history.open.map(|open| Block { reach, ..open });
    }
    Ok(counters)
}

/// Like [`read_counters`], but reads only one row.
pub(super) fn read_without_past(view: &dyn DataView) -> Result<Counters> {
    let row = view.get(Keyspace::Meta, layout::COUNTERS)?;
    row.map_or_else(|| Ok(Counters::default()), |row| decode_counters(&row))
}

/// Adds the rows that change the counters from `before` to `after`.
pub(super) fn write_counters(batch: &mut WriteBatch, before: &Counters, after: &Counters) {
    batch.put(Keyspace::Meta, layout::COUNTERS, encode_counters(after));
    let past = |Bounds { past, open, .. }| Some((past?, open.and_then(|open| open.reach)));
    if let Some(changed) = past(after.history).filter(|it| Some(*it) != past(before.history)) {
        batch.put(Keyspace::Meta, layout::PAST, layout::encode_record(&changed));
    }
}

pub fn encode_counters(counters: &Counters) -> Bytes {
    let combines_rows = counters.format == RowFormat::Combined;
    if let Some(upgraded) = counters.upgraded {
        let Counters { limits, gate, history, .. } = counters;
        return codec::encode_versioned(
            UPGRADED,
            &(counters, combines_rows, limits, gate, upgraded, history.dropped_until),
        )
        .into();
    }
    if counters.gate != Gate::default() {
        return codec::encode_versioned(GATED, &(counters, combines_rows, counters.limits, counters.gate))
            .into();
    }
    if let Some(limits) = &counters.limits {
        return codec::encode_versioned(LIMITED, &(counters, combines_rows, limits)).into();
    }
    let version = match counters.format {
        RowFormat::Separate => VERSION,
        RowFormat::Combined => COMBINED,
    };
    codec::encode_versioned(version, counters).into()
}

pub fn decode_counters(row: &[u8]) -> Result<Counters> {
    let format = |combines_rows| if combines_rows { RowFormat::Combined } else { RowFormat::Separate };
    if let Some((counters, combines_rows, limits, gate, upgraded, dropped_until)) =
        codec::decode_versioned(UPGRADED, row)
    {
        let mut counters =
            Counters { format: format(combines_rows), limits, gate, upgraded: Some(upgraded), ..counters };
        counters.history.dropped_until = dropped_until;
        return Ok(counters);
    }
    if let Some((counters, combines_rows, limits, gate)) = codec::decode_versioned(GATED, row) {
        return Ok(Counters { format: format(combines_rows), limits, gate, ..counters });
    }
    if let Some((counters, combines_rows, limits)) = codec::decode_versioned(LIMITED, row) {
        return Ok(Counters { format: format(combines_rows), limits: Some(limits), ..counters });
    }
    match codec::decode_versioned(COMBINED, row) {
        Some(counters) => Ok(Counters { format: RowFormat::Combined, ..counters }),
        None => decode_record("counters", row),
    }
}
