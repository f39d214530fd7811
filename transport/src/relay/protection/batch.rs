//! The batches of an open zenoh connection. Each has a 16-bit length prefix, and messages of one priority.

use std::borrow::Cow;
use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};
use zenoh::internal::buffers::{HasWriter, Reader, ZSlice};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::imsg;
use zenoh_protocol::core::{Bits, Field, Priority, Reliability};
use zenoh_protocol::network::{NetworkBody, NetworkMessage, Push};
use zenoh_protocol::transport::{
    Close, FragmentHeader, FrameHeader, InitAck, TransportBody, TransportMessage, TransportSn, id,
};
use zenoh_protocol::zenoh::PushBody;

use crate::session::TICK_ENCODING;

const PREFIX_BYTES: usize = 2;
/// The most that the prefix, the compression header and the header of a frame or fragment take.
const HEADER_BYTES: usize = 16;
/// The flag of a compressed batch, in the byte that follows the prefix.
const COMPRESSED: u8 = 1;
/// The size of a read on an idle and on a busy connection.
const READ_BYTES: (usize, usize) = (2 << 10, 128 << 10);

/// What the two sides have agreed in their handshake.
#[derive(Debug, Clone, Copy)]
pub(in crate::relay) struct Format {
    /// The priority at which declarations and link states travel.
    pub(super) control: Priority,
    pub(super) has_compression: bool,
    /// The size of the messages that fit into one batch.
    pub(super) payload_bytes: usize,
    pub(in crate::relay) sn_mask: TransportSn,
}

impl Format {
    pub(in crate::relay) fn of(ack: &InitAck) -> Self {
        let has_priorities = ack.ext_qos.is_some() || ack.ext_qos_link.is_some();
        let sn_bits = match ack.resolution.get(Field::FrameSN) {
            Bits::U8 => 7,
            Bits::U16 => 14,
            Bits::U32 => 28,
            Bits::U64 => 32,
        };
        Format {
            control: if has_priorities { Priority::Control } else { Priority::DEFAULT },
            has_compression: ack.ext_compression.is_some(),
            payload_bytes: usize::from(ack.batch_size).saturating_sub(HEADER_BYTES).max(1),
            sn_mask: TransportSn::MAX >> (32 - sn_bits),
        }
    }

    /// Appends an uncompressed batch with one message.
    pub(super) fn write(self, body: TransportBody, to: &mut Vec<u8>) -> io::Result<()> {
        let start = to.len() + PREFIX_BYTES;
        to.resize(start + usize::from(self.has_compression), 0);
        Zenoh080::new().write(&mut to.writer(), &TransportMessage::from(body)).map_err(invalid)?;
        let bytes = u16::try_from(to.len() - start).map_err(invalid)?;
        to[start - PREFIX_BYTES..start].copy_from_slice(&bytes.to_le_bytes());
        Ok(())
    }
}

pub(super) struct Batch<'a> {
    /// The batch as it was read, with its prefix.
    pub(super) bytes: &'a [u8],
    pub(super) priority: Priority,
    /// The sequence number of its first frame or fragment, if that is reliable.
    pub(super) reliable_sn: Option<TransportSn>,
    content: Cow<'a, [u8]>,
}

impl<'a> Batch<'a> {
    /// Removes the first batch from `bytes`, if it is complete.
    pub(super) fn take(bytes: &mut &'a [u8], format: Format) -> io::Result<Option<Self>> {
        let Some(bytes) = length(bytes).and_then(|length| bytes.split_off(..length)) else { return Ok(None) };
        let content = match &bytes[PREFIX_BYTES..] {
            [flags, packed @ ..] if format.has_compression && flags & COMPRESSED != 0 => {
                let mut content = vec![0; u16::MAX.into()];
                let length =
                    lz4_flex_of_zenoh::block::decompress_into(packed, &mut content).map_err(invalid)?;
                content.truncate(length);
                Cow::Owned(content)
            }
            [_, content @ ..] if format.has_compression => Cow::Borrowed(content),
            content => Cow::Borrowed(content),
        };
        let (codec, mut unread) = (Zenoh080::new(), &*content);
        let reliable = |reliability, sn| (reliability == Reliability::Reliable).then_some(sn);
        let header = match content.first().copied().map(imsg::mid) {
            Some(id::FRAME) => codec
                .read(&mut unread)
                .map(|it: FrameHeader| (it.ext_qos.priority(), reliable(it.reliability, it.sn))),
            Some(id::FRAGMENT) => codec
                .read(&mut unread)
                .map(|it: FragmentHeader| (it.ext_qos.priority(), reliable(it.reliability, it.sn))),
            // It must not overtake any data.
            Some(id::CLOSE) => Ok((Priority::Background, None)),
            _ => Ok((format.control, None)),
        };
        let (priority, reliable_sn) = header.map_err(invalid)?;
        Ok(Some(Batch { bytes, priority, reliable_sn, content }))
    }

    /// Returns the header and the payload of a batch that is a fragment of a larger message.
    pub(super) fn fragment(&self) -> Option<(FragmentHeader, &[u8])> {
        let mut unread = &*self.content;
        Some((Zenoh080::new().read(&mut unread).ok()?, unread))
    }

    pub(super) fn is_close(&self) -> bool {
        self.content.first().is_some_and(|header| imsg::mid(*header) == id::CLOSE)
    }

    /// Returns the batch that replaces a close. zenoh reports the loss of a link in time to release its senders, but not
    /// the end of a whole session, which zenoh-pico announces.
    pub(super) fn closing_only_its_link(&self, format: Format) -> io::Result<Vec<u8>> {
        let close: Close = Zenoh080::new().read(&mut &*self.content).map_err(invalid)?;
        let mut batch = Vec::new();
        format.write(TransportBody::Close(Close { session: false, ..close }), &mut batch)?;
        Ok(batch)
    }

    pub(super) fn decode(&self) -> io::Result<Vec<TransportBody>> {
        let (mut unread, mut messages) = (ZSlice::from(self.content.to_vec()), Vec::new());
        while unread.can_read() {
            let message: TransportMessage = Zenoh080::new().read(&mut unread).map_err(invalid)?;
            messages.push(message.body);
        }
        Ok(messages)
    }
}

/// Returns whether the bytes are one or more batches of nothing but [ticks](TICK_ENCODING).
pub(super) fn are_ticks(mut bytes: &[u8], format: Format) -> bool {
    let is_tick = |message: &NetworkMessage| match &message.body {
        NetworkBody::Push(Push { payload: PushBody::Put(put), .. }) => {
            put.encoding.schema.as_deref() == Some(TICK_ENCODING.as_bytes())
        }
        _ => false,
    };
    let has_only_ticks = |body: &TransportBody| matches!(body, TransportBody::Frame(frame) if frame.payload.iter().all(is_tick));
    while let Ok(Some(batch)) = Batch::take(&mut bytes, format)
        && batch.decode().is_ok_and(|bodies| bodies.iter().all(has_only_ticks))
    {
        if bytes.is_empty() {
            return true;
        }
    }
    false
}

fn length(bytes: &[u8]) -> Option<usize> {
    Some(PREFIX_BYTES + usize::from(u16::from_le_bytes(*bytes.first_chunk()?)))
}

pub(super) fn invalid<E>(_: E) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid zenoh message")
}

/// Reads whole batches from a stream.
#[derive(Default)]
pub(super) struct BatchReader {
    buffer: Vec<u8>,
    /// The length of the batches that were returned last.
    returned: usize,
}

impl BatchReader {
    /// Returns the batches that one read completes, or `None` at the end of the stream. Cancelling it loses nothing.
    pub(super) async fn read(&mut self, from: &mut (impl AsyncRead + Unpin)) -> Option<&[u8]> {
        let was_filled = self.buffer.len() == self.buffer.capacity();
        self.buffer.drain(..std::mem::take(&mut self.returned));
        if was_filled {
            let capacity = (2 * self.buffer.capacity()).clamp(READ_BYTES.0, READ_BYTES.1);
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
        from.read_buf(&mut self.buffer).await.ok().filter(|bytes| *bytes > 0)?;
        let mut rest = self.buffer.as_slice();
        while length(rest).and_then(|length| rest.split_off(..length)).is_some() {}
        self.returned = self.buffer.len() - rest.len();
        Some(&self.buffer[..self.returned])
    }
}
