//! Serves the reads that concern the past. The first page resolves its moments, and the cursor pins them.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::past::{EARLIEST, PastRequest, Pinned, Question};
use odgm_shard_protocol::protocol::refusal::JSON;
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_transport::session::{Query, Sample};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::held_views::Period;
use super::refusal;
use super::request::{ListRead, ReadKind};
use super::transfer::reply_to;
use super::undo::NOT_FINALIZED;
use crate::ntp::ntp64_ms;
use crate::runtime::Runtime;
use crate::state::past::{Past, WINDOW_ROWS};
use crate::state::{ObjectView, Selection};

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
                .and_then(|period| match request.pinned {
                    None => Ok(self.first_undo_page(&period, to)),
                    Some(_) => self.undo_page(&period, &list),
                })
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

    /// Returns the state at a moment. May block on disk I/O.
    pub(super) fn view_at(&self, present: ObjectView, moment: Moment) -> Result<ObjectView, Refusal> {
        self.check_has_past()?;
        Ok(self.start_of(&*self.period(present, (moment, None), None, Duration::ZERO)?))
    }

    fn start_of(&self, period: &Period) -> ObjectView {
        let view = period.start.view();
        if self.series.rule().is_some() { view.sparing_samples() } else { view }
    }

    fn answer_at(&self, period: Arc<Period>, kind: ReadKind, query: Query, deadline: R::Instant) {
        let view = self.start_of(&period);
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
                "that time is in the future: the time of the partition is {}. A time without an offset is in UTC",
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
}
