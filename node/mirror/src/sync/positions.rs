//! How far a sync has read both sides. Stores that in the record, and derives the status from it.

use std::collections::BTreeMap;

use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::fleet;
use odgm_shard_protocol::protocol::parameters::millis;

use super::changes::Poll;
use super::pair::Pair;
use super::queue::{Change, Pause, UNKNOWN};
use super::reconcile::Clusters;
use super::side::{SyncDirection, SyncSide};
use crate::problem::Problem;
use crate::status::{Position, steady_ms};

/// The status has one entry for the whole sync.
pub(super) const ALL: Partition = Partition(0);
/// The interval at which positions are stored that only other objects have advanced. It is well within the default
/// retention of events, so that a restart needs no list.
const IDLE_CHECKPOINT_MS: u64 = 6 * 3_600_000;
/// Maximum number of unsettled keys in the record. With more, the stored positions do not advance.
const MAX_UNSETTLED: usize = 1000;

pub(super) struct Positions<'a> {
    pair: &'a Pair<'a>,
    /// The next revision of each partition. The queue has all earlier changes that are not passed on.
    next: [Vec<u64>; 2],
    /// Whether the last poll could not confirm that both collections have events.
    pub(super) may_lack_events: bool,
    /// When the record was stored, and when the site was informed.
    stored_ms: u64,
    reported_ms: u64,
}

impl<'a> Positions<'a> {
    /// Starts the status, and queues the keys that earlier attempts have left.
    pub(super) fn new(pair: &'a Pair<'a>) -> Self {
        let record = pair.state.record();
        let is_new = record.sides.iter().any(|side| side.positions.contains(&0));
        pair.status.start(&[(!is_new).then(Position::default)], pair.status.synced_ms());
        let written = record.written.iter().copied().chain(std::iter::repeat([false; 2]));
        let stored =
            record.unsettled.iter().zip(written).filter_map(|(key, sides)| Some((key.parse().ok()?, sides)));
        for (key, is_written) in
            stored.chain(pair.link.deferred.borrow().keys().map(|key| (key.clone(), [false; 2])))
        {
            pair.queue
                .borrow_mut()
                .add(key, Change { revisions: [UNKNOWN; 2], is_written, ..Change::default() });
        }
        let next = record.sides.each_ref().map(|side| side.positions.clone());
        Positions { pair, next, may_lack_events: true, stored_ms: 0, reported_ms: 0 }
    }

    /// Queues the changes of the local side, and of the selected partitions of the site.
    pub(super) async fn poll(&mut self, is_selected: impl Fn(Partition) -> bool) -> Result<(), Problem> {
        let pair = self.pair;
        let began = steady_ms();
        let is_complete = (0..pair.ends[1].partitions()).map(Partition).all(&is_selected);
        let may_be_idle = is_complete && !self.may_lack_events && pair.queue.borrow().active() == 0;
        self.may_lack_events = self.next.iter().any(|next| next.contains(&0));
        for (side, positions) in SyncSide::BOTH.into_iter().zip(&mut self.next) {
            let mut poll = Poll::new(pair, side);
            if side == SyncSide::Site && may_be_idle {
                poll.ask_all(positions).await;
            }
            for (partition, next) in (0..).map(Partition).zip(positions) {
                if side == SyncSide::Local || is_selected(partition) {
                    poll.partition(partition, next).await?;
                }
            }
            self.may_lack_events |= poll.lacks_events;
        }
        let mut queue = pair.queue.borrow_mut();
        if is_complete && pair.polled.replace(Some(began)).is_none() {
            pair.status.with(ALL, |it| it.to_copy = queue.active() as u64);
            pair.wake.notify_one();
        }
        queue.forget_equal(|key, revisions| {
            let next = |side: usize| {
                self.next[side][pair.ends[side].identity.meta.partition(&key.object).0 as usize]
            };
            revisions[0] < next(0) && revisions[1] < next(1)
        });
        Ok(())
    }

    pub(super) fn problem(&self) -> Option<String> {
        let queue = self.pair.queue.borrow();
        let busy = queue.unsettled().find(|(.., pause)| *pause == Some(Pause::Busy));
        let busy = busy.map(|(key, ..)| format!("{key} is not synced: it changes too often"));
        self.pair.link.deferred.borrow().problem().or(busy)
    }

    /// Follows a poll. `has_worked` says whether keys have had turns since the last call.
    pub(super) async fn checkpoint(&mut self, has_worked: bool) -> Result<(), Problem> {
        let pair = self.pair;
        // The lineage must follow the writes, so that a copy of the disk from before them is recognized.
        for side in SyncSide::BOTH {
            pair.confirm(side).await?;
        }
        let now = steady_ms();
        if has_worked || now >= self.stored_ms + IDLE_CHECKPOINT_MS {
            self.store().await?;
            self.stored_ms = now;
        }
        // A report that follows a poll has the least lag.
        let is_due = now >= self.reported_ms + millis(fleet::INTERVAL) * 9 / 10;
        if is_due | pair.has_listed.take() {
            let conflicts = pair.state.count_conflicts().await?;
            pair.status.with_report(|report| report.conflicts = conflicts);
        }
        self.update_status();
        if has_worked || is_due {
            self.reported_ms = now;
            pair.status.report_due.notify_one();
        }
        Ok(())
    }

    async fn store(&self) -> Result<(), Problem> {
        let pair = self.pair;
        let change = |record: &mut super::record::Record| {
            let queue = pair.queue.borrow();
            let unsettled = |is_extra| {
                queue.unsettled().filter(move |(.., pause)| (*pause == Some(Pause::Extra)) == is_extra)
            };
            let advances = unsettled(false).nth(MAX_UNSETTLED).is_none();
            let is_rebased = unsettled(false).all(|(_, change, _)| change.after.is_some());
            for ((followed, end), next) in record.sides.iter_mut().zip(&pair.ends).zip(&self.next) {
                followed.lineage = end.lineage();
                if advances {
                    followed.positions.clone_from(next);
                    followed.rewind.take_if(|_| is_rebased);
                }
            }
            if advances {
                let keys = unsettled(false).chain(unsettled(true)).take(MAX_UNSETTLED);
                (record.unsettled, record.written) =
                    keys.map(|(key, change, _)| (key.to_string(), change.is_written)).collect();
            }
        };
        let mut changed = pair.state.record().clone();
        change(&mut changed);
        if changed == *pair.state.record() {
            return Ok(());
        }
        let _held = pair.tenure.enter().await;
        pair.state.update(change).await
    }

    fn update_status(&self) {
        let Pair { status, ends: [_, site], .. } = self.pair;
        let queue = self.pair.queue.borrow();
        let open =
            || queue.unsettled().filter(|(.., pause)| !matches!(pause, Some(Pause::Expiring | Pause::Extra)));
        if open().all(|(_, change, pause)| change.after.is_some() || pause.is_some()) {
            status.finish_copy(ALL, Position::default());
        }
        let synced_ms = open().map(|(_, change, _)| change.after).fold(self.pair.polled.get(), Ord::min);
        let problem = self.problem();
        status.with(ALL, |it| {
            it.synced_ms = it.synced_ms.max(synced_ms);
            it.behind = open().count() as u64;
            it.problem = problem;
        });
        let deferred = self.pair.link.deferred.borrow();
        let mut lacking = BTreeMap::<_, Option<u64>>::new();
        // A robot that only follows is also behind while it has a change of its own.
        let is_down = self.pair.state.record().direction == SyncDirection::Down;
        let concerns_site = |change: &Change| is_down || change.revisions[SyncSide::Site as usize] > 0;
        for (key, change, _) in open().filter(|(_, change, _)| concerns_site(change)) {
            let passed = lacking.entry(key).or_default();
            *passed = change.passed.max(*passed);
        }
        let mut revisions = Vec::from_iter(self.next[1].iter().map(|next| next.saturating_sub(1)));
        let mut pending = Vec::new();
        for (key, passed) in lacking {
            let revision = &mut revisions[site.identity.meta.partition(&key.object).0 as usize];
            match passed {
                // A key that changes all the time would always be pending.
                Some(passed) => *revision = passed.min(*revision),
                None => pending.push(key.to_string()),
            }
        }
        status.with_report(|report| {
            report.extra =
                queue.unsettled().filter(|(.., pause)| *pause == Some(Pause::Extra)).count() as u64;
            report.refused = deferred.keys().len() as u64;
            report.refused_keys = deferred.keys().take(fleet::MAX_KEYS).map(ToString::to_string).collect();
            if pending.len() <= fleet::MAX_KEYS {
                report.history = fleet::history(
                    &site.identity.meta.incarnation,
                    site.identity.origin.as_deref().unwrap_or_default(),
                );
                report.revisions = revisions;
                report.pending = pending;
            }
        });
        status.has_advanced.notify_one();
    }
}
