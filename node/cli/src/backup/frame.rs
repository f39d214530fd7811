//! The frames of a backup. Each is compressed on its own, and its checksum also covers its position, so a
//! missing, repeated or moved frame is detected like a changed byte.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The first bytes of a backup, followed by [`VERSION`].
const MAGIC: &[u8; 8] = b"odgmback";
const VERSION: u32 = 1;
/// Maximum size of a frame's content, before and after compression.
const MAX_BYTES: usize = 64 << 20;
/// Kind (1), section (4), and the lengths after and before compression (4 each).
const HEAD_BYTES: usize = 13;
const CHECKSUM_BYTES: usize = 8;
const COMPRESSION_LEVEL: i32 = 1;

/// What a frame holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Header = 1,
    Keys = 2,
    Section = 3,
    End = 4,
}

/// A frame that is compressed, but not yet written.
pub(super) struct Encoded(Vec<u8>);

impl Encoded {
    pub(super) fn new(kind: Kind, section: u32, content: &[u8]) -> io::Result<Self> {
        let compressed = zstd::bulk::compress(content, COMPRESSION_LEVEL)?;
        if content.len().max(compressed.len()) > MAX_BYTES {
            return Err(io::Error::other(format!("a frame exceeds {MAX_BYTES} bytes")));
        }
        let numbers = [section, compressed.len() as u32, content.len() as u32].map(u32::to_le_bytes);
        Ok(Encoded([&[kind as u8], numbers.as_flattened(), &compressed].concat()))
    }
}

/// Writes frames in sequence.
pub(super) struct FrameWriter<W> {
    pub(super) output: W,
    /// The checksum of the previous frame, which seeds the next.
    chain: u64,
}

impl<W: Write> FrameWriter<W> {
    pub(super) fn new(mut output: W) -> io::Result<Self> {
        let start = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        output.write_all(&start)?;
        Ok(FrameWriter { output, chain: 0 })
    }

    pub(super) fn write(&mut self, Encoded(frame): &Encoded) -> io::Result<()> {
        self.chain = xxh3_64_with_seed(frame, self.chain);
        self.output.write_all(frame)?;
        self.output.write_all(&self.chain.to_le_bytes())
    }
}

/// Reads and verifies frames in sequence.
pub(super) struct FrameReader<R> {
    input: R,
    /// The offset of the next frame.
    pub(super) offset: u64,
    chain: u64,
}

impl<R: Read> FrameReader<R> {
    pub(super) fn new(mut input: R) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(MAGIC.len() as u64 + 4).read_to_end(&mut start).map_err(unreadable)?;
        let Some(version) = start.strip_prefix(MAGIC).and_then(|version| version.try_into().ok()) else {
            return Err(invalid(
                "not an odgm backup; `odgm snapshot import` reads the files of `odgm snapshot export`",
            ));
        };
        match u32::from_le_bytes(version) {
            VERSION => Ok(FrameReader { input, offset: start.len() as u64, chain: 0 }),
            other => Err(invalid(format!(
                "the backup has format {other}, but this program reads format {VERSION}"
            ))),
        }
    }

    /// Returns the kind, the section and the content of the next frame.
    pub(super) fn read(&mut self) -> io::Result<(Kind, u32, Bytes)> {
        let mut frame = Vec::new();
        self.append(&mut frame, HEAD_BYTES)?;
        let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| frame[at + byte]));
        let (section, stored, length) = (number(1), number(5) as usize, number(9) as usize);
        let kind = [Kind::Header, Kind::Keys, Kind::Section, Kind::End]
            .into_iter()
            .find(|kind| *kind as u8 == frame[0]);
        let kind =
            kind.filter(|_| stored.max(length) <= MAX_BYTES).ok_or_else(|| self.damaged("invalid frame"))?;
        self.append(&mut frame, stored + CHECKSUM_BYTES)?;
        let (checked, checksum) = frame.split_at(HEAD_BYTES + stored);
        self.chain = xxh3_64_with_seed(checked, self.chain);
        if checksum != self.chain.to_le_bytes() {
            return Err(self.damaged("wrong checksum"));
        }
        let content = zstd::bulk::decompress(&checked[HEAD_BYTES..], length);
        let content = content.map_err(|error| self.damaged(&error.to_string()))?;
        self.offset += frame.len() as u64;
        Ok((kind, section, content.into()))
    }

    /// Checks that nothing follows the last frame.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if self.input.read(&mut [0]).map_err(unreadable)? == 0 {
            Ok(())
        } else {
            Err(self.damaged("data after the end"))
        }
    }

    pub(super) fn damaged(&self, problem: &str) -> io::Error {
        invalid(format!("the backup is damaged at byte {}: {problem}", self.offset))
    }

    fn append(&mut self, frame: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
        frame.reserve_exact(bytes);
        if self.input.by_ref().take(bytes as u64).read_to_end(frame).map_err(unreadable)? < bytes {
            return Err(invalid(format!(
                "the backup is truncated or damaged: its frame at byte {} is incomplete",
                self.offset
            )));
        }
        Ok(())
    }
}

/// Explains a failure to decrypt.
fn unreadable(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            invalid(format!("the backup is truncated or damaged: {error}"))
        }
        _ => error,
    }
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message.into())
}
