//! Installs a snapshot from a stream, such as a backup file or a pipe.

use std::io::Read;

use uuid::Uuid;

use super::file::format::{HEADER_BYTES, id_of};
use super::{SnapshotInfo, SnapshotReceiver};
use crate::{Error, Result};

/// The name used in errors for a stream, which has no file name.
const NAME: &str = "snapshot stream";
const CHUNK_BYTES: usize = 256 << 10;

/// Copies a stream to the receiver for the snapshot id in its header.
pub(super) fn install(
    stored_bytes: u64,
    from: &mut dyn Read,
    receive: impl FnOnce(Uuid) -> Result<Box<dyn SnapshotReceiver>>,
) -> Result<SnapshotInfo> {
    let mut piece = Vec::with_capacity(CHUNK_BYTES);
    fill(from, &mut piece, HEADER_BYTES)?;
    let header =
        piece.first_chunk::<HEADER_BYTES>().ok_or_else(|| corrupt(0, "header (the stream is truncated)"))?;
    let id = id_of(header).ok_or_else(|| corrupt(0, "header"))?;
    let mut receiver = receive(id)?;
    let mut at = 0;
    while !piece.is_empty() {
        // Skip the bytes that an earlier attempt already wrote.
        let known = receiver.offset().saturating_sub(at).min(piece.len() as u64) as usize;
        receiver.write(&piece[known..])?;
        at += piece.len() as u64;
        fill(from, &mut piece, CHUNK_BYTES)?;
    }
    if at < stored_bytes {
        return Err(corrupt(at, "end (the stream is truncated)"));
    }
    receiver.finish()
}

/// Replaces `piece` with the next `len` bytes, or with fewer if the stream ends.
fn fill(from: &mut dyn Read, piece: &mut Vec<u8>, len: usize) -> Result<usize> {
    piece.clear();
    from.take(len as u64).read_to_end(piece).map_err(|error| Error::io("read", NAME, error))
}

fn corrupt(offset: u64, what: &str) -> Error {
    Error::Corrupt { path: NAME.into(), offset, what: what.to_owned() }
}
