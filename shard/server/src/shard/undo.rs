//! Serves the pages of an undo, and tells whether a delete could be undone.

use std::sync::Arc;

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::model::series::SampleExpiry;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::past::{DeleteSize, PastRequest, Question, UndoPage};
use odgm_shard_protocol::protocol::{Refusal, cursor};

use super::handler::RequestHandler;
use super::held_views::Period;
use super::refusal;
use super::request::{ListRead, ReadKind};
use crate::ntp::unix_ms;
use crate::runtime::Runtime;
use crate::state::undo::Undo;
use crate::state::{Command, ObjectView, Operation, Selection};

/// The numbers of keys and of bytes at which a page ends.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: usize = 256 << 10;
pub(super) const NOT_FINALIZED: &str =
    "replaced values are kept only once all nodes run version 0.4 and the upgrade is finalized";

impl<R: Runtime> RequestHandler<R> {
    /// Protects the earlier state before a client gets the values to write.
    pub(super) async fn hold_past(&self, kind: &ReadKind, deadline: R::Instant) -> Result<(), Refusal> {
        let ReadKind::Past(read) = kind else { return Ok(()) };
        let time = match &**read {
            (
                PastRequest { question: Question::Undo(..), pinned: Some(pinned), .. },
                ReadKind::List(list),
            ) if !list.keys_only => pinned.time,
            _ => return Ok(()),
        };
        let state = self.state.clone();
        let Some(hold) = R::blocking(move || state.view().hold(time)).await.map_err(refusal::of)? else {
            return Ok(());
        };
        let written = self.state.write(Command { rid: None, operation: Operation::Upkeep(hold) });
        match R::timeout_at(deadline, written).await {
            Ok(outcome) => outcome.map(drop).map_err(refusal::of),
            Err(_) => Err(refusal::busy("the partition has not committed the start of the undo yet")),
        }
    }

    pub(super) fn first_undo_page(&self, period: &Period, to: Moment) -> UndoPage {
        let clock = self.state.log_time();
        let warning = match to {
            Moment::Age(_) if clock.steps.last().is_some_and(|step| step.to > period.pinned.time) => Some(
                "the clock of the node was set forward during this period. If the node was off during the skipped time, \
                 the period begins earlier than its age says",
            ),
            Moment::Time(_) if clock.ahead_ms > 0 => Some(
                "commit times are ahead of the clock of the node: use an age, or a time that odgm has printed",
            ),
            _ => None,
        };
        UndoPage { warnings: Vec::from_iter(warning.map(str::to_owned)), ..self.empty_undo_page(period) }
    }

    pub(super) fn undo_page(&self, period: &Arc<Period>, list: &ListRead) -> Result<UndoPage, Refusal> {
        let mut page = self.empty_undo_page(period);
        let (mut keys, mut bytes) = (0, 0);
        let last = self.with_undo(period, list, |undo| {
            undo.plan(list.after.as_ref(), |step| {
                if let Some(mut step) = step {
                    bytes += step.value_bytes();
                    if list.keys_only {
                        (step.payload, step.attachment) = (Default::default(), None);
                    }
                    page.steps.push(step);
                }
                keys += 1;
                keys < PAGE_KEYS && bytes < PAGE_BYTES
            })
        });
        // After a failure, the retry needs a newer view.
        let next = last.as_ref().ok().and_then(Option::as_ref).map(cursor::encode);
        page.next = self.pinned_cursor(Some(period), next);
        last.map(|_| page).map_err(refusal::of)
    }

    fn empty_undo_page(&self, period: &Period) -> UndoPage {
        UndoPage {
            incarnation: format!("{:032x}", u128::from_be_bytes(self.encoder.incarnation())),
            partitions: self.encoder.shard().partitions,
            revision: period.start.view().revision(),
            to: Moment::rounded_up(period.pinned.time).to_string(),
            until: Moment::rounded_up(period.pinned.until).to_string(),
            warnings: Vec::new(),
            steps: Vec::new(),
            next: Some(period.pinned.to_string()),
        }
    }

    fn with_undo<T>(&self, period: &Period, list: &ListRead, run: impl FnOnce(&Undo<'_>) -> T) -> T {
        let wall_ms = unix_ms(R::wall_clock());
        run(&Undo {
            start: &period.start,
            end: &period.end,
            present: &period.present,
            selection: &list.selection,
            now: self.state.log_time().horizon(0),
            sample_has_expired: &|key: &ObjectKey| Some(self.series.expires_unix_ms(key)? <= wall_ms),
        })
    }

    pub(super) fn delete_size(
        &self,
        view: &ObjectView,
        selection: &Selection,
    ) -> Result<DeleteSize, Refusal> {
        let size = view.delete_size(selection).map_err(refusal::of)?;
        let obstacle = match self.share.past_rule() {
            _ if size.bytes == 0 => return Ok(size),
            None => NOT_FINALIZED,
            Some(rule) if !rule.copies => "a disk is nearly full, or was within the last minute",
            Some(_) if self.series.rule().is_some() => {
                "a series keeps earlier states only until a sample expires"
            }
            Some(_) => return Ok(size),
        };
        Ok(DeleteSize { obstacle: Some(obstacle.to_owned()), ..size })
    }
}
