//! The batches that a client has yet to read. Sends nothing and reads no clock.
//!
//! zenoh waits for a client that reads quickly, so its replies can have any size. For a slower one, the backlog takes
//! what zenoh sends, and does what zenoh's own queue would: it sends by priority, and drops the samples that allow it.
//!
//! Upstream cause: `route_send_response` and `route_data` (zenoh, net/routing/dispatcher) wait for the queue of the
//! receiver on the task that reads from the sender. If that is another node, all its messages wait.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use zenoh_codec::{RCodec, Zenoh080Condition, Zenoh080Header};
use zenoh_protocol::common::{iext, imsg};
use zenoh_protocol::core::{CongestionControl, Priority, Reliability, WireExpr};
use zenoh_protocol::network::{NetworkBody, NetworkMessageExt, RequestId, id, push};
use zenoh_protocol::transport::TransportBody;

use super::batch::{Batch, Format};
use super::farewell::{self, Farewell};
use crate::bandwidth::USUAL_BITS_PER_SECOND;

/// The bytes of one priority beyond which samples are dropped, as in zenoh's own queue.
const QUEUE_BYTES: usize = 512 << 10;
/// The same limit during a burst, as in the kernel's largest send buffer.
pub(super) const BURST_BYTES: usize = 4 << 20;
/// The age of a backlog at which it no longer counts as a burst.
const BURST_TIME: Duration = Duration::from_secs(2);
/// The longest time for which zenoh waits for a quick client that has stopped reading.
const MAX_WAIT: Duration = Duration::from_millis(200);
/// Small batches are joined up to this size.
const CHUNK_BYTES: usize = 32 << 10;

pub(super) struct Backlog {
    format: Format,
    queues: [Queue; Priority::NUM],
    bytes: usize,
    /// When the backlog was last empty.
    began: Duration,
    /// zenoh waits for the client until this time. Each byte that the client reads extends it.
    waits_until: Duration,
    /// The size to which the backlog may grow until then.
    level: usize,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<BytesMut>,
    bytes: usize,
    /// Whether the rest of a fragmented message is dropped; `None` between messages.
    drops_fragments: Option<bool>,
    /// The query that the last fragmented message replies to.
    last_query: Option<RequestId>,
}

impl Backlog {
    pub(super) fn new(format: Format) -> Self {
        let (queues, began, waits_until) = Default::default();
        Backlog { format, queues, bytes: 0, began, waits_until, level: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether zenoh should wait, because the client reads quickly enough.
    pub(super) fn makes_zenoh_wait(&self, now: Duration) -> bool {
        now < self.waits_until && self.bytes > self.level.max(QUEUE_BYTES)
    }

    /// Returns whether samples of this priority are dropped now.
    pub(super) fn is_congested(&self, priority: Priority, allows_bursts: bool, now: Duration) -> bool {
        let limit = if allows_bursts && now < self.began + BURST_TIME { BURST_BYTES } else { QUEUE_BYTES };
        now >= self.waits_until && self.queues[priority as usize].bytes > limit
    }

    pub(super) fn push_all(
        &mut self,
        mut batches: &[u8],
        drops_samples: bool,
        now: Duration,
    ) -> io::Result<()> {
        while let Some(batch) = Batch::take(&mut batches, self.format)? {
            self.push(&batch, drops_samples, now)?;
        }
        Ok(())
    }

    pub(super) fn push(&mut self, batch: &Batch<'_>, drops_samples: bool, now: Duration) -> io::Result<()> {
        let queue = &mut self.queues[batch.priority as usize];
        let continued = queue.drops_fragments.take();
        let mut kept = Vec::new();
        let bytes = if let Some((header, payload)) = batch.fragment() {
            let continued = continued.filter(|_| header.ext_first.is_none());
            if continued.is_none() {
                queue.last_query = farewell::query_of(payload);
            }
            let is_dropped = continued.unwrap_or_else(|| {
                drops_samples
                    && congestion_control(payload).is_some_and(|it| may_drop(header.reliability, it))
            });
            queue.drops_fragments = (header.more && header.ext_drop.is_none()).then_some(is_dropped);
            if is_dropped { &[] } else { batch.bytes }
        } else if drops_samples && let Some(rest) = without_samples(batch.decode()?) {
            for body in rest {
                self.format.write(body, &mut kept)?;
            }
            &kept
        } else {
            batch.bytes
        };
        match queue.chunks.back_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if last.len() + bytes.len() <= CHUNK_BYTES => last.extend_from_slice(bytes),
            _ => queue.chunks.push_back(chunk_of(bytes)),
        }
        if self.bytes == 0 {
            self.began = now;
        }
        queue.bytes += bytes.len();
        self.bytes += bytes.len();
        if now >= self.waits_until {
            self.level = self.bytes;
        }
        Ok(())
    }

    /// Removes the batches to send next. Call it when the previous ones are sent.
    pub(super) fn pop(&mut self, now: Duration) -> Option<Bytes> {
        let queue = self.queues.iter_mut().find(|queue| queue.bytes > 0)?;
        let chunk = queue.chunks.pop_front()?;
        queue.bytes -= chunk.len();
        self.bytes -= chunk.len();
        // zenoh continues at half the client's rate while an earlier backlog shrinks.
        self.level = if self.bytes == 0 { 0 } else { self.level.saturating_sub(chunk.len() / 2) };
        let earned = Duration::from_micros(chunk.len() as u64 * 8_000_000 / USUAL_BITS_PER_SECOND);
        self.waits_until = (self.waits_until.max(now) + earned).min(now + MAX_WAIT);
        Some(chunk.freeze())
    }

    /// Discards the backlog, and fails each query that loses a reply, including one that may be partly sent.
    pub(super) fn into_farewell(self) -> io::Result<Farewell> {
        let mut farewell = Farewell::default();
        for queue in self.queues {
            farewell.fail(queue.last_query);
            queue.chunks.into_iter().try_for_each(|chunk| farewell.discard(&chunk, self.format))?;
        }
        Ok(farewell)
    }
}

/// rustls copies each record to 5 bytes after the start of an allocation. On AMD processors, that copy is several times
/// slower if its source has nearly the same offset within a page, so a large chunk starts at another.
fn chunk_of(bytes: &[u8]) -> BytesMut {
    let offset = if bytes.len() > 8 << 10 { 256 } else { 0 };
    let mut chunk = BytesMut::with_capacity(offset + bytes.len());
    chunk.resize(offset, 0);
    chunk.extend_from_slice(bytes);
    chunk.advance(offset);
    chunk
}

fn may_drop(reliability: Reliability, congestion: CongestionControl) -> bool {
    reliability == Reliability::BestEffort || congestion != CongestionControl::Block
}

/// Returns `None` if no message may be dropped, so that the batch stays compressed.
fn without_samples(mut bodies: Vec<TransportBody>) -> Option<Vec<TransportBody>> {
    let mut dropped = 0;
    bodies.retain_mut(|body| {
        let TransportBody::Frame(frame) = body else { return true };
        let samples = frame.payload.extract_if(.., |message| {
            matches!(message.body, NetworkBody::Push(_))
                && may_drop(frame.reliability, message.congestion_control())
        });
        dropped += samples.count();
        !frame.payload.is_empty()
    });
    (dropped > 0).then_some(bodies)
}

/// Reads the congestion control from the first fragment of a sample. Returns `None` for other messages.
fn congestion_control(mut unread: &[u8]) -> Option<CongestionControl> {
    let header = *unread.split_off_first().filter(|header| imsg::mid(**header) == id::PUSH)?;
    let _key: WireExpr<'_> =
        Zenoh080Condition::new(imsg::has_flag(header, push::flag::N)).read(&mut unread).ok()?;
    // The quality of service is the first extension, unless it is the default.
    let extension = *unread.split_off_first()?;
    if !imsg::has_flag(header, push::flag::Z) || iext::eid(extension) != push::ext::QoS::ID {
        return Some(push::ext::QoSType::DEFAULT.get_congestion_control());
    }
    let (qos, _): (push::ext::QoSType, bool) = Zenoh080Header::new(extension).read(&mut unread).ok()?;
    Some(qos.get_congestion_control())
}
