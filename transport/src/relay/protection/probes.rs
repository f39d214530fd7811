//! Round trips to a peer or router, by a query that no queryable matches.
//!
//! The answer to a probe of the lowest priority proves that the other end has processed every earlier declaration, and
//! that the messages which it had queued by then have arrived. The relay removes the answer, because zenoh does not know
//! the query.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;
use zenoh_protocol::core::{CongestionControl, Priority, ZenohIdProto};
use zenoh_protocol::network::{NetworkBody, NetworkMessage, Request, RequestId, request};
use zenoh_protocol::transport::TransportBody;
use zenoh_protocol::zenoh::{Query, RequestBody};

use super::batch::{Batch, Format};
use crate::unpoisoned::Unpoisoned;

/// The ids of probes begin after this one, far from those of zenoh's own queries.
const FIRST_ID: RequestId = RequestId::MAX >> 1;

/// The probes of all relayed sessions.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<HashMap<ZenohIdProto, Weak<Probed>>>);

impl Probes {
    /// Returns the state of a session, which all its connections share.
    pub(super) fn connect(&self, id: ZenohIdProto) -> Arc<Probed> {
        let mut all = self.0.lock().unpoisoned();
        all.retain(|_, probed| probed.strong_count() > 0);
        all.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let ids = watch::Sender::new(Ids { sent: FIRST_ID, answered: FIRST_ID });
            let probed = Arc::new(Probed { sending: Mutex::default(), ids });
            all.insert(id, Arc::downgrade(&probed));
            probed
        })
    }

    /// Passes a probe to `send`. The future completes when the session has answered or disconnected. Returns `None` if its
    /// connection bypasses the relay.
    pub(crate) fn send(
        &self,
        id: ZenohIdProto,
        priority: Priority,
        send: impl FnOnce(NetworkMessage),
    ) -> Option<impl Future<Output = ()> + Send + 'static> {
        let probed = self.0.lock().unpoisoned().get(&id)?.upgrade()?;
        let _in_order = probed.sending.lock().unpoisoned();
        probed.ids.send_modify(|ids| ids.sent = ids.sent.saturating_add(1));
        let (sent, mut ids) = (probed.ids.borrow().sent, probed.ids.subscribe());
        // Dropping a probe is safe, whereas a blocked one would close a congested connection.
        let ext_qos = request::ext::QoSType::new(priority, CongestionControl::Drop, true);
        send(NetworkBody::Request(Request { ext_qos, ..query(sent, "@odgm-probe") }).into());
        Some(async move { drop(ids.wait_for(|ids| ids.answered >= sent).await) })
    }
}

#[derive(Debug)]
pub(super) struct Probed {
    sending: Mutex<()>,
    ids: watch::Sender<Ids>,
}

/// The newest probes.
#[derive(Debug)]
struct Ids {
    sent: RequestId,
    answered: RequestId,
}

impl Probed {
    /// Returns whether a message is the answer to a probe, and records it.
    pub(super) fn take_answer(&self, message: &NetworkBody) -> bool {
        let NetworkBody::ResponseFinal(end) = message else { return false };
        self.ids.send_if_modified(|ids| {
            let is_answer = ids.answered < end.rid && end.rid <= ids.sent;
            if is_answer {
                ids.answered = end.rid;
            }
            is_answer
        })
    }

    /// Returns the batches that replace one with answers. Decodes it only while a probe is unanswered.
    pub(super) fn without_answers(&self, batch: &Batch<'_>, format: Format) -> io::Result<Option<Vec<u8>>> {
        let is_waiting = |ids: &Ids| ids.answered < ids.sent;
        if !is_waiting(&self.ids.borrow()) {
            return Ok(None);
        }
        let (mut bodies, mut has_answer) = (batch.decode()?, false);
        bodies.retain_mut(|body| {
            let TransportBody::Frame(frame) = body else { return true };
            let messages = frame.payload.len();
            frame.payload.retain(|message| !self.take_answer(&message.body));
            has_answer |= frame.payload.len() < messages;
            // A receiver accepts gaps in the sequence numbers of frames.
            !frame.payload.is_empty()
        });
        if !has_answer {
            return Ok(None);
        }
        let mut batches = Vec::new();
        bodies.into_iter().try_for_each(|body| format.write(body, &mut batches))?;
        Ok(Some(batches))
    }
}

/// Returns a query without parameters.
pub(super) fn query(id: RequestId, key: &'static str) -> Request {
    Request {
        id,
        wire_expr: key.into(),
        ext_qos: request::ext::QoSType::REQUEST,
        ext_tstamp: None,
        ext_nodeid: request::ext::NodeIdType::DEFAULT,
        ext_target: request::ext::QueryTarget::DEFAULT,
        ext_budget: None,
        ext_timeout: None,
        ext_ts_stack: None,
        payload: RequestBody::Query(Query::default()),
    }
}
