//! The errors that replace the backlog of a slow client. zenoh ends the queries of a lost connection as if they were
//! complete. The error is zenoh's own for a reply that is late, so every client knows it.
//!
//! The client does not know of its eviction until it has read what was sent before. Its further queries fail too, until it
//! answers a probe behind the first errors.

use std::collections::BTreeSet;
use std::io;

use zenoh_codec::{RCodec, Zenoh080};
use zenoh_protocol::common::imsg;
use zenoh_protocol::core::{Priority, Reliability, WireExpr};
use zenoh_protocol::network::{NetworkBody, RequestId, Response, id, response};
use zenoh_protocol::transport::{Frame, TransportBody, TransportSn, frame};
use zenoh_protocol::zenoh::ResponseBody;

use super::batch::{Batch, Format, invalid};
use super::probes;

/// The most queries that get an error, so that the errors need no share of the budget.
const MAX_QUERIES: usize = 2_048;
/// The id and the key of the probe.
const PROBE: (RequestId, &str) = (RequestId::MAX >> 1, "@odgm-farewell");

/// Returns the query whose reply begins with this fragment.
pub(super) fn query_of(mut first_fragment: &[u8]) -> Option<RequestId> {
    first_fragment.split_off_first().filter(|header| imsg::mid(**header) == id::RESPONSE)?;
    Zenoh080::new().read(&mut first_fragment).ok()
}

#[derive(Default)]
pub(super) struct Farewell {
    /// The next sequence number of the priority that carries the errors. zenoh's own frames no longer use it.
    channel: Option<(TransportSn, Priority)>,
    queries: BTreeSet<RequestId>,
    unsent: Vec<RequestId>,
    is_probed: bool,
    is_answered: bool,
}

impl Farewell {
    pub(super) fn fail(&mut self, queries: impl IntoIterator<Item = RequestId>) {
        let new = queries
            .into_iter()
            .filter(|query| self.queries.len() < MAX_QUERIES && self.queries.insert(*query));
        self.unsent.extend(new);
    }

    /// Fails the queries that lose replies with these batches. Call it with the backlog first.
    pub(super) fn discard(&mut self, mut batches: &[u8], format: Format) -> io::Result<()> {
        while let Some(batch) = Batch::take(&mut batches, format)? {
            let mut queries = BTreeSet::new();
            for body in batch.decode()? {
                let channel = collect(body, &mut queries).map(|sn| (sn, batch.priority));
                self.channel = self.channel.or(channel);
            }
            self.fail(queries);
        }
        Ok(())
    }

    /// Fails the queries that the client sends.
    pub(super) fn receive(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        for body in batch.decode()? {
            let TransportBody::Frame(frame) = body else { continue };
            for message in frame.payload {
                match message.body {
                    NetworkBody::Request(query) => self.fail([query.id]),
                    NetworkBody::ResponseFinal(end) => self.is_answered |= end.rid == PROBE.0,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Continues from the `backlog`, which was read on another thread.
    pub(super) fn adopt(&mut self, backlog: Farewell) {
        let later = std::mem::replace(self, backlog);
        self.fail(later.queries);
    }

    /// Returns the next batches for the client, or `None` when the connection may close.
    pub(super) fn take(&mut self, format: Format) -> io::Result<Option<Vec<u8>>> {
        let is_done = self.is_answered && self.unsent.is_empty();
        let Some((sn, priority)) = self.channel.as_mut().filter(|_| !is_done) else { return Ok(None) };
        let probe = (!std::mem::replace(&mut self.is_probed, true))
            .then(|| Ok(NetworkBody::Request(probes::query(PROBE.0, PROBE.1))));
        let mut batches = Vec::new();
        for message in
            self.unsent.drain(..).map(|query| timeout(query).map(NetworkBody::Response)).chain(probe)
        {
            let frame = Frame {
                reliability: Reliability::Reliable,
                sn: *sn,
                ext_qos: frame::ext::QoSType::new(*priority),
                payload: vec![message?.into()],
            };
            format.write(TransportBody::Frame(frame), &mut batches)?;
            *sn = sn.wrapping_add(1) & format.sn_mask;
        }
        Ok(Some(batches))
    }
}

/// Adds the queries that a reliable frame or fragment replies to, and returns its sequence number.
fn collect(body: TransportBody, queries: &mut BTreeSet<RequestId>) -> Option<TransportSn> {
    match body {
        TransportBody::Frame(frame) if frame.reliability == Reliability::Reliable => {
            queries.extend(frame.payload.iter().filter_map(|message| match &message.body {
                NetworkBody::Response(reply) => Some(reply.rid),
                NetworkBody::ResponseFinal(end) => Some(end.rid),
                _ => None,
            }));
            Some(frame.sn)
        }
        TransportBody::Fragment(fragment) if fragment.reliability == Reliability::Reliable => {
            queries.extend(fragment.ext_first.and_then(|_| query_of(&fragment.payload)));
            Some(fragment.sn)
        }
        _ => None,
    }
}

fn timeout(rid: RequestId) -> io::Result<Response> {
    // Decoded, because the fields of the type depend on the features of zenoh.
    let encoded = [&[zenoh_protocol::zenoh::id::ERR, 7][..], b"Timeout"].concat();
    let error = Zenoh080::new().read(&mut encoded.as_slice()).map_err(invalid)?;
    Ok(Response {
        rid,
        wire_expr: WireExpr::empty(),
        payload: ResponseBody::Err(error),
        ext_qos: response::ext::QoSType::DEFAULT,
        ext_tstamp: None,
        ext_respid: None,
        ext_ts_stack: None,
    })
}
