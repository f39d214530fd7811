//! The janitor: prepares segments, frees those without live data, and moves the last live entries out of old
//! segments.
//!
//! Only the oldest segment is ever freed, so the remaining segments form an unbroken chain. The log durably
//! records its new start before freeing a segment.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group::{EntryPlace, EntryRef, Group, GroupState};
use super::queue::{Change, Queued};
use super::reader;
use super::record::record_bytes;
use super::shared::LogShared;
use super::writer::MARK_RESERVE_BYTES;
use crate::log::commit::IDLE;
use crate::log::window::EntryLocation;
use crate::log::{LogEntry, LogPosition};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Approximate size of the vote and positions of a group.
const GROUP_BYTES: u64 = 256;
/// Maximum bytes moved at a time, so that other writes are not delayed for long.
const MOVE_BYTES: u64 = 256 << 10;

/// The part of a segment that is cheap to move.
const LITTLE: u64 = 32;

/// Main loop of the janitor thread.
pub(super) fn run(shared: &Arc<LogShared>) {
    let mut was_full = false;
    loop {
        let found = round(shared);
        was_full &= shared.segments.disk_is_full();
        let mut call = shared.janitor();
        match found {
            Ok(true) if !call.over => continue,
            Ok(_) => {
                while !call.wanted && !call.over {
                    call = shared.janitor_wake.wait(call).unpoisoned();
                }
            }
            Err(Error::Full { path }) => {
                if !std::mem::replace(&mut was_full, true) {
                    tracing::warn!(path = %path.display(), "disk is full; the log is using its reserve");
                }
                call = shared.janitor_wake.wait_timeout(call, 5 * IDLE).unpoisoned().0;
            }
            Err(error) => {
                drop(call);
                shared.queue.fail(error);
                return;
            }
        }
        if call.over {
            return;
        }
        call.wanted = false;
    }
}

/// Runs one unit of work and returns whether there may be more. Segments are freed even on a full disk,
/// because they are reused as the next segments.
///
/// # Errors
/// [`Error::Full`] if no progress is possible until disk space is freed.
pub(super) fn round(shared: &Arc<LogShared>) -> Result<bool> {
    shared.segments.drop_outsized()?;
    shared.segments.reclaim()?;
    match shared.segments.prepare() {
        Ok(true) => Ok(true),
        Ok(false) => free_one(shared),
        Err(full @ Error::Full { .. }) => {
            if free_one(shared)? {
                Ok(true)
            } else {
                Err(full)
            }
        }
        Err(error) => Err(error),
    }
}

/// Performs one step toward freeing the oldest segment; returns whether it made progress.
fn free_one(shared: &Arc<LogShared>) -> Result<bool> {
    let (oldest, active) = shared.segments.ends();
    if oldest < shared.durable_oldest.load(Ordering::Acquire) && oldest < active {
        shared.segments.retire(oldest)?;
        return Ok(true);
    }
    let blocked = !shared.damaged.lock().unpoisoned().is_empty();
    if blocked || oldest >= active || shared.collecting.swap(true, Ordering::AcqRel) {
        return Ok(false);
    }
    let groups: Vec<Arc<Group>> = shared.groups.read().unpoisoned().values().cloned().collect();
    let mut dead_below = oldest;
    while dead_below < active && !groups.iter().any(|group| group.lock().needs(dead_below)) {
        dead_below += 1;
    }
    if dead_below == oldest {
        if !mostly_garbage(shared, &groups) && !is_held_by_little(shared, &groups, oldest, active) {
            shared.collecting.store(false, Ordering::Release);
            return Ok(false);
        }
        move_out(shared, &groups, oldest)?;
    }
    let again = Arc::clone(shared);
    let done = Box::new(move |outcome: Result<()>| {
        again.collecting.store(false, Ordering::Release);
        if outcome.is_ok() {
            again.janitor_wanted();
        }
    });
    // This fails if the log is closed or poisoned, which leaves nothing to do.
    let queued = shared.enqueue_global(Queued::new(None, Change::Oldest(dead_below), Some(done)));
    Ok(queued.is_ok())
}

/// Returns whether moving entries is worthwhile, i.e. clearly more segments are in use than the live data
/// would fill. A segment filled by moving is at least about half full, so moving everything always ends below
/// the threshold and the janitor becomes idle.
fn mostly_garbage(shared: &LogShared, groups: &[Arc<Group>]) -> bool {
    let used = shared.segments.sealed_bytes() / shared.segments.size() + 1;
    let live: u64 = groups.iter().map(|group| group.lock().live_bytes() + GROUP_BYTES).sum();
    let half = (shared.segments.size() - 2 * MARK_RESERVE_BYTES) / 2;
    let filled = live.div_ceil(half);
    used > filled + filled / 2 + 2
}

/// Returns whether a few records, such as those of an idle group, keep the two oldest segments in use. Moving them
/// writes a small part of what it frees, so the janitor becomes idle.
fn is_held_by_little(shared: &LogShared, groups: &[Arc<Group>], oldest: u64, active: u64) -> bool {
    let Some(segment) = shared.segments.get(oldest).filter(|_| oldest + 2 < active) else { return false };
    let left = |left: u64, group: &Arc<Group>| {
        let state = group.lock();
        let is_old =
            |entry: &&EntryRef| matches!(entry.at, EntryLocation::At(at) if at.sequence <= oldest + 1);
        let mut old = state.window.entries.iter().filter(is_old);
        old.try_fold(left.checked_sub(GROUP_BYTES)?, |left, entry| {
            left.checked_sub(record_bytes(entry.payload_bytes as usize) as u64)
        })
    };
    groups.iter().try_fold(segment.bytes / LITTLE, left).is_some()
}

/// Queues copies of the live records in a segment, up to a size limit.
fn move_out(shared: &LogShared, groups: &[Arc<Group>], sequence: u64) -> Result<()> {
    let mut budget = MOVE_BYTES.min(shared.options.segment_bytes / 4);
    for group in groups {
        if budget == 0 {
            return Ok(());
        }
        let mut found: Vec<(u64, EntryRef, EntryPlace)> = Vec::new();
        {
            let mut state = group.lock();
            if state.state_in(sequence) {
                let items = state_items(group, &mut state);
                // Nothing needs to be moved if the group was removed or the log rejects writes.
                let _ = shared.enqueue(&mut state, |_| items);
            }
            for (index, entry) in (state.window.first..).zip(&state.window.entries) {
                match entry.at {
                    EntryLocation::At(at) if at.sequence == sequence => found.push((index, *entry, at)),
                    _ => continue,
                }
                budget = budget.saturating_sub(record_bytes(entry.payload_bytes as usize) as u64);
                if budget == 0 {
                    break;
                }
            }
        }
        let mut entries = Vec::with_capacity(found.len());
        for (index, entry, at) in found {
            let position = LogPosition { term: entry.term, index };
            let read = reader::read_records(shared, group.id, &[(position, entry)])?;
            entries.extend(read.into_iter().flatten().map(|entry| (entry, at)));
        }
        let mut state = group.lock();
        entries.retain(|(entry, at): &(LogEntry, EntryPlace)| {
            state.window.get(entry.position.index).is_some_and(|now| now.at == EntryLocation::At(*at))
        });
        if !entries.is_empty() {
            let item = Queued::new(Some(Arc::clone(group)), Change::Move { entries }, None);
            let _ = shared.enqueue(&mut state, |_| [item]);
        }
    }
    Ok(())
}

/// Returns the changes that rewrite the vote and positions of a group.
fn state_items(group: &Arc<Group>, state: &mut GroupState) -> Vec<Queued> {
    let has_committed = state.committed.is_some() && !state.committed_queued;
    state.committed_queued |= has_committed;
    let committed = has_committed.then(|| Queued::new(Some(Arc::clone(group)), Change::Committed, None));
    [Queued::summary(group, state)].into_iter().chain(committed).collect()
}
