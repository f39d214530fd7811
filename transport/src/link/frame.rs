//! The frame exchanged between two nodes; see `docs/internals/formats/wire.md`.
//!
//! This module does no I/O. Decoding never copies a body and never panics.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use uuid::Uuid;

use super::{Class, PeerId};
use crate::secrets::Secrets;

/// The version in the first byte of a frame that contains only unsplit messages.
pub const FRAME_VERSION: u8 = 1;
/// The version of a frame that contains a message kind not in version 1.
pub(super) const PARTS_VERSION: u8 = 2;

/// What a node announces besides [`PARTS_VERSION`] if its session admits only nodes, so that frames need no MAC.
pub(super) const UNSIGNED_VERSION: u8 = 3;

const HEADER_BYTES: usize = 48;
/// Per-message overhead in addition to the body.
pub(super) const MESSAGE_BYTES: usize = 13;
const MAC_BYTES: usize = 32;
/// Per-frame overhead in addition to the messages.
pub(super) const FRAME_BYTES: usize = HEADER_BYTES + MAC_BYTES;
const FLAG_MAC: u8 = 1;

/// The type of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// No response is expected.
    OneWay,
    /// A request, whose correlation id is echoed in the response.
    Request,
    /// A response.
    Response,
    /// A response that refuses the request, with a UTF-8 reason.
    Refusal,
    /// Announces a message that follows in parts.
    Large,
    /// A part of a large message.
    Part,
    /// Requests an acknowledgement of the frame.
    Mark,
    /// Acknowledges a mark.
    Taken,
}

impl Kind {
    const ALL: [Kind; 8] = [
        Kind::OneWay,
        Kind::Request,
        Kind::Response,
        Kind::Refusal,
        Kind::Large,
        Kind::Part,
        Kind::Mark,
        Kind::Taken,
    ];

    /// Returns the lowest frame version that supports this kind.
    fn version(self) -> u8 {
        match self {
            Kind::OneWay | Kind::Request | Kind::Response | Kind::Refusal => FRAME_VERSION,
            Kind::Large | Kind::Part | Kind::Mark | Kind::Taken => PARTS_VERSION,
        }
    }

    /// Decodes a message kind in a frame of the given version.
    pub(super) fn read(byte: u8, version: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte && kind.version() <= version)
    }
}

/// One message of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The message type.
    pub kind: Kind,
    /// The requester's id for a request and its response; 0 for a one-way message. For the other kinds, see
    /// `docs/internals/formats/wire.md`.
    pub correlation: u64,
    /// The message body.
    pub body: Bytes,
}

impl Message {
    /// Returns the encoded size of the message in a frame.
    pub fn size(&self) -> usize {
        MESSAGE_BYTES + self.body.len()
    }
}

/// The frame header, which identifies the sender and receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The class of all messages of the frame.
    pub class: Class,
    /// The sender's cluster, nil before the bootstrap.
    pub cluster: Uuid,
    /// The sender.
    pub from: PeerId,
    /// The receiver.
    pub to: PeerId,
    /// The sender's epoch.
    pub epoch: u64,
}

/// A decoded frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    /// The frame header.
    pub header: Header,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Message>,
}

/// Why a frame cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Not a valid frame: too short, inconsistent lengths, or an unknown class, kind or flag.
    #[error("malformed frame")]
    Garbage,
    /// A version that this node does not know.
    #[error("unsupported frame version {0}; supported versions are 1 and 2")]
    Version(u8),
    /// The MAC is missing, unexpected or wrong.
    #[error("the MAC is missing or wrong")]
    Mac,
}

/// Encodes a frame with the lowest version that supports all its messages, signed with the first secret.
pub fn encode(header: &Header, messages: &[Message], secrets: &Secrets) -> Bytes {
    let secret = secrets.signing();
    let version = messages.iter().map(|message| message.kind.version()).max().unwrap_or(FRAME_VERSION);
    let body: usize = messages.iter().map(Message::size).sum();
    let mut out = BytesMut::with_capacity(HEADER_BYTES + body + MAC_BYTES);
    out.put_u8(version);
    out.put_u8(header.class as u8);
    out.put_u8(if secret.is_some() { FLAG_MAC } else { 0 });
    out.put_u8(0);
    out.put_slice(header.cluster.as_bytes());
    out.put_u64_le(header.from.0);
    out.put_u64_le(header.to.0);
    out.put_u64_le(header.epoch);
    out.put_u32_le(u32::try_from(messages.len()).expect("a frame holds fewer than 2^32 messages"));
    for message in messages {
        out.put_u8(message.kind as u8);
        out.put_u64_le(message.correlation);
        out.put_u32_le(u32::try_from(message.body.len()).expect("a message is under its limit"));
        out.put_slice(&message.body);
    }
    if let Some(secret) = secret {
        let tag = mac(secret, &out).finalize().into_bytes();
        out.put_slice(&tag);
    }
    out.freeze()
}

/// Decodes a frame. If secrets are set, a frame without a valid MAC from one of them is rejected before its
/// contents are parsed. If none are set, a frame with a MAC is rejected, because the nodes are configured
/// differently.
///
/// # Errors
/// Fails for anything that is not a valid frame of a supported version.
pub fn decode(mut frame: Bytes, secrets: &Secrets) -> Result<Decoded, Malformed> {
    if frame.len() < HEADER_BYTES {
        return Err(Malformed::Garbage);
    }
    let version = frame[0];
    if !(FRAME_VERSION..=PARTS_VERSION).contains(&version) {
        return Err(Malformed::Version(version));
    }
    if frame[2] & !FLAG_MAC != 0 || frame[3] != 0 {
        return Err(Malformed::Garbage);
    }
    check_mac(&mut frame, secrets)?;
    let class = class(frame[1])?;
    frame.advance(4);
    let mut cluster = [0; 16];
    frame.copy_to_slice(&mut cluster);
    let header = Header {
        class,
        cluster: Uuid::from_bytes(cluster),
        from: PeerId(frame.get_u64_le()),
        to: PeerId(frame.get_u64_le()),
        epoch: frame.get_u64_le(),
    };
    let count = frame.get_u32_le() as usize;
    if count > frame.len() / MESSAGE_BYTES {
        return Err(Malformed::Garbage);
    }
    let messages = (0..count).map(|_| message(&mut frame, version)).collect::<Result<Vec<_>, _>>()?;
    if frame.has_remaining() {
        return Err(Malformed::Garbage);
    }
    Ok(Decoded { header, messages })
}

/// Returns whether a frame claims to have a MAC.
pub(super) fn is_signed(frame: &[u8]) -> bool {
    frame.get(2).is_some_and(|flags| flags & FLAG_MAC != 0)
}

/// Verifies and strips the MAC.
fn check_mac(frame: &mut Bytes, secrets: &Secrets) -> Result<(), Malformed> {
    match (secrets.is_empty(), frame[2] & FLAG_MAC != 0) {
        (true, false) => Ok(()),
        (false, true) => {
            let length = frame.len().checked_sub(MAC_BYTES).ok_or(Malformed::Garbage)?;
            if length < HEADER_BYTES {
                return Err(Malformed::Garbage);
            }
            let tag = frame.split_off(length);
            let signed = secrets.all().any(|secret| mac(secret, frame).verify_slice(&tag).is_ok());
            if signed { Ok(()) } else { Err(Malformed::Mac) }
        }
        _ => Err(Malformed::Mac),
    }
}

fn message(frame: &mut Bytes, version: u8) -> Result<Message, Malformed> {
    if frame.len() < MESSAGE_BYTES {
        return Err(Malformed::Garbage);
    }
    let kind = Kind::read(frame.get_u8(), version).ok_or(Malformed::Garbage)?;
    let correlation = frame.get_u64_le();
    let length = frame.get_u32_le() as usize;
    if length > frame.len() {
        return Err(Malformed::Garbage);
    }
    Ok(Message { kind, correlation, body: frame.split_to(length) })
}

fn class(byte: u8) -> Result<Class, Malformed> {
    Class::ALL.into_iter().find(|class| *class as u8 == byte).ok_or(Malformed::Garbage)
}

fn mac(secret: &[u8], bytes: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
    mac.update(bytes);
    mac
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const SECRET: &[u8] = b"the secret of all\n";

    fn header() -> Header {
        Header {
            class: Class::Log,
            cluster: Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
            from: PeerId(1),
            to: PeerId(2),
            epoch: 3,
        }
    }

    fn message(kind: Kind, correlation: u64, body: &[u8]) -> Message {
        Message { kind, correlation, body: Bytes::copy_from_slice(body) }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn secrets() -> Secrets {
        Secrets::parse(SECRET).unwrap()
    }

    fn other() -> Secrets {
        Secrets::parse(b"another secret...").unwrap()
    }

    fn kinds() -> impl Strategy<Value = Kind> {
        prop::sample::select(Kind::ALL.to_vec())
    }

    fn messages() -> impl Strategy<Value = Vec<Message>> {
        let one = (kinds(), any::<u64>(), vec(any::<u8>(), 0..64));
        vec(one.prop_map(|(kind, correlation, body)| message(kind, correlation, &body)), 0..8)
    }

    #[test]
    fn the_bytes_of_version_1_do_not_change() {
        let frame = encode(&header(), &[message(Kind::Request, 9, b"hi")], &Secrets::default());
        let expected = "01010000\
            0102030405060708090a0b0c0d0e0f10\
            0100000000000000\
            0200000000000000\
            0300000000000000\
            01000000\
            01\
            0900000000000000\
            02000000\
            6869";
        assert_eq!(hex(&frame), expected);
        let signed = encode(&header(), &[], &secrets());
        assert_eq!(signed.len(), HEADER_BYTES + MAC_BYTES);
        assert_eq!(hex(&signed[..4]), "01010100");
        let tag = mac(SECRET, &signed[..HEADER_BYTES]).finalize().into_bytes();
        assert_eq!(signed[HEADER_BYTES..], tag[..], "the key is the entire file content");
    }

    #[test]
    fn unknown_version_is_distinguished_from_garbage() {
        let mut frame = encode(&header(), &[], &Secrets::default()).to_vec();
        frame[0] = 3;
        assert_eq!(decode(Bytes::from(frame), &Secrets::default()), Err(Malformed::Version(3)));
    }

    #[test]
    fn frame_uses_the_lowest_version_that_supports_its_messages() {
        let whole = encode(&header(), &[message(Kind::Refusal, 9, b"no")], &Secrets::default());
        assert_eq!(whole[0], 1);
        let mut marked = encode(&header(), &[message(Kind::Mark, 9, b"")], &Secrets::default()).to_vec();
        assert_eq!(marked[0], 2);
        assert!(decode(Bytes::from(marked.clone()), &Secrets::default()).is_ok());
        marked[0] = 1;
        assert_eq!(decode(Bytes::from(marked), &Secrets::default()), Err(Malformed::Garbage));
    }

    #[test]
    fn mac_is_required_on_both_sides() {
        let plain = encode(&header(), &[], &Secrets::default());
        let signed = encode(&header(), &[], &secrets());
        assert_eq!(decode(plain, &secrets()), Err(Malformed::Mac));
        assert_eq!(decode(signed.clone(), &Secrets::default()), Err(Malformed::Mac));
        assert_eq!(decode(signed.clone(), &other()), Err(Malformed::Mac));
        assert!(decode(signed, &secrets()).is_ok());
    }

    proptest! {
        #[test]
        fn frame_round_trips(messages in messages(), secret in any::<bool>()) {
            let secrets = if secret { secrets() } else { Secrets::default() };
            let decoded = decode(encode(&header(), &messages, &secrets), &secrets);
            prop_assert_eq!(decoded, Ok(Decoded { header: header(), messages }));
        }

        #[test]
        fn arbitrary_bytes_never_panic_the_decoder(bytes in vec(any::<u8>(), 0..300), secret in any::<bool>()) {
            let _ = decode(Bytes::from(bytes), &if secret { secrets() } else { Secrets::default() });
        }

        #[test]
        fn no_damaged_frame_makes_the_decoder_panic(
            messages in messages(), at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>(),
        ) {
            let mut frame = encode(&header(), &messages, &Secrets::default()).to_vec();
            let at = at.index(frame.len());
            if cut { frame.truncate(at) } else { frame[at] = byte }
            let _ = decode(Bytes::from(frame), &Secrets::default());
        }

        #[test]
        fn a_signed_frame_with_one_bit_changed_is_refused(
            messages in messages(), at in any::<prop::sample::Index>(), bit in 0_u8..8,
        ) {
            let mut frame = encode(&header(), &messages, &secrets()).to_vec();
            let at = at.index(frame.len());
            frame[at] ^= 1_u8 << bit;
            prop_assert!(decode(Bytes::from(frame), &secrets()).is_err());
        }
    }
}
