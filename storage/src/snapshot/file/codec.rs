//! Frame codecs. Each frame is compressed independently; a frame that does not shrink is stored uncompressed.

use std::io::{Read, Write};

use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use zstd::bulk::{Compressor, Decompressor};

use crate::snapshot::{Compression, SnapshotStoreOptions};

/// The codec of a frame. The numbers must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub(super) enum FrameCodec {
    None = 0,
    Zstd = 1,
    Lz4 = 2,
    Gzip = 3,
}

impl From<FrameCodec> for u8 {
    fn from(codec: FrameCodec) -> u8 {
        codec as u8
    }
}

impl TryFrom<u8> for FrameCodec {
    type Error = String;

    fn try_from(number: u8) -> Result<Self, String> {
        match number {
            0 => Ok(FrameCodec::None),
            1 => Ok(FrameCodec::Zstd),
            2 => Ok(FrameCodec::Lz4),
            3 => Ok(FrameCodec::Gzip),
            other => Err(format!("codec {other}")),
        }
    }
}

impl From<Compression> for FrameCodec {
    fn from(compression: Compression) -> Self {
        match compression {
            Compression::None => FrameCodec::None,
            Compression::Zstd => FrameCodec::Zstd,
            Compression::Lz4 => FrameCodec::Lz4,
            Compression::Gzip => FrameCodec::Gzip,
        }
    }
}

impl From<FrameCodec> for Compression {
    fn from(codec: FrameCodec) -> Self {
        match codec {
            FrameCodec::None => Compression::None,
            FrameCodec::Zstd => Compression::Zstd,
            FrameCodec::Lz4 => Compression::Lz4,
            FrameCodec::Gzip => Compression::Gzip,
        }
    }
}

/// Compresses frames one at a time.
pub(super) enum Packer {
    None,
    Zstd(Compressor<'static>),
    Lz4,
    Gzip(flate2::Compression),
}

impl Packer {
    /// Creates a packer from validated options.
    pub(super) fn new(options: &SnapshotStoreOptions) -> std::io::Result<Self> {
        Ok(match options.compression {
            Compression::None => Packer::None,
            Compression::Zstd => Packer::Zstd(Compressor::new(options.level)?),
            Compression::Lz4 => Packer::Lz4,
            Compression::Gzip => Packer::Gzip(flate2::Compression::new(options.level.unsigned_abs())),
        })
    }

    /// Returns the codec and the stored form of `content`, preceded by `prefix` zero bytes. The codec is `None`
    /// if compression gains nothing.
    pub(super) fn pack(&mut self, content: &[u8], prefix: usize) -> (FrameCodec, Vec<u8>) {
        let raw = content.len();
        let mut out = Vec::new();
        // On any failure the content is stored uncompressed, which is always valid.
        let packed = match self {
            Packer::None => None,
            Packer::Zstd(zstd) => {
                // One byte smaller than the content, so that output that does not shrink does not fit.
                out.resize(prefix + raw - 1, 0);
                let packed = zstd.compress_to_buffer(content, &mut out[prefix..]);
                packed.ok().map(|stored| (FrameCodec::Zstd, stored))
            }
            Packer::Lz4 => {
                out.resize(prefix + lz4_flex::block::get_maximum_output_size(raw), 0);
                let packed = lz4_flex::block::compress_into(content, &mut out[prefix..]);
                packed.ok().map(|stored| (FrameCodec::Lz4, stored))
            }
            Packer::Gzip(level) => {
                out.reserve(prefix + raw);
                out.resize(prefix, 0);
                let mut gzip = GzEncoder::new(&mut out, *level);
                let packed =
                    gzip.write_all(content).and_then(|()| gzip.finish().map(|out| out.len() - prefix));
                packed.ok().map(|stored| (FrameCodec::Gzip, stored))
            }
        };
        if let Some((codec, stored)) = packed.filter(|(_, stored)| *stored < raw) {
            out.truncate(prefix + stored);
            return (codec, out);
        }
        out.clear();
        out.reserve(prefix + raw);
        out.resize(prefix, 0);
        out.extend_from_slice(content);
        (FrameCodec::None, out)
    }
}

/// Decompresses frames one at a time.
#[derive(Default)]
pub(super) struct Unpacker {
    zstd: Option<Decompressor<'static>>,
}

impl Unpacker {
    /// Decompresses a frame into `content`, replacing its contents. Returns `false` if `stored` does not
    /// decompress to exactly `raw` bytes. May take over the buffer of `stored`.
    pub(super) fn unpack(
        &mut self,
        codec: FrameCodec,
        stored: &mut Vec<u8>,
        raw: usize,
        content: &mut Vec<u8>,
    ) -> bool {
        content.resize(raw, 0);
        match codec {
            FrameCodec::None => {
                std::mem::swap(content, stored);
                content.len() == raw
            }
            FrameCodec::Zstd => {
                let zstd = match self.zstd.take() {
                    Some(zstd) => Ok(zstd),
                    None => Decompressor::new(),
                };
                let Ok(mut zstd) = zstd else { return false };
                let count = zstd.decompress_to_buffer(stored, &mut content[..]);
                self.zstd = Some(zstd);
                count.ok() == Some(raw)
            }
            FrameCodec::Lz4 => lz4_flex::block::decompress_into(stored, content).ok() == Some(raw),
            FrameCodec::Gzip => {
                let mut gzip = GzDecoder::new(&stored[..]);
                // The second read reaches the end of the stream, where the content checksum is verified.
                gzip.read_exact(content).is_ok()
                    && matches!(gzip.read(&mut [0]), Ok(0))
                    && gzip.into_inner().is_empty()
            }
        }
    }
}
