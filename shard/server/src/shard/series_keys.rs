//! The object of a series stands for its samples: a put adds one, and a get, a filter or a total reads the newest.

use std::sync::atomic::Ordering;

use odgm_shard_protocol::model::file::{FILE_ENCODING, UPLOAD_ENCODING};
use odgm_shard_protocol::model::series::{self, Mark};
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::{Code, CommandRequest, Plane, Refusal};
use odgm_transport::session::Sample;

use super::handler::RequestHandler;
use super::request::PointRead;
use crate::cluster::program::NAMED_SAMPLES;
use crate::runtime::Runtime;
use crate::state::series::{self as samples, SampleReader, entries_of};
use crate::state::{CheckKind, Condition, ObjectView, Operation, Record, Step};

impl<R: Runtime> RequestHandler<R> {
    /// Turns the puts on series into those of samples, and rejects what only an ordinary value supports.
    pub(super) fn name_samples(&self, operation: &mut Operation) -> Result<(), Refusal> {
        let rule = self.series.rule().filter(|_| self.formats.load(Ordering::Relaxed) >= NAMED_SAMPLES);
        let Some(rule) = rule else { return Ok(()) };
        // A lock or a file may have an id that a capture could have too.
        let is_series =
            |key: &ObjectKey| rule.is_series(key) && !self.has_own_value(key, |head| head.is_lock);
        let lacks_value =
            |key: &ObjectKey| rule.is_series(key) && !self.has_own_value(key, |head| head.entries == 0);
        let is_edit =
            |step: &Step| !matches!(step, Step::Put { .. } | Step::Delete { .. }) && lacks_value(step.key());
        let is_unsupported = match &*operation {
            Operation::Conditional { condition: Condition::Created(_), .. } => false,
            Operation::Increment { key, .. } | Operation::Touch { key, .. } => lacks_value(key),
            Operation::Put { key, condition: Condition::Present, .. } => is_series(key),
            Operation::Conditional { condition: Condition::Present, step } => lacks_value(step.key()),
            Operation::Txn { checks, .. }
                if checks.iter().any(|it| matches!(it.kind, CheckKind::Value(_)) && lacks_value(&it.key)) =>
            {
                true
            }
            other => other.steps().any(is_edit),
        };
        if is_unsupported {
            let message =
                "the key is a series: a put adds a sample, but no command changes or tests the newest one";
            return Err(Refusal::new(Code::Unsupported, message));
        }
        let mut has_sample = false;
        operation.edit_puts(|key, value, ttl_ms| {
            if is_series(key) && ![FILE_ENCODING, UPLOAD_ENCODING].contains(&value.encoding.as_str()) {
                key.entry = Some(series::name(self.series.next_time(R::wall_clock())));
                (*ttl_ms, has_sample) = (Some(Mark::NAMED_ON_ARRIVAL.encode()), true);
            }
        });
        if let (true, Operation::Put { condition: condition @ Condition::Absent, .. }) =
            (has_sample, operation)
        {
            *condition = Condition::Revision(0);
        }
        Ok(())
    }

    /// Returns whether a command copies stored keys as they are. Before cluster format 8, a put gave a series a value of its
    /// own. A sync copies that with a condition and an incarnation, and would take its absence for a delete of the series.
    pub(super) fn is_copy(&self, request: &CommandRequest, parameters: &str) -> bool {
        match &request.command.operation {
            Operation::Put { condition: Condition::Absent, .. } => request.incarnation.is_some(),
            Operation::Put { key, condition: Condition::Revision(_), .. } => {
                request.incarnation.is_some() && self.has_own_value(key, |_| true)
            }
            _ => request.restoring || parameters.split(';').any(|pair| pair == "pack=1"),
        }
    }

    /// Returns the newest sample under the key of the read, if that is a series with samples. May block on disk I/O.
    pub(super) fn newest_sample(
        &self,
        view: &ObjectView,
        plane: Plane,
        point: &PointRead,
    ) -> crate::Result<Option<Sample>> {
        if !self.series.rule().is_some_and(|rule| rule.is_series(&point.key)) {
            return Ok(None);
        }
        let (newest, shard) = (newest_of::<R>(view, &point.key, point.keys_only)?, self.encoder.shard());
        Ok(newest.map(|it| Sample {
            key: self.encoder.keys().object(plane, &shard.collection, shard.partition, &point.key),
            ..self.record_reply(plane, &it.key, Record { time: it.time, ..it.record }, point.keys_only)
        }))
    }

    fn has_own_value(&self, key: &ObjectKey, is_wanted: fn(&crate::state::Head) -> bool) -> bool {
        self.state
            .view()
            .head(&key.object)
            .is_ok_and(|head| head.is_some_and(|head| head.has_value && is_wanted(&head)))
    }
}

/// Returns the newest sample of a series. May block on disk I/O.
pub(super) fn newest_of<R: Runtime>(
    view: &ObjectView,
    key: &ObjectKey,
    keys_only: bool,
) -> crate::Result<Option<samples::Sample>> {
    let selection = entries_of(&key.object);
    let selection = if keys_only { selection.without_payloads() } else { selection };
    let reader = SampleReader::new(view, &selection);
    reader.read(reader.newest(1, R::wall_clock())?)?.next().transpose()
}
