//! Serves the reads that concern the past. The first page resolves its moments, and the cursor pins them.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::model::series::SampleExpiry;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::past::{DeleteSize, EARLIEST, PastRequest, Pinned, Question, UndoPage};
use odgm_shard_protocol::protocol::refusal::JSON;
use odgm_shard_protocol::protocol::{Code, Plane, Refusal, cursor};
use odgm_transport::session::{Query, Sample};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::held_views::Period;
use super::refusal;
use super::request::{ListRead, ReadKind};
use super::transfer::reply_to;
use crate::ntp::{ntp64_ms, unix_ms};
use crate::runtime::Runtime;
use crate::state::past::{Past, WINDOW_ROWS};
use crate::state::undo::Undo;
use crate::state::{ObjectView, Selection};

/// The numbers of keys and of bytes at which a page of an undo ends.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: usize = 256 << 10;
const NOT_FINALIZED: &str =
    "replaced values are kept only once all nodes run version 0.4 and the upgrade is finalized";

impl<R: Runtime> RequestHandler<R> {
    /// Rejects a request for replaced values in a kind of collection that keeps none.
    pub(super) fn check_has_past(&self) -> Result<(), Refusal> {
        let cause = match (self.state.capabilities().linearizable, self.settings.borrow().history) {
            (true, Some(_)) => return Ok(()),
            (true, None) => "its events are disabled",
            (false, _) => "its replicas accept writes independently",
        };
        Err(Refusal::new(
            Code::Unsupported,
            format!("the collection keeps no earlier states, because {cause}"),
        ))
    }

    /// Answers a read. May block on disk I/O.
    pub(super) fn answer_past(
        &self,
        view: ObjectView,
        (request, kind): (PastRequest, ReadKind),
        query: Query,
        (arrived, deadline): (R::Instant, R::Instant),
    ) {
        let (plane, waited) = (Plane::Data, arrived.elapsed());
        let json = match (request.question, kind) {
            // The empty result does not depend on what this partition retains.
            (Question::At(_), ReadKind::List(list)) if self.is_of_other_partition(&list.selection) => {
                return self.answer(view, plane, ReadKind::List(list), query, (arrived, deadline));
            }
            (Question::At(at), kind) => match self.period(view, (at, None), request.pinned, waited) {
                Ok(period) => return self.answer_at(period, kind, query, deadline),
                Err(refused) => Err(refused),
            },
            (Question::Undo(to, until), ReadKind::List(list)) => self
                .period(view, (to, until), request.pinned, waited)
                .and_then(|period| self.undo_page(period, request.pinned.map(|_| &*list)))
                .map(|page| page.encode()),
            (Question::Undoable, ReadKind::List(list)) => self
                .delete_size(&view, &list.selection)
                .map(|size| serde_json::json!(size).to_string().into()),
            _ => Err(Refusal::parameter("undo and undoable need a key with wildcards, such as OBJECT/**")),
        };
        match json {
            Ok(json) if query.has_room(json.len()) => {
                self.metrics.reads_ok(plane).increment(1);
                let reply = Sample { encoding: JSON.to_owned(), ..reply_to(&query, json) };
                query.respond(Ok(reply));
            }
            Ok(_) => self.refuse(
                plane,
                query,
                refusal::busy("too many large replies are waiting for their callers"),
            ),
            Err(refused) => self.refuse(plane, query, refused),
        }
    }

    fn is_of_other_partition(&self, selection: &Selection) -> bool {
        let (partitioner, shard) = (self.encoder.keys().partitioner(), self.encoder.shard());
        let object = selection.object().and_then(|id| ObjectId::parse(id).ok());
        object.is_some_and(|object| partitioner.partition(&object, shard.partitions) != shard.partition)
    }

    fn answer_at(&self, period: Arc<Period>, kind: ReadKind, query: Query, deadline: R::Instant) {
        let view = period.start.view();
        let view = if self.series.rule().is_some() { view.sparing_samples() } else { view };
        let kind = match kind {
            // The pages agree without a held view.
            ReadKind::List(list) => {
                ReadKind::List(Box::new(ListRead { period: Some(period), view: None, ..*list }))
            }
            kind => kind,
        };
        self.answer(view, Plane::Data, kind, query, (R::Instant::now(), deadline));
    }

    /// Returns the cursor of the next page, and holds the views of a period only while there is one.
    pub(super) fn pinned_cursor(&self, period: Option<&Arc<Period>>, next: Option<String>) -> Option<String> {
        let Some(period) = period else { return next };
        self.views.release_period(period.pinned);
        let next = next?;
        self.views.hold_period(period.clone(), R::uptime());
        Some(format!("{}{next}", period.pinned))
    }

    fn period(
        &self,
        view: ObjectView,
        (start, end): (Moment, Option<Moment>),
        pinned: Option<Pinned>,
        waited: Duration,
    ) -> Result<Arc<Period>, Refusal> {
        if let Some(held) = pinned.and_then(|pinned| self.views.period(pinned)) {
            return Ok(held);
        }
        let clock = self.state.log_time();
        let now = ntp64_ms(clock.unix_ms + 1);
        let resolve = |moment: Moment| match moment.after(waited).resolve(now, &clock.steps) {
            time if time <= now => Ok(time),
            _ => Err(Refusal::parameter(format!(
                "{moment} is in the future: the time of the partition is {}. A time without an offset is in UTC",
                Moment::rounded_up(now)
            ))),
        };
        let pinned = match pinned {
            Some(pinned) => pinned,
            None => Pinned {
                id: Uuid::new_v4().as_u64_pair().1,
                time: resolve(start)?,
                until: end.map_or(Ok(now), resolve)?,
            },
        };
        if pinned.until < pinned.time {
            return Err(Refusal::parameter("the period ends before it starts: until must be the later time"));
        }
        self.check_retained(&view, pinned.time, now)?;
        let present = Arc::new(self.series.hiding_expired(view, Some(clock.horizon(0))));
        let past = |time| Past::new(present.clone(), time, &clock.steps, WINDOW_ROWS).map_err(refusal::of);
        Ok(Arc::new(Period { pinned, start: past(pinned.time)?, end: past(pinned.until)?, present }))
    }

    fn check_retained(&self, view: &ObjectView, time: u64, now: u64) -> Result<(), Refusal> {
        let lineage = view.past_rule().map_err(refusal::of)?.map_or(0, |rule| rule.lineage);
        let is_current = lineage == self.limits.borrow().lineage;
        let earliest = if is_current { view.earliest().map_err(refusal::of)? } else { now };
        if time >= earliest {
            return Ok(());
        }
        let earliest = Moment::rounded_up(earliest).to_string();
        let mut message =
            format!("the state of that time is not retained; the earliest possible time is {earliest}");
        if self.share.past_rule().is_none() {
            message = format!("{message}, because {NOT_FINALIZED}");
        }
        Err(self.compacted(message, view.history().map_err(refusal::of)?.oldest).with(EARLIEST, earliest))
    }

    /// Without a list, returns the first page.
    fn undo_page(&self, period: Arc<Period>, list: Option<&ListRead>) -> Result<UndoPage, Refusal> {
        let mut page = UndoPage {
            incarnation: format!("{:032x}", u128::from_be_bytes(self.encoder.incarnation())),
            partitions: self.encoder.shard().partitions,
            to: Moment::rounded_up(period.pinned.time).to_string(),
            until: Moment::rounded_up(period.pinned.until).to_string(),
            steps: Vec::new(),
            next: Some(period.pinned.to_string()),
        };
        let Some(list) = list else { return Ok(page) };
        let wall_ms = unix_ms(R::wall_clock());
        let undo = Undo {
            start: &period.start,
            end: &period.end,
            present: &period.present,
            selection: &list.selection,
            now: self.state.log_time().horizon(0),
            sample_has_expired: &|key: &ObjectKey| Some(self.series.expires_unix_ms(key)? <= wall_ms),
        };
        let (mut keys, mut bytes) = (0, 0);
        let last = undo.plan(list.after.as_ref(), |step| {
            if let Some(mut step) = step {
                bytes += step.payload.0.len() + step.attachment.as_ref().map_or(0, |it| it.0.len());
                if list.keys_only {
                    (step.payload, step.attachment) = (Default::default(), None);
                }
                page.steps.push(step);
            }
            keys += 1;
            keys < PAGE_KEYS && bytes < PAGE_BYTES
        });
        // After a failure, the retry needs a newer view.
        let next = last.as_ref().ok().and_then(Option::as_ref).map(cursor::encode);
        page.next = self.pinned_cursor(Some(&period), next);
        last.map(|_| page).map_err(refusal::of)
    }

    fn delete_size(&self, view: &ObjectView, selection: &Selection) -> Result<DeleteSize, Refusal> {
        let mut size = view.delete_size(selection).map_err(refusal::of)?;
        match self.share.past_rule() {
            _ if size.bytes == 0 => {}
            None => size.obstacle = Some(NOT_FINALIZED.to_owned()),
            Some(rule) if !rule.copies => size.obstacle = Some("a disk is nearly full".to_owned()),
            Some(_) => {}
        }
        Ok(size)
    }
}
