//! Installs a snapshot from a stream, such as a backup file or a pipe.

use std::io::{ErrorKind, Read};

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
    let mut header = [0; HEADER_BYTES];
    if fill(from, &mut header)? != HEADER_BYTES {
        return Err(corrupt(0, "header (the stream is truncated)"));
    }
    let id = id_of(&header).ok_or_else(|| corrupt(0, "header"))?;
    let mut receiver = receive(id)?;
    let mut at = 0;
    let mut piece = header.to_vec();
    while !piece.is_empty() {
        // Skip the bytes that an earlier attempt already wrote.
        let known = receiver.offset().saturating_sub(at).min(piece.len() as u64) as usize;
        receiver.write(&piece[known..])?;
        at += piece.len() as u64;
        piece.resize(CHUNK_BYTES, 0);
        let count = fill(from, &mut piece)?;
        piece.truncate(count);
    }
    if at < stored_bytes {
        return Err(corrupt(at, "end (the stream is truncated)"));
    }
    receiver.finish()
}

/// Reads until `into` is full or the stream ends.
fn fill(from: &mut dyn Read, into: &mut [u8]) -> Result<usize> {
    let mut count = 0;
    while count < into.len() {
        match from.read(&mut into[count..]) {
            Ok(0) => break,
            Ok(more) => count += more,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(Error::io("read", NAME, error)),
        }
    }
    Ok(count)
}

fn corrupt(offset: u64, what: &str) -> Error {
    Error::Corrupt { path: NAME.into(), offset, what: what.to_owned() }
}
