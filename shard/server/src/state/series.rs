//! Reads the samples of a [series](odgm_shard_protocol::model::series).

use std::ops::Bound;

use odgm_shard_protocol::model::series::{Thinning, time_of};
use odgm_shard_protocol::model::{Accumulator, Aggregates, Evaluator, Filter, Number, Record, Selection};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_storage::data::{Direction, Keyspace};
use serde::Serialize;

use super::layout::{self, Row};
use super::view::{ObjectView, Records};
use crate::Result;

/// The numbers in one interval.
#[derive(Serialize)]
struct Summary {
    count: u64,
    min: Option<Number>,
    max: Option<Number>,
    mean: Option<f64>,
}

impl ObjectView {
    /// Lists the selected samples of one object with their own times. A thinned result has the key of the last
    /// sample of its interval. `check` is called for each sample, and may end the list with an error.
    pub(crate) fn samples<'a>(
        &'a self,
        selection: &'a Selection,
        after: Option<&ObjectKey>,
        check: impl Fn() -> Result<()> + Send + 'a,
    ) -> Records<'a> {
        let sample = move |row: Result<(ObjectKey, Record)>| {
            let (key, record) = check().and(row)?;
            Ok(time_of(&key).map(|time| (key, Record { time, ..record })))
        };
        let samples = Box::new(self.list(selection, after).filter_map(move |row| sample(row).transpose()));
        match selection.thinning() {
            Some(thinning) => thin(samples, thinning),
            None => samples,
        }
    }

    /// Returns the time from which an object has at most `count` samples.
    pub(crate) fn start_of_newest(&self, object: &ObjectId, count: usize) -> Result<u64> {
        let (from, to) =
            (Bound::Included(layout::entries_from(object, "")), Bound::Excluded(layout::object_end(object)));
        let (mut start, mut left) = (u64::MAX, count);
        let mut rows = self.healthy()?.scan(Keyspace::Data, from, to, Direction::Backward);
        while left > 0
            && let Some(row) = rows.next()
        {
            if let Row::Key(key) = layout::parse_row(&row?.0)?
                && let Some(time) = time_of(&key)
            {
                (start, left) = (time, left - 1);
            }
        }
        Ok(start)
    }
}

fn thin<'a>(samples: Records<'a>, thinning: &'a Thinning) -> Records<'a> {
    let (filter, aggregates) =
        (Filter::default(), Aggregates { sum: thinning.of.clone(), ..Aggregates::default() });
    let mut samples = samples.peekable();
    let mut next = move || {
        let Some((mut key, mut last)) = samples.next().transpose()? else { return Ok(None) };
        let interval = thinning.interval(last.time);
        let evaluator = thinning.of.as_ref().map(|_| Evaluator::new(&filter, &aggregates));
        let (mut count, mut totals) = (0, Accumulator::default());
        loop {
            let number = evaluator.as_ref().and_then(|evaluator| evaluator.evaluate(&last.value)?[0]);
            count += u64::from(number.is_some());
            totals.add([number; 3]);
            match samples.next_if(|row| !row.as_ref().is_ok_and(|(_, next)| next.time >= interval.end)) {
                Some(row) => (key, last) = row?,
                None => break,
            }
        }
        if evaluator.is_some() {
            let [sum, min, max] = totals.result();
            let mean = sum.filter(|_| count > 0).map(|sum| sum.as_f64() / count as f64);
            let payload = serde_json::to_vec(&Summary { count, min, max, mean })
                .expect("numbers are valid JSON")
                .into();
            (last.value, last.time) = (
                Value { payload, encoding: "application/json".to_owned(), attachment: None },
                interval.start,
            );
        }
        Ok(Some((key, last)))
    };
    Box::new(std::iter::from_fn(move || next().transpose()))
}
