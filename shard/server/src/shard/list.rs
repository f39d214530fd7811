//! Lists: one consistent view of the partition, streamed in key order with bounded memory.

use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::end::Indexed;
use odgm_shard_protocol::protocol::refusal::not_found;
use odgm_shard_protocol::protocol::request::KEY_BYTES;
use odgm_shard_protocol::protocol::{Code, End, Plane, Refusal, cursor};
use odgm_storage::data::index::IndexValue;
use odgm_transport::session::ReplyStream;
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::read_ahead::ReadAhead;
use super::refusal;
use super::request::ListRead;
use super::rows::{Row, RowSender};
use super::series_keys::newest_of;
use crate::ros::Mismatch;
use crate::runtime::Runtime;
use crate::state::series::SampleReader;
use crate::state::{Accumulator, Evaluator, ObjectView, Record, Terms};

/// The size of the packed rows between checks of the deadline, which cost a tenth as much as a small row.
const BYTES_PER_CHECK: u64 = 8 << 10;

/// Keys with their records and, for an index query, the matching index values.
type Rows<'a> = Box<dyn Iterator<Item = crate::Result<(Option<IndexValue>, ObjectKey, Record)>> + Send + 'a>;

/// The position of a row in the list: its index value, if any, and its key.
type RowPosition = (Option<IndexValue>, ObjectKey);

/// An examined row: its position, its numbers if it matches the filter, and what is sent of it.
type Examined = ((RowPosition, Result<Option<Terms>, Mismatch>), Option<Row>);

/// What the END record says about a page.
#[derive(Default)]
struct Summary {
    count: u64,
    /// The position after which the next page starts, if there is one.
    next: Option<RowPosition>,
    totals: Accumulator,
    undecodable: u64,
    indexed: Vec<Indexed>,
}

impl<R: Runtime> RequestHandler<R> {
    /// Streams a list. May block on disk I/O or on a slow caller. Stops when the caller is gone, the deadline
    /// passes, or the shard closes.
    pub(super) fn stream_list(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<(), Refusal> {
        let is_plain_count = list.count_only
            && !list.evaluates()
            && (list.find.is_none() && list.after.is_none() && list.limit.is_none());
        let counted = if is_plain_count { view.counted(&list.selection).map_err(refusal::of)? } else { None };
        let page = match counted {
            Some(count) => Some(Summary { count, ..Summary::default() }),
            None => self.send_page(view, plane, list, replies, deadline)?,
        };
        let Some(page) = page else { return Ok(()) };
        self.metrics.listed.increment(page.count);
        self.metrics.reads_ok(plane).increment(1);
        if let Some(key) = list.concrete.as_ref().filter(|_| page.count == 0) {
            let head = view.head(&key.object).map_err(refusal::of)?;
            let refused = not_found(head.map_or(0, |head| head.entries));
            let _ = replies.send(refused.reply_to("", Uuid::new_v4));
        }
        if list.end {
            let _ = replies.send(Err(self.end_of(view, list, page).encode()));
        }
        Ok(())
    }

    fn end_of(&self, view: &ObjectView, list: &ListRead, page: Summary) -> End {
        let next = page.next.map(|(value, key)| match value {
            None => cursor::encode(&key),
            Some(value) => cursor::encode_hit(&value, &key),
        });
        let next = self.pinned_cursor(list.period.as_ref(), next);
        let (shard, incarnation) = (self.encoder.shard(), self.encoder.incarnation());
        let mut end = End::new(shard, incarnation, view.revision(), page.count, next);
        let [sum, min, max] = page.totals.result();
        end.sum = list.aggregates.sum.is_some().then_some(sum);
        end.min = list.aggregates.min.is_some().then_some(min);
        end.max = list.aggregates.max.is_some().then_some(max);
        end.indexed = list.indexed.then_some(page.indexed);
        end.undecodable = Some(page.undecodable).filter(|count| *count > 0);
        end
    }

    /// Reads and sends a page. Returns `None` if the caller is gone.
    fn send_page(
        &self,
        view: &ObjectView,
        plane: Plane,
        list: &ListRead,
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<Option<Summary>, Refusal> {
        let timeout = deadline.saturating_duration_since(R::Instant::now());
        let is_over = move || self.stop.is_cancelled() || R::Instant::now() > deadline;
        let check = move || if is_over() { Err(crate::Error::Timeout(timeout)) } else { Ok(()) };
        let typed = self.limits.borrow().typed.clone();
        let decoder = |key: &ObjectKey| typed.as_ref()?.decoder(key);
        let is_of_names =
            (list.keys_only || list.count_only) && !list.evaluates() && list.selection.thinning().is_none();
        let names = is_of_names.then(|| list.selection.clone().without_payloads());
        let selection = names.as_ref().unwrap_or(&list.selection);
        // A list that includes the samples must not count the newest one twice.
        let of_objects = list.find.is_none() && selection.is_only(None) && !selection.is_of_samples();
        let series = self.series.rule().filter(|_| of_objects && (list.evaluates() || list.count_only));
        // Only a list with wildcards includes an object without a value.
        let one_series = selection.object().and_then(|id| id.parse::<ObjectKey>().ok());
        let one_series = one_series.filter(|key| series.as_ref().is_some_and(|rule| rule.is_series(key)));
        let of_one_series = match one_series.filter(|key| list.after.is_none() && selection.contains(key)) {
            Some(key) => {
                newest_of::<R>(view, &key, true).map_err(refusal::of)?.map(|it| (None, key, it.record))
            }
            None => None,
        };
        let rows: Rows<'_> = match &list.find {
            None if of_one_series.is_some() => Box::new(of_one_series.into_iter().map(Ok)),
            None if list.selection.is_of_samples() => {
                let reader = SampleReader { view, selection, after: list.after.as_ref(), check: &check };
                let times = match list.selection.last().filter(|_| list.after.is_none()) {
                    Some(count) => {
                        reader.newest(count.get() as usize, R::wall_clock()).map_err(refusal::of)?
                    }
                    None => 0..u64::MAX,
                };
                let of_object = list.selection.object().and_then(|id| decoder(&id.parse().ok()?));
                let rows = reader.read_decoding(times, of_object).map_err(refusal::of)?;
                Box::new(rows.map(|row| row.map(|it| (None, it.key, Record { time: it.time, ..it.record }))))
            }
            None if selection.is_reversed() => {
                let rows = view.list_backward(selection, list.after.as_ref(), &check).map_err(refusal::of)?;
                Box::new(rows.map(|row| row.map(|(key, record)| (None, key, record))))
            }
            // Indexes find no samples.
            None if series.is_some() => Box::new(
                view.list(selection, list.after.as_ref())
                    .map(|row| row.map(|(key, record)| (None, key, record))),
            ),
            None => {
                let rows = view.candidates(selection, &list.filter, list.after.as_ref(), list.limit);
                Box::new(rows.map_err(refusal::of)?.map(|row| row.map(|(key, record)| (None, key, record))))
            }
            Some(find) => {
                let rows = view.find(&find.query, selection, find.after.clone()).map_err(refusal::of)?;
                Box::new(rows.map(|row| row.map(|(value, key, record)| (Some(value), key, record))))
            }
        };
        let damaged =
            if is_of_names { self.files.damaged_among(&list.selection) } else { Default::default() };
        let rows = rows.filter(|row| !row.as_ref().is_ok_and(|(_, key, _)| damaged.contains(key)));
        let evaluator = Evaluator::new(&list.filter, &list.aggregates);
        let pointers = list.pointers_into_stored();
        let rows = rows.map(|row| {
            let (value, key, mut record) = row?;
            if let Some(rule) = series.as_ref().filter(|rule| list.evaluates() && rule.is_series(&key))
                && let Some(newest) = newest_of::<R>(view, &key, false)?
            {
                let expires_unix_ms = rule.expires_unix_ms(&newest.key).unwrap_or_default();
                record = Record { time: newest.time, expires_unix_ms, ..newest.record };
            }
            let reads_fields = !pointers.is_empty() && record.value.encoding != Value::NONE_ENCODING;
            let terms = match reads_fields.then(|| decoder(&key)).flatten() {
                Some(decoder) => {
                    decoder.fields(&record.value.payload, &pointers).map(|it| evaluator.evaluate(&it))
                }
                None => Ok(evaluator.evaluate(&record.value)),
            };
            let is_sent = matches!(terms, Ok(Some(_))) && !list.count_only;
            let row = is_sent.then(|| self.row(plane, &key, record, list));
            Ok((((value, key), terms), row))
        });
        // Parsing stays on one thread, which checks the deadline after each value and leaves the other
        // processors to writes. Packs leave too little work for a second thread.
        let mut sender = RowSender::new(&self.encoder, plane, replies);
        let page = if list.evaluates() || list.in_packs {
            self.send_rows(rows, list, &mut sender, deadline)
        } else {
            let size_of =
                |row: &crate::Result<Examined>| row.iter().flat_map(|(_, row)| row).map(Row::size).sum();
            std::thread::scope(|scope| {
                self.send_rows(ReadAhead::new(scope, rows, size_of), list, &mut sender, deadline)
            })
        };
        Ok(page?.filter(|_| sender.flush()))
    }

    fn send_rows(
        &self,
        rows: impl Iterator<Item = crate::Result<Examined>>,
        list: &ListRead,
        sender: &mut RowSender<'_>,
        deadline: R::Instant,
    ) -> Result<Option<Summary>, Refusal> {
        // A caller that pages gets a cursor in time, however few keys match.
        let (start, may_end_early) =
            (R::Instant::now(), list.evaluates() && list.end && list.limit.is_some());
        let halfway = may_end_early.then(|| start + (deadline.max(start) - start) / 2);
        let (mut page, mut last) = (Summary::default(), None);
        let mut bytes = 0;
        let is_cheap = list.in_packs && !list.evaluates() && list.find.is_none();
        let (mut now, mut next_check) = (start, 0);
        for row in rows {
            let ((position, terms), row) = row.map_err(refusal::of)?;
            let (is_undecodable, terms) = (terms.is_err(), terms.unwrap_or_default());
            // After a full page, the search for another match decides whether the END record has a cursor.
            let is_full =
                list.limit.is_some_and(|limit| page.count >= limit) && (terms.is_some() || !list.end);
            bytes += row.as_ref().map_or(0, |row| (row.size() + KEY_BYTES) as u64);
            let checks = !is_cheap || bytes >= next_check;
            if checks {
                (now, next_check) = (R::Instant::now(), bytes + BYTES_PER_CHECK);
            }
            let is_too_large = page.count > 0 && list.selection.page_bytes().is_some_and(|most| bytes > most);
            if is_full || is_too_large || (last.is_some() && halfway.is_some_and(|halfway| now > halfway)) {
                return Ok(Some(Summary { next: last, ..page }));
            }
            if checks && self.stop.is_cancelled() {
                return Err(Refusal::new(Code::Unavailable, "shard is closing"));
            }
            if now > deadline {
                return Err(Refusal::new(Code::Timeout, "list timed out"));
            }
            if row.is_some_and(|row| !sender.send(row)) {
                return Ok(None);
            }
            if let Some(terms) = terms {
                page.count += 1;
                page.totals.add(terms);
                page.indexed.extend(position.0.as_ref().filter(|_| list.indexed).cloned().map(Indexed));
            }
            page.undecodable += u64::from(is_undecodable);
            last = Some(position);
        }
        Ok(Some(page))
    }
}
