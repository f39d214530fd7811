//! Reads a snapshot's content frame by frame, verifying each frame before returning its bytes.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3;

use super::codec::Unpacker;
use super::format::{FRAME_HEADER_BYTES, HEADER_BYTES, Parser};
use super::manifest::Manifest;
use crate::disk::DiskFile;
use crate::snapshot::{FRAME_BYTES, SnapshotInfo};
use crate::{Error, Result};

/// A reader of one snapshot's content, starting at some offset.
pub(super) struct ContentReader {
    file: Arc<dyn DiskFile>,
    /// Keeps retention from removing the snapshot while the reader exists.
    _held: Arc<()>,
    path: PathBuf,
    manifest: Manifest,
    /// Offset of the manifest, which is the end of the frames.
    end: u64,
    unpacker: Unpacker,
    stored: Vec<u8>,
    /// The content of the current frame, and how much of it was returned.
    content: Vec<u8>,
    taken: usize,
    number: u32,
    offset: u64,
    bytes: u64,
    /// Hash of the content read so far; `None` if the start was skipped.
    hash: Option<Xxh3>,
    complete: bool,
}

impl ContentReader {
    /// Opens a reader, checking the header, trailer and manifest immediately.
    pub(super) fn open(file: Arc<dyn DiskFile>, held: Arc<()>, path: PathBuf, id: Uuid) -> Result<Self> {
        let parser = Parser { file: &*file, path: &path };
        let (manifest, end) = parser.manifest(parser.header(id)?)?;
        if manifest.meta.id != id {
            return Err(parser.corrupt(end, "manifest (belongs to another snapshot)"));
        }
        Ok(ContentReader {
            file,
            _held: held,
            path,
            manifest,
            end,
            unpacker: Unpacker::default(),
            stored: Vec::new(),
            content: Vec::new(),
            taken: 0,
            number: 0,
            offset: HEADER_BYTES as u64,
            bytes: 0,
            hash: Some(Xxh3::new()),
            complete: false,
        })
    }

    /// Seeks to a content offset using the manifest's frame index, without reading earlier frames.
    pub(super) fn seek(mut self, to: u64) -> Result<Self> {
        let length = self.manifest.content_bytes;
        if to > length {
            let reason = format!("got {to}, but the snapshot content has only {length} bytes");
            return Err(Error::Options { option: "offset", reason });
        }
        let (frame, within) = (to / FRAME_BYTES as u64, (to % FRAME_BYTES as u64) as usize);
        if frame > 0 {
            let parser = Parser { file: &*self.file, path: &self.path };
            let frames = &self.manifest.frames;
            if frames.len() as u64 != length.div_ceil(FRAME_BYTES as u64) {
                return Err(
                    parser.corrupt(self.end, "manifest (frame count does not match the content size)")
                );
            }
            // The end of a full last frame is a valid offset too, although no frame starts there.
            let frame = usize::try_from(frame).unwrap_or(usize::MAX);
            self.offset = frames.get(frame).copied().unwrap_or(self.end);
            self.number = frame as u32;
            self.bytes = (frame * FRAME_BYTES) as u64;
            self.hash = None;
        }
        let (offset, number) = (self.offset, self.number);
        self.next_frame()?;
        if within > self.content.len() {
            let parser = Parser { file: &*self.file, path: &self.path };
            return Err(parser.corrupt(offset, format!("frame {number} (too short)")));
        }
        self.taken = within;
        Ok(self)
    }

    /// Returns the information in the manifest, for a file of `stored_bytes`.
    pub(super) fn info(&self, stored_bytes: u64) -> SnapshotInfo {
        self.manifest.info(stored_bytes)
    }

    /// Reads and verifies all frames.
    pub(super) fn verify(mut self) -> Result<SnapshotInfo> {
        while self.next_frame()? {}
        Ok(self.manifest.info(self.file.len()?))
    }

    /// Loads the next frame. Returns `false` after the last one, if the content matched the manifest.
    fn next_frame(&mut self) -> Result<bool> {
        let parser = Parser { file: &*self.file, path: &self.path };
        let corrupt = |what: String| parser.corrupt(self.offset, what);
        self.content.clear();
        self.taken = 0;
        let index = self.number as usize;
        if index == self.manifest.frames.len() {
            if self.offset != self.end {
                return Err(corrupt(format!("frame {index} (not listed in the manifest)")));
            }
            let hashed = self.hash.as_ref().is_none_or(|hash| hash.digest128() == self.manifest.content_hash);
            if self.bytes != self.manifest.content_bytes || !hashed {
                return Err(corrupt("content hash".to_owned()));
            }
            self.complete = true;
            return Ok(false);
        }
        if self.manifest.frames[index] != self.offset || self.offset >= self.end {
            return Err(corrupt(format!("frame {index} (offset differs from the manifest)")));
        }
        let frame = parser.content(self.offset, self.number, &mut self.stored)?;
        let last = index + 1 == self.manifest.frames.len();
        if !last && frame.raw as usize != FRAME_BYTES {
            return Err(corrupt(format!("frame {index} (too short)")));
        }
        let raw = frame.raw as usize;
        if !self.unpacker.unpack(frame.codec, &mut self.stored, raw, &mut self.content) {
            return Err(corrupt(format!("frame {index} (failed to decompress)")));
        }
        if let Some(hash) = &mut self.hash {
            hash.update(&self.content);
        }
        self.bytes += self.content.len() as u64;
        self.offset += FRAME_HEADER_BYTES as u64 + u64::from(frame.stored);
        self.number += 1;
        Ok(true)
    }
}

impl Read for ContentReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.content.len() && !self.complete {
            self.next_frame().map_err(io::Error::other)?;
        }
        let count = into.len().min(self.content.len() - self.taken);
        into[..count].copy_from_slice(&self.content[self.taken..self.taken + count]);
        self.taken += count;
        Ok(count)
    }
}
