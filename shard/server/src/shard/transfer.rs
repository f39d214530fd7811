//! Serves the [transfers](Transfer) of syncs. A delta is expanded before it is proposed, so the log has only whole values.

use bytes::Bytes;
use odgm_shard_protocol::model::series::Mark;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::limits::{check_encoding, within};
use odgm_shard_protocol::protocol::transfer::{Comparison, DeltaId, Transfer};
use odgm_shard_protocol::protocol::{Code, Refusal, delta};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Query, Sample};

use super::handler::RequestHandler;
use super::refusal;
use crate::runtime::Runtime;
use crate::state::{Condition, ObjectView, Operation};

/// What a delta may have in addition to a payload and an attachment.
const DELTA_OVERHEAD_BYTES: u64 = 1024;

pub(super) fn reply_to(query: &Query, payload: Bytes) -> Sample {
    Sample {
        key: query.key.clone(),
        payload: Some(payload),
        encoding: String::new(),
        attachment: None,
        timestamp: None,
    }
}

impl<R: Runtime> RequestHandler<R> {
    /// Returns the payload of the reply to a get.
    pub(super) fn send_delta(
        &self,
        view: &ObjectView,
        key: &ObjectKey,
        transfer: &Transfer,
        query: &Query,
    ) -> Result<Bytes, Refusal> {
        let held = || self.budget.deltas.lock().unpoisoned();
        let (signature, size) = match *transfer {
            Transfer::Compare(ref signature, size) => (signature, size),
            Transfer::Fetch(id, offset, size) => {
                return held().read(&query.key, id, (offset, size), R::uptime());
            }
            Transfer::Stage(..) | Transfer::Put(_) => return Err(Transfer::invalid()),
        };
        let time = self.state.log_time();
        let mut found = Comparison {
            incarnation: self.encoder.incarnation(),
            reached: view.revision(),
            now_ms: time.unix_ms,
            steps: time.steps,
            ..Comparison::default()
        };
        if let Some(record) = view.get(key)? {
            let delta = signature.delta(&record.value);
            found.revision = record.revision;
            found.written = record.time;
            found.deadline = Mark::decode(key, record.expires_unix_ms).map_or(record.expires_unix_ms, |_| 0);
            found.is_inherited =
                record.time <= self.share.era().map_or(Ok(0), |era| view.inherited_until(era))?;
            found.delta = DeltaId::of(&delta);
            found.first = delta.slice(..size.min(delta.len()));
            if size < delta.len() {
                held().append(&query.key, found.delta, (0, &delta), R::uptime())?;
            }
        }
        Ok(found.encode())
    }

    /// Replaces the delta of a put by its value. Returns the payload of the reply if the put is only a part.
    pub(super) fn receive_delta(
        &self,
        operation: &mut Operation,
        transfer: &Transfer,
        query: &Query,
    ) -> Result<Option<Bytes>, Refusal> {
        let (Operation::Put { key, value, condition, .. }, Transfer::Stage(id, _) | Transfer::Put(id)) =
            (operation, transfer)
        else {
            return Err(Transfer::invalid());
        };
        let limit = self.limits.borrow().value_bytes;
        if id.bytes as u64 > limit.saturating_mul(2).saturating_add(DELTA_OVERHEAD_BYTES) {
            within("the value", id.bytes, limit)?;
        }
        let held = || self.budget.deltas.lock().unpoisoned();
        if let Transfer::Stage(_, offset) = transfer {
            return Ok(Some(
                held().append(&query.key, *id, (*offset, &value.payload), R::uptime())?.to_string().into(),
            ));
        }
        let delta = match value.payload.is_empty() {
            true => held().read(&query.key, *id, (0, id.bytes), R::uptime())?,
            false => value.payload.clone(),
        };
        let view = self.state.view();
        let stored = view.get(key)?;
        let base = stored.as_ref().map_or(&[][..], |record| &record.value.payload);
        let most = usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(base.len() + delta.len());
        *value = match (delta::apply(&delta, base, most), &*condition) {
            (Some(value), _) => value,
            (None, Condition::Revision(wanted)) if view.revision() < *wanted => {
                return Err(refusal::busy("the base of the delta is not applied yet"));
            }
            // The condition can never hold again. Only the state machine knows whether this request has already run.
            (None, Condition::Revision(wanted @ 1..))
                if view.head(&key.object)?.is_none_or(|head| head.revision > *wanted) =>
            {
                Value::default()
            }
            (None, _) => return Err(Refusal::new(Code::NotFound, "the delta does not fit the stored value")),
        };
        within("the value", value.payload.len(), limit)?;
        within("the attachment", value.attachment.as_ref().map_or(0, Bytes::len), limit)?;
        check_encoding(&value.encoding).map(|()| None)
    }
}
