//! The errors that replace the backlog of a slow client. zenoh ends the queries of a lost connection as if they were
//! complete. The error is zenoh's own for a reply that is late, so every client knows it.

use std::collections::BTreeSet;
use std::io;

use zenoh_codec::{RCodec, Zenoh080};
use zenoh_protocol::common::imsg;
use zenoh_protocol::core::{Priority, Reliability, WireExpr};
use zenoh_protocol::network::{NetworkBody, RequestId, Response, id, response};
use zenoh_protocol::transport::{Frame, TransportBody, TransportSn, frame};
use zenoh_protocol::zenoh::ResponseBody;

use super::batch::{Batch, Format, invalid};

/// The most queries that get an error, so that the errors need no share of the budget.
const MAX_QUERIES: usize = 2_048;

/// Returns the query whose reply begins with this fragment.
pub(super) fn query_of(mut first_fragment: &[u8]) -> Option<RequestId> {
    first_fragment.split_off_first().filter(|header| imsg::mid(**header) == id::RESPONSE)?;
    Zenoh080::new().read(&mut first_fragment).ok()
}

/// Returns the batches that replace the `discarded` ones of a priority. `partial` has a reply that may be partly sent.
pub(super) fn errors(
    discarded: impl IntoIterator<Item = Vec<u8>>,
    partial: Option<RequestId>,
    format: Format,
) -> io::Result<Vec<u8>> {
    let mut queries = BTreeSet::from_iter(partial);
    let mut first: Option<(TransportSn, Priority)> = None;
    for chunk in discarded {
        let mut unread = chunk.as_slice();
        while let Some(batch) = Batch::take(&mut unread, format)?.filter(|_| queries.len() < MAX_QUERIES) {
            for body in batch.decode()? {
                first = first.or(collect(body, &mut queries).map(|sn| (sn, batch.priority)));
            }
        }
    }
    let mut batches = Vec::new();
    let Some((mut sn, priority)) = first else { return Ok(batches) };
    for rid in queries.into_iter().take(MAX_QUERIES) {
        let frame = Frame {
            reliability: Reliability::Reliable,
            sn,
            ext_qos: frame::ext::QoSType::new(priority),
            payload: vec![NetworkBody::Response(timeout(rid)?).into()],
        };
        format.write(TransportBody::Frame(frame), &mut batches)?;
        sn = sn.wrapping_add(1) & format.sn_mask;
    }
    Ok(batches)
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
