//! Sends the rows of a list, each as a reply or gathered into packs. A reply costs several times as much as reading a row.

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::{Plane, ReplyEncoder, pack};
use odgm_transport::session::{ReplyStream, Sample};

use super::handler::RequestHandler;
use super::request::ListRead;
use crate::containment::planted_panic;
use crate::runtime::Runtime;
use crate::state::{Change, ChangeKind, Record};

/// The size of a pack, unless it has only one row. It fits into one of zenoh's batches.
pub(super) const PACK_BYTES: usize = 60 << 10;

pub(super) enum Row {
    Reply(Sample),
    Packed(Change),
}

impl Row {
    pub(super) fn size(&self) -> usize {
        match self {
            Row::Reply(sample) => sample.size(),
            Row::Packed(change) => pack::weight(change),
        }
    }
}

impl<R: Runtime> RequestHandler<R> {
    pub(super) fn row(&self, plane: Plane, key: &ObjectKey, mut record: Record, list: &ListRead) -> Row {
        if !list.in_packs {
            return Row::Reply(self.record_reply(plane, key, record, list.keys_only));
        }
        planted_panic("reading", key.object.as_str());
        if list.keys_only {
            record.value.payload.clear();
        }
        Row::Packed(put_of(key.clone(), record))
    }
}

pub(super) struct RowSender<'a> {
    encoder: &'a ReplyEncoder,
    plane: Plane,
    replies: &'a ReplyStream,
    pack: Vec<Change>,
    bytes: usize,
}

impl<'a> RowSender<'a> {
    pub(super) fn new(encoder: &'a ReplyEncoder, plane: Plane, replies: &'a ReplyStream) -> Self {
        RowSender { encoder, plane, replies, pack: Vec::new(), bytes: 0 }
    }

    /// Returns `false` if the caller is gone. May block.
    pub(super) fn send(&mut self, row: Row) -> bool {
        let size = row.size();
        match row {
            Row::Reply(sample) => self.replies.send(Ok(sample)).is_ok(),
            Row::Packed(change) => {
                let is_open = self.bytes + size <= PACK_BYTES || self.flush();
                self.pack.push(change);
                self.bytes += size;
                is_open
            }
        }
    }

    /// Sends the rows that wait in a pack. Returns `false` if the caller is gone.
    pub(super) fn flush(&mut self) -> bool {
        self.bytes = 0;
        let next = Vec::with_capacity(self.pack.len());
        let changes = std::mem::replace(&mut self.pack, next);
        changes.is_empty() || self.replies.send(Ok(self.encoder.pack_on(self.plane, changes))).is_ok()
    }
}

pub(super) fn put_of(key: ObjectKey, record: Record) -> Change {
    let Record { value, revision, created_revision, version, expires_unix_ms, time } = record;
    Change {
        key,
        revision,
        created_revision,
        version,
        expires_unix_ms,
        time,
        kind: ChangeKind::Put(value),
        origin: Default::default(),
    }
}
