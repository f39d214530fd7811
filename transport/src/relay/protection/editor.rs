//! Lets a function read, change and add to the declarations and link states in one direction of a connection.
//!
//! A change can overflow a batch. All later frames of its priority then get higher sequence numbers. A receiver accepts
//! gaps in those numbers, except between the fragments of one message.

use std::io;

use zenoh::internal::buffers::{HasWriter, ZSlice};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::imsg;
use zenoh_protocol::core::Reliability;
use zenoh_protocol::network::{NetworkMessage, id};
use zenoh_protocol::transport::{Fragment, Frame, TransportBody, TransportSn, fragment, frame};

use super::batch::{Batch, Format, invalid};

/// The largest declaration or list of link states. A connection that carries a larger one is closed.
const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// Returns the messages that replace a message, or `None` to keep it.
pub(super) type Edit<'a> = &'a mut dyn FnMut(&NetworkMessage) -> Option<Vec<NetworkMessage>>;

pub(super) struct Editor {
    format: Format,
    /// The number of frames and fragments that were added.
    added: TransportSn,
    /// The original sequence number of the last reliable frame or fragment.
    last: TransportSn,
    /// The sequence number of the next fragment of an incomplete message.
    expected: Option<TransportSn>,
    /// That message so far, unless it is data.
    partial: Option<Vec<u8>>,
}

impl Editor {
    pub(super) fn new(format: Format) -> Self {
        Editor { format, added: 0, last: 0, expected: None, partial: None }
    }

    /// Returns the batches that replace `batch`, or `None` to keep it.
    pub(super) fn apply(&mut self, batch: &Batch<'_>, edit: Edit<'_>) -> io::Result<Option<Vec<u8>>> {
        if batch.priority != self.format.control {
            return Ok(None);
        }
        let (mut bodies, mut is_changed) = (Vec::new(), self.added != 0);
        for mut body in batch.decode()? {
            if let TransportBody::Frame(Frame { reliability: Reliability::Reliable, sn, .. })
            | TransportBody::Fragment(Fragment { reliability: Reliability::Reliable, sn, .. }) = &body
            {
                self.last = *sn;
            }
            if let TransportBody::Fragment(fragment) = &body
                && self.collect(fragment)?
            {
                is_changed = true;
                let Some(whole) = self.partial.take_if(|_| !fragment.more) else { continue };
                // zenoh also skips a message that has lost a fragment.
                let Ok(message) = Zenoh080::new().read(&mut ZSlice::from(whole)) else { continue };
                body = self.frame(fragment.sn, vec![message]);
            }
            if let TransportBody::Frame(frame) = &mut body {
                for message in std::mem::take(&mut frame.payload) {
                    let edited = edit(&message);
                    is_changed |= edited.is_some();
                    frame.payload.extend(edited.unwrap_or_else(|| vec![message]));
                }
            }
            bodies.push(body);
        }
        if !is_changed {
            return Ok(None);
        }
        let mut batches = Vec::new();
        bodies.into_iter().try_for_each(|body| self.write(body, &mut batches))?;
        Ok(Some(batches))
    }

    /// Returns batches with further messages. It does not ask for them between the fragments of another message.
    /// Call it only after a frame has passed.
    pub(super) fn insert(&mut self, messages: impl FnOnce() -> Vec<NetworkMessage>) -> io::Result<Vec<u8>> {
        let mut batches = Vec::new();
        if let Some(messages) = self.expected.is_none().then(messages).filter(|it| !it.is_empty()) {
            self.added = self.added.wrapping_add(1);
            self.write(self.frame(self.last, messages), &mut batches)?;
        }
        Ok(batches)
    }

    /// Keeps a fragment of a declaration or of link states. Returns `false` for other fragments.
    fn collect(&mut self, fragment: &Fragment) -> io::Result<bool> {
        if fragment.reliability != Reliability::Reliable {
            return Ok(false);
        }
        if fragment.ext_first.is_some() || fragment.ext_drop.is_some() || self.expected != Some(fragment.sn) {
            let kind = fragment.payload.first().copied().map(imsg::mid);
            self.partial = matches!(kind, Some(id::DECLARE | id::OAM)).then(Vec::new);
        }
        self.expected = (fragment.more && fragment.ext_drop.is_none())
            .then(|| fragment.sn.wrapping_add(1) & self.format.sn_mask);
        let Some(partial) = &mut self.partial else { return Ok(false) };
        partial.extend_from_slice(&fragment.payload);
        if partial.len() > MAX_MESSAGE_BYTES { Err(invalid(())) } else { Ok(true) }
    }

    fn write(&mut self, body: TransportBody, to: &mut Vec<u8>) -> io::Result<()> {
        let (sn, parts) = match body {
            TransportBody::Frame(frame) if frame.reliability == Reliability::Reliable => {
                (frame.sn, self.pack(frame.payload)?)
            }
            TransportBody::Fragment(fragment) if fragment.reliability == Reliability::Reliable => {
                (fragment.sn, self.split(fragment))
            }
            other => return self.format.write(other, to),
        };
        for (index, mut part) in parts.into_iter().enumerate() {
            self.added = self.added.wrapping_add((index > 0).into());
            if let TransportBody::Frame(Frame { sn: own, .. })
            | TransportBody::Fragment(Fragment { sn: own, .. }) = &mut part
            {
                *own = sn.wrapping_add(self.added) & self.format.sn_mask;
            }
            self.format.write(part, to)?;
        }
        Ok(())
    }

    /// Divides messages into frames and fragments that each fit into a batch.
    fn pack(&self, messages: Vec<NetworkMessage>) -> io::Result<Vec<TransportBody>> {
        let (mut parts, mut free) = (Vec::new(), 0);
        for message in messages {
            let mut encoded = Vec::new();
            Zenoh080::new().write(&mut encoded.writer(), &message).map_err(invalid)?;
            match parts.last_mut() {
                Some(TransportBody::Frame(frame)) if encoded.len() <= free => {
                    free -= encoded.len();
                    frame.payload.push(message);
                }
                _ if encoded.len() <= self.format.payload_bytes => {
                    free = self.format.payload_bytes - encoded.len();
                    parts.push(self.frame(0, vec![message]));
                }
                _ => parts.extend(self.split(Fragment {
                    reliability: Reliability::Reliable,
                    more: false,
                    sn: 0,
                    payload: encoded.into(),
                    ext_qos: fragment::ext::QoSType::new(self.format.control),
                    ext_first: Some(fragment::ext::First::new()),
                    ext_drop: None,
                })),
            }
        }
        Ok(parts)
    }

    fn split(&self, mut rest: Fragment) -> Vec<TransportBody> {
        let (mut parts, bytes) = (Vec::new(), self.format.payload_bytes);
        while rest.payload.len() > bytes
            && let Some((head, tail)) = rest.payload.subslice(..bytes).zip(rest.payload.subslice(bytes..))
        {
            parts.push(TransportBody::Fragment(Fragment { more: true, payload: head, ..rest.clone() }));
            (rest.payload, rest.ext_first) = (tail, None);
        }
        parts.push(TransportBody::Fragment(rest));
        parts
    }

    fn frame(&self, sn: TransportSn, payload: Vec<NetworkMessage>) -> TransportBody {
        let ext_qos = frame::ext::QoSType::new(self.format.control);
        TransportBody::Frame(Frame { reliability: Reliability::Reliable, sn, ext_qos, payload })
    }
}
