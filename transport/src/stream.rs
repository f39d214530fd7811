//! Streams: the receiver pulls ranges of a named object from a peer over the bulk class of the links, in
//! order, in 1 MiB steps with a small window. Nothing is pushed, so a slow receiver costs its peer nothing. A
//! receiver that knows its offset can resume, from the same peer or from another one that has the object.
//!
//! Snapshots travel this way, with the requests of the Raft protocol ([`Pull::with_requests`]).

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::link::{Class, Flow, Links, PeerId};
use crate::timer::BoxFuture;
use crate::{Error, Result};

/// Number of bytes per request; the last request of a stream covers the remainder.
pub const STEP_BYTES: u32 = 1 << 20;

/// Prefix of a range request in the default encoding. No other message of the bulk class may start with it.
pub const RANGE_MAGIC: [u8; 4] = *b"oRg1";

/// A request for a range of a named object, as the server decodes it from [`crate::link::Incoming::payload`].
/// The server must reply with exactly those bytes or refuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeRequest {
    /// The name that the receiver and the server agreed on; opaque here.
    pub name: Bytes,
    /// Offset of the first byte.
    pub offset: u64,
    /// Number of bytes, at most [`STEP_BYTES`].
    pub length: u32,
}

impl RangeRequest {
    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(16 + self.name.len());
        out.put_slice(&RANGE_MAGIC);
        out.put_u64_le(self.offset);
        out.put_u32_le(self.length);
        out.put_slice(&self.name);
        out.freeze()
    }

    /// Decodes a request. Returns `None` if the message is not a range request or exceeds one step.
    pub fn decode(message: &Bytes) -> Option<Self> {
        let mut rest = message.clone();
        if rest.len() < 16 || !rest.starts_with(&RANGE_MAGIC) {
            return None;
        }
        rest.advance(RANGE_MAGIC.len());
        let (offset, length) = (rest.get_u64_le(), rest.get_u32_le());
        (length <= STEP_BYTES).then_some(RangeRequest { name: rest, offset, length })
    }
}

/// Options for pulling an object.
#[derive(Debug, Clone)]
pub struct PullOptions {
    /// The name of the object.
    pub name: Bytes,
    /// The start offset.
    pub offset: u64,
    /// The length of the whole object.
    pub total: u64,
    /// Number of requests in flight at once, at least 1.
    pub window: usize,
    /// Timeout of each request.
    pub timeout: Duration,
}

impl PullOptions {
    /// Returns options to pull the whole object, with 4 requests in flight and a timeout of 5 s each.
    pub fn new(name: Bytes, total: u64) -> Self {
        PullOptions { name, offset: 0, total, window: 4, timeout: Duration::from_secs(5) }
    }
}

/// A pull in progress. The caller requests the next part, on any thread, after storing the previous one. At
/// most `window` parts are buffered in the meantime.
pub struct Pull {
    links: Arc<Links>,
    from: PeerId,
    options: PullOptions,
    flow: Flow,
    encode: Box<dyn Fn(&RangeRequest) -> Bytes + Send>,
    /// Offset up to which data has been requested.
    asked: u64,
    in_flight: VecDeque<(u32, BoxFuture<'static, Result<Bytes>>)>,
}

impl Pull {
    /// Creates a pull that starts at `options.offset`. Nothing is requested before the first [`Pull::next`].
    pub fn new(links: Arc<Links>, from: PeerId, options: PullOptions) -> Self {
        let (flow, encode) = (Class::Bulk.into(), Box::new(RangeRequest::encode));
        Pull { links, from, asked: options.offset, options, flow, encode, in_flight: VecDeque::new() }
    }

    /// Sends the requests in `flow`, encoded by `encode` instead of [`RangeRequest::encode`], for a protocol
    /// that has its own message for a range.
    pub fn with_requests(self, flow: Flow, encode: impl Fn(&RangeRequest) -> Bytes + Send + 'static) -> Self {
        Pull { flow, encode: Box::new(encode), ..self }
    }

    /// Returns the offset up to which parts have been returned, which is where to resume.
    pub fn offset(&self) -> u64 {
        self.options.offset
    }

    /// Returns the next part in order, or `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// As [`Links::request`], and [`Error::Refused`] for a response of the wrong length. After an error, the
    /// next call retries from [`Pull::offset`].
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        self.ask();
        let Some((length, part)) = self.in_flight.front_mut() else { return Ok(None) };
        let length = *length;
        let answer = Pin::new(part).await;
        let answer = answer.and_then(|part| match part.len() == length as usize {
            true => Ok(part),
            false => Err(Error::Refused(format!("received {} bytes instead of {length}", part.len()))),
        });
        match answer {
            Ok(part) => {
                self.in_flight.pop_front();
                self.options.offset += u64::from(length);
                Ok(Some(part))
            }
            Err(error) => {
                self.in_flight.clear();
                self.asked = self.options.offset;
                Err(error)
            }
        }
    }

    fn ask(&mut self) {
        while self.in_flight.len() < self.options.window.max(1) && self.asked < self.options.total {
            let left = self.options.total - self.asked;
            let length = u32::try_from(left).unwrap_or(STEP_BYTES).min(STEP_BYTES);
            let request = RangeRequest { name: self.options.name.clone(), offset: self.asked, length };
            let answer =
                self.links.request(self.from, self.flow, (self.encode)(&request), self.options.timeout);
            self.in_flight.push_back((length, Box::pin(answer)));
            self.asked += u64::from(length);
        }
    }
}

impl fmt::Debug for Pull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pull")
            .field("from", &self.from)
            .field("options", &self.options)
            .field("under_way", &self.in_flight.len())
            .finish_non_exhaustive()
    }
}

/// Pulls the rest of an object into a non-blocking sink. For a blocking sink, drive a [`Pull`] from a thread
/// that may block.
///
/// # Errors
/// Returns the error of the sink or of [`Pull::next`]. The sink has received all preceding data, in order.
pub async fn pull(
    links: Arc<Links>,
    from: PeerId,
    options: PullOptions,
    mut sink: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let mut pull = Pull::new(links, from, options);
    while let Some(part) = pull.next().await? {
        sink(part)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_request_round_trips() {
        let request = RangeRequest { name: Bytes::from_static(b"snap"), offset: 1 << 40, length: STEP_BYTES };
        assert_eq!(RangeRequest::decode(&request.encode()), Some(request));
    }

    #[test]
    fn other_messages_and_oversized_ranges_are_not_range_requests() {
        assert_eq!(RangeRequest::decode(&Bytes::from_static(b"0123456789abcdef")), None);
        assert_eq!(RangeRequest::decode(&Bytes::from_static(b"oRg1")), None);
        let long = RangeRequest { name: Bytes::new(), offset: 0, length: STEP_BYTES + 1 };
        assert_eq!(RangeRequest::decode(&long.encode()), None);
    }
}
