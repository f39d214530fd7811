//! Reads entries from the segments, and verifies them.

use std::sync::Arc;

use bytes::Bytes;

use super::frame::Slot;
use super::group::{EntryPlace, EntryRef};
use super::record::{Record, RecordKind, record_bytes, verified};
use super::segments::Segment;
use super::shared::LogShared;
use crate::log::window::EntryLocation;
use crate::log::{GroupId, LogEntry, LogPosition};
use crate::{Error, Result};

/// Maximum size of one read, so that interleaved records of other groups do not inflate memory usage.
const SPAN_BYTES: usize = 1 << 20;
/// Largest gap between two requested records that is cheaper to read than to skip.
const HOLE_BYTES: usize = 16 << 10;

/// Reads written records. Returns `None` if one of their segments no longer exists.
pub(super) fn read_records(
    shared: &LogShared,
    group: GroupId,
    wanted: &[(LogPosition, EntryRef)],
) -> Result<Option<Vec<LogEntry>>> {
    read_segments(|sequence| shared.segments.get(sequence), group, wanted)
}

/// Like [`read_records`], with a function that finds a segment by its sequence.
pub(super) fn read_segments(
    find: impl Fn(u64) -> Option<Arc<Segment>>,
    group: GroupId,
    wanted: &[(LogPosition, EntryRef)],
) -> Result<Option<Vec<LogEntry>>> {
    let mut entries = Vec::with_capacity(wanted.len());
    let mut rest = wanted;
    while let Some((_, head)) = rest.first() {
        let Some(start) = place(head) else { return Ok(None) };
        let Some(segment) = find(start.sequence) else { return Ok(None) };
        let mut end = start.offset as usize + record_bytes(head.payload_bytes as usize);
        let mut count = 1;
        for (_, entry) in &rest[1..] {
            let Some(at) = place(entry) else { break };
            let offset = at.offset as usize;
            let reach = offset + record_bytes(entry.payload_bytes as usize);
            let near = offset >= end && offset - end <= HOLE_BYTES;
            if at.sequence != start.sequence || !near || reach - start.offset as usize > SPAN_BYTES {
                break;
            }
            (end, count) = (reach, count + 1);
        }
        let span = read_span(&segment, start.offset as usize, end)?;
        for (position, entry) in &rest[..count] {
            entries.push(decode(&segment, group, start.offset as usize, &span, *position, entry)?);
        }
        rest = &rest[count..];
    }
    Ok(Some(entries))
}

fn place(entry: &EntryRef) -> Option<EntryPlace> {
    match entry.at {
        EntryLocation::At(at) => Some(at),
        EntryLocation::Queued(_) => None,
    }
}

fn read_span(segment: &Arc<Segment>, start: usize, end: usize) -> Result<Bytes> {
    let mut bytes = vec![0; end - start];
    let read = segment.file.read_at(&mut bytes, start as u64)?;
    bytes.truncate(read);
    Ok(Bytes::from(bytes))
}

fn decode(
    segment: &Segment,
    group: GroupId,
    start: usize,
    span: &Bytes,
    position: LogPosition,
    entry: &EntryRef,
) -> Result<LogEntry> {
    let offset = place(entry).map_or(start, |at| at.offset as usize);
    let from = offset - start;
    let tie = Slot { group, term: position.term }.tie();
    let found = span.get(from..).and_then(|bytes| {
        let (_, len) = verified(bytes, tie)?;
        Record::decode(&bytes[..len]).ok().map(|record| (record, len))
    });
    match found {
        Some((record, end))
            if matches!(record.kind, RecordKind::Entry | RecordKind::Moved)
                && record.index == position.index =>
        {
            let payload = span.slice(from + end - record.payload.len()..from + end);
            Ok(LogEntry { position, kind: entry.kind, payload })
        }
        _ => Err(Error::Corrupt {
            path: segment.path.clone(),
            offset: offset as u64,
            what: format!("entry {} of group {}", position.index, group.0),
        }),
    }
}
