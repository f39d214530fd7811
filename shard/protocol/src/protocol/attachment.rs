//! The attachment of replies and events: zenoh-ext's serialization of
//! `(u8 format = 1, u64 revision, u64 created_revision, u64 version, u64 expires_unix_ms, bytes
//! incarnation, bytes user_attachment)`.

use bytes::{BufMut, Bytes, BytesMut};

use super::serialized::{Rest, put_sequence};

const FORMAT: u8 = 1;

/// The metadata sent with every reply and event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attachment {
    /// The object's revision; for an event, the revision of the event.
    pub revision: u64,
    /// The object's first revision.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// The key's expiry time in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The incarnation of the collection or of the replica.
    pub incarnation: [u8; 16],
    /// The writer's attachment; empty if there is none.
    pub user: Bytes,
}

impl Attachment {
    /// Returns the wire encoding.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(1 + 4 * 8 + 1 + 16 + 10 + self.user.len());
        bytes.put_u8(FORMAT);
        bytes.put_u64_le(self.revision);
        bytes.put_u64_le(self.created_revision);
        bytes.put_u64_le(self.version);
        bytes.put_u64_le(self.expires_unix_ms);
        put_sequence(&mut bytes, &self.incarnation);
        put_sequence(&mut bytes, &self.user);
        bytes.freeze()
    }

    /// Decodes an attachment; returns `None` if the bytes have another format or are truncated.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = Rest::of(bytes);
        if rest.take(1)? != [FORMAT] {
            return None;
        }
        let attachment = Attachment {
            revision: rest.take_u64()?,
            created_revision: rest.take_u64()?,
            version: rest.take_u64()?,
            expires_unix_ms: rest.take_u64()?,
            incarnation: rest.take_sequence()?.try_into().ok()?,
            user: bytes.slice_ref(rest.take_sequence()?),
        };
        rest.is_empty().then_some(attachment)
    }
}
