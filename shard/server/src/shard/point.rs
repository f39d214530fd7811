//! Point reads: the value of one key.

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::refusal::not_found;
use odgm_shard_protocol::protocol::{Code, Plane};
use odgm_transport::session::{Query, Sample};

use super::handler::RequestHandler;
use super::refusal;
use super::request::PointRead;
use super::transfer::reply_to;
use crate::containment::planted_panic;
use crate::ntp::unix_ms;
use crate::runtime::Runtime;
use crate::state::{ObjectView, Record};

impl<R: Runtime> RequestHandler<R> {
    /// Builds the reply for a key that has a value.
    pub(super) fn record_reply(
        &self,
        plane: Plane,
        key: &ObjectKey,
        record: Record,
        keys_only: bool,
    ) -> Sample {
        planted_panic("reading", key.object.as_str());
        if keys_only {
            self.encoder.record_key(plane, key, record)
        } else {
            self.encoder.record(plane, key, record)
        }
    }

    /// Reads a chunk for a download. The source of a mirror does not know of it, and may delete its version.
    fn chunk(&self, view: &ObjectView, key: &ObjectKey, started_at: u64) -> crate::Result<Option<Record>> {
        let found = view.get(key)?;
        if !view.belongs_to_mirror(&key.object)? {
            return Ok(found);
        }
        let held = self.views.download((key.object.clone(), started_at), self.state.view(), R::uptime());
        if found.is_some() { Ok(found) } else { held.get(key) }
    }

    /// Serves a single-key read from a view. May block on disk I/O.
    pub(super) fn answer_point(&self, view: &ObjectView, plane: Plane, point: &PointRead, query: Query) {
        let download = self.files.note_read(&point.key, query.attachment.as_deref(), R::uptime);
        let found = match &point.transfer {
            Some(transfer) => {
                self.send_delta(view, &point.key, transfer, &query).map(|payload| reply_to(&query, payload))
            }
            None => {
                let read = || if point.keys_only { view.describe(&point.key) } else { view.get(&point.key) };
                let value = || {
                    let record = download.map_or_else(read, |at| self.chunk(view, &point.key, at))?;
                    Ok(record.map(|record| self.record_reply(plane, &point.key, record, point.keys_only)))
                };
                match self
                    .newest_sample(view, plane, point)
                    .and_then(|sample| sample.map_or_else(value, |it| Ok(Some(it))))
                {
                    Ok(Some(sample)) => Ok(sample),
                    Ok(None) if point.missing_empty => return drop(query),
                    Ok(None) => match view.head(&point.key.object) {
                        Ok(head) => {
                            let absent = not_found(head.map_or(0, |head| head.entries));
                            Err(match self.order.dropped_at(&point.key) {
                                Some(time) => absent.with("dropped_unix_ms", unix_ms(time)),
                                None => absent,
                            })
                        }
                        Err(error) => Err(refusal::of(error)),
                    },
                    Err(error) => {
                        let refused = refusal::of(error);
                        if refused.code == Code::Internal {
                            self.files.note_damage(&point.key);
                        }
                        Err(refused)
                    }
                }
            }
        };
        match found {
            Ok(sample) => {
                if !query.has_room(sample.size()) {
                    let busy = refusal::busy("too many large replies are waiting for their callers");
                    return self.refuse(plane, query, busy);
                }
                self.metrics.reads_ok(plane).increment(1);
                query.respond(Ok(sample));
            }
            Err(refused) => self.refuse(plane, query, refused),
        }
    }
}
