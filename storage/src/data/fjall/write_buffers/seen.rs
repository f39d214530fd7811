//! Follows the activity of one store, and starts its maintenance.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::data::fjall::generation::Generation;
use crate::data::fjall::maintenance::Progress;
use crate::data::fjall::policy::{Goal, NodeSpace};
use crate::data::fjall::shared_space::Stores;

/// A store is quiet after a period in which fewer bytes were written. It is searched for dead data once per period.
const QUIET_BYTES: u64 = 256 << 10;
const PERIOD: Duration = Duration::from_secs(5);
/// The interval between searches while space is scarce.
pub(super) const PRESSED_PERIOD: Duration = Duration::from_millis(250);
/// Interval between attempts to remove replaced tables while a view holds them.
const RELEASE_PAUSE: Duration = Duration::from_secs(5);

/// What the thread remembers of a store between two measurements.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    written_bytes: u64,
    pub(super) last_write: Instant,
    /// When to try next to remove replaced tables, if there are any.
    release_at: Option<Instant>,
    /// When the store was last busy, and the bytes written in the current period.
    busy_at: Instant,
    period: (Instant, u64),
    /// When the maintenance was last started, and for which sequence number, written bytes and goal.
    maintained: (Instant, Option<(u64, u64, Goal)>),
    /// The figures of the store at a sequence number.
    measured: Option<(u64, Stores)>,
}

impl Seen {
    pub(super) fn next(before: Option<&Seen>, written_bytes: u64, now: Instant) -> Seen {
        let mut seen = before.copied().unwrap_or(Seen {
            written_bytes,
            last_write: now,
            release_at: None,
            busy_at: now,
            period: (now, 0),
            maintained: (now, None),
            measured: None,
        });
        if now - seen.period.0 >= PERIOD {
            seen.period = (now, 0);
        }
        if seen.written_bytes != written_bytes {
            // A flush starts the count again.
            seen.period.1 += written_bytes.checked_sub(seen.written_bytes).unwrap_or(written_bytes);
            (seen.written_bytes, seen.last_write) = (written_bytes, now);
        }
        if seen.period.1 >= QUIET_BYTES {
            (seen.busy_at, seen.period) = (now, (now, 0));
        }
        seen
    }

    pub(super) fn is_pressed(&self) -> bool {
        self.maintained.1.is_some_and(|(.., goal)| goal.is_pressed)
    }

    /// Adds a store to the totals, and starts its maintenance if that may find work.
    pub(super) fn maintain(
        &mut self,
        generation: &Generation,
        space: NodeSpace,
        now: Instant,
        totals: &mut Stores,
    ) {
        let (db, maintenance) = (generation.db(), generation.maintenance());
        let (sequence, progress) = (db.trees().sequence(), maintenance.progress());
        self.measured.take_if(|(at, _)| *at != sequence);
        let (_, own) = *self.measured.get_or_insert_with(|| {
            let values = &generation.state().values;
            let (stored, reserve) = (db.size_bytes() + values.bytes, db.step_bytes(values));
            (sequence, Stores { stored, reserve, dead: values.dead_bytes(), ..Stores::default() })
        });
        let dead = own.dead + maintenance.dead_bytes.load(Ordering::Relaxed);
        let is_quiet = now - self.busy_at >= PERIOD;
        let goal = Goal::new(space, is_quiet);
        totals.stored += own.stored;
        totals.dead += dead;
        totals.reserve = totals.reserve.max(own.reserve);
        if progress != Progress::Idle || goal.is_pressed && dead * 1000 > own.stored * goal.share {
            totals.reclaimable += dead;
        }
        maintenance.is_quiet.store(is_quiet, Ordering::Relaxed);
        let (state, is_postponed) =
            (Some((sequence, self.written_bytes, goal)), progress == Progress::Postponed);
        let period = if goal.is_pressed || is_postponed { PRESSED_PERIOD } else { PERIOD };
        if (is_postponed || state != self.maintained.1) && now - self.maintained.0 >= period {
            self.maintained = (now, state);
            generation.maintain_soon();
        }
        if is_postponed {
            db.space().note_postponed();
        }
    }

    /// Removes the tables that a merge has replaced, which would otherwise stay until the next flush.
    pub(super) fn release(&mut self, generation: &Generation, now: Instant, lacks_space: bool) {
        if !generation.db().trees().has_old_versions() {
            self.release_at = None;
        } else if self.release_at.is_none() && !lacks_space {
            self.release_at = Some(now);
        } else if lacks_space || self.release_at <= Some(now) {
            generation.release_tables();
            self.release_at = Some(now + RELEASE_PAUSE);
        }
    }
}
