//! Reads the samples of a [series](odgm_shard_protocol::model::series), and seeks past those that a result does not
//! depend on. Times are NTP64.

use std::ops::{Bound, Range};

use bytes::Bytes;
use odgm_shard_protocol::model::series::{MAX_AHEAD_MS, Thinning, name, time_of};
use odgm_shard_protocol::model::{Accumulator, Aggregates, Evaluator, Filter, Number, Record, Selection};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_storage::data::{Direction, Keyspace, RowStart};
use serde::Serialize;

use super::layout::{self, Row};
use super::view::ObjectView;
use crate::Result;
use crate::ntp::ntp64_ms;
use crate::ros::Decoder;

/// Maximum number of samples to read through instead of seeking twice.
const JUMP_SAMPLES: usize = 64;

/// A stored sample, or the result of an interval with the key of its last sample.
#[derive(Debug)]
pub struct Sample {
    pub time: u64,
    pub key: ObjectKey,
    pub record: Record,
}

pub type Samples<'a> = Box<dyn Iterator<Item = Result<Sample>> + Send + 'a>;

/// Reads the selected samples of one object.
#[derive(Clone, Copy)]
pub struct SampleReader<'a> {
    pub view: &'a ObjectView,
    pub selection: &'a Selection,
    pub after: Option<&'a ObjectKey>,
    /// Called for each row. An error ends the read.
    pub check: &'a (dyn Fn() -> Result<()> + Sync),
}

impl std::fmt::Debug for SampleReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SampleReader").finish_non_exhaustive()
    }
}

/// The numbers in one interval.
#[derive(Serialize)]
struct Summary {
    count: u64,
    min: Option<Number>,
    max: Option<Number>,
    mean: Option<f64>,
    /// The number of ROS messages that do not match their type.
    #[serde(skip_serializing_if = "Option::is_none")]
    undecodable: Option<u64>,
}

/// Selects all entries of an object.
pub fn entries_of(object: &ObjectId) -> Selection {
    Selection::new([vec![object.as_str(), "*"]])
}

impl ObjectView {
    /// Iterates over the ids from `first` on that have rows, without reading their entries.
    pub fn ids_from<'a>(&'a self, first: &str) -> impl Iterator<Item = Result<ObjectId>> + use<'a> {
        let mut from = Bytes::copy_from_slice(first.as_bytes());
        let mut next = move || -> Result<Option<ObjectId>> {
            let start = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from.clone()) };
            let mut rows =
                self.healthy()?.scan_starts(Keyspace::Data, start, Bound::Unbounded, Direction::Forward);
            let Some((key, _)) = rows.next().transpose()? else { return Ok(None) };
            let (Row::Head(object) | Row::Key(ObjectKey { object, .. })) = layout::parse_row(&key)?;
            from = layout::object_end(&object);
            Ok(Some(object))
        };
        std::iter::from_fn(move || next().transpose())
    }
}

impl<'a> SampleReader<'a> {
    pub fn new(view: &'a ObjectView, selection: &'a Selection) -> Self {
        SampleReader { view, selection, after: None, check: &|| Ok(()) }
    }

    /// Returns the results in a range, oldest first, and thinned out if the selection asks for that.
    pub fn read(self, times: Range<u64>) -> Result<Samples<'a>> {
        self.read_decoding(times, None)
    }

    /// Like [`SampleReader::read`]. With a decoder, a summary reads the fields of ROS messages.
    pub fn read_decoding(self, times: Range<u64>, decoder: Option<Decoder<'a>>) -> Result<Samples<'a>> {
        match self.selection.thinning() {
            Some(thinning) => self.thin(times, thinning, decoder),
            None => self.scan(times, Direction::Forward),
        }
    }

    /// Returns the range of the newest `count` results. Samples from the future count only if there are too few others.
    pub fn newest(self, count: usize, now: u64) -> Result<Range<u64>> {
        for stop in [now.saturating_add(ntp64_ms(MAX_AHEAD_MS)), u64::MAX] {
            if let Some(start) = self.count_back(stop, count)? {
                return Ok(start..stop);
            }
        }
        Ok(0..u64::MAX)
    }

    /// Returns the time from which there are `count` results before `stop`, or `None` if there are fewer.
    fn count_back(self, stop: u64, count: usize) -> Result<Option<u64>> {
        let mut start = stop;
        let mut samples = self.scan(0..stop, Direction::Backward)?;
        for _ in 0..count {
            let Some(sample) = samples.next().transpose()? else { return Ok(None) };
            start = sample.time;
            if let Some(thinning) = self.selection.thinning() {
                start = thinning.interval(start).start;
                samples = self.scan(0..start, Direction::Backward)?;
            }
        }
        Ok(Some(start))
    }

    pub fn scan(self, times: Range<u64>, direction: Direction) -> Result<Samples<'a>> {
        let SampleReader { view, selection, after, check } = self;
        let (data, visibility) = (view.healthy()?, &view.visibility);
        let nothing: Samples<'a> = Box::new(std::iter::empty());
        let Some(Ok(object)) = selection.object().map(ObjectId::parse) else { return Ok(nothing) };
        let Some(own) = layout::read_head_row(data, &object)? else { return Ok(nothing) };
        let bound = |name: &str| layout::entries_from(&object, name);
        let starts =
            selection.entries().start.as_deref().map(bound).into_iter().chain(after.map(layout::value_key));
        let from = starts.fold(bound(name(times.start).as_str()), Ord::max);
        let stops = selection.entries().stop.as_deref().map(bound).into_iter();
        let to = stops.fold(bound(name(times.end).as_str()), Ord::min);
        if from >= to || visibility.object_has_expired(data, &object, &own)? {
            return Ok(nothing);
        }
        let (head, deletion) = (own.head, visibility.deletion(data, &object)?);
        let sample = move |row: odgm_storage::Result<(Bytes, RowStart)>| -> Result<Option<Sample>> {
            check()?;
            let (key, row) = row?;
            let Row::Key(key) = layout::parse_row(&key)? else { return Ok(None) };
            let (mut stored, summary) = layout::decode_start(&row)?;
            let is_wanted = after != Some(&key)
                && selection.contains(&key)
                && !visibility.hides(deletion.as_ref(), &key, summary);
            if is_wanted && selection.has_payloads() {
                stored = layout::complete(data, &key, &row, stored)?;
            }
            Ok(time_of(&key).filter(|_| is_wanted).map(|time| Sample {
                time,
                key,
                record: head.record(stored),
            }))
        };
        let rows = data.scan_starts(Keyspace::Data, Bound::Included(from), Bound::Excluded(to), direction);
        Ok(Box::new(rows.filter_map(move |row| sample(row).transpose())))
    }

    fn thin(
        self,
        times: Range<u64>,
        thinning: &'a Thinning,
        decoder: Option<Decoder<'a>>,
    ) -> Result<Samples<'a>> {
        let (filter, aggregates) =
            (Filter::default(), Aggregates { sum: thinning.of.clone(), ..Aggregates::default() });
        let stop = times.end;
        let mut samples = self.scan(times, Direction::Forward)?.peekable();
        let mut next = move || -> Result<Option<Sample>> {
            let Some(mut last) = samples.next().transpose()? else { return Ok(None) };
            let interval = thinning.interval(last.time);
            let evaluator = thinning.of.as_ref().map(|_| Evaluator::new(&filter, &aggregates));
            let (mut count, mut totals) = (0, Accumulator::default());
            let mut undecodable = None;
            for read in 1_usize.. {
                if read == JUMP_SAMPLES && evaluator.is_none() {
                    samples = self.scan(interval.end..stop, Direction::Forward)?.peekable();
                    return self
                        .scan(last.time..interval.end.min(stop), Direction::Backward)?
                        .next()
                        .transpose();
                }
                let number_in = |value: &Value| evaluator.as_ref()?.evaluate(value)?[0];
                let number = match decoder.as_ref().zip(thinning.of.as_ref()) {
                    None => number_in(&last.record.value),
                    Some((decoder, of)) => {
                        let fields = decoder.fields(&last.record.value.payload, &[of.as_str()]);
                        let fields = fields.inspect_err(|_| *undecodable.get_or_insert(0) += 1);
                        fields.ok().and_then(|fields| number_in(&fields))
                    }
                };
                count += u64::from(number.is_some());
                totals.add([number; 3]);
                match samples.next_if(|row| !row.as_ref().is_ok_and(|next| next.time >= interval.end)) {
                    Some(row) => last = row?,
                    None => break,
                }
            }
            if evaluator.is_some() {
                let [sum, min, max] = totals.result();
                let mean = sum.filter(|_| count > 0).map(|sum| sum.as_f64() / count as f64);
                let payload = serde_json::to_vec(&Summary { count, min, max, mean, undecodable })
                    .expect("numbers are valid JSON")
                    .into();
                last.record.value =
                    Value { payload, encoding: "application/json".to_owned(), attachment: None };
                last.time = interval.start;
            }
            Ok(Some(last))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }
}
