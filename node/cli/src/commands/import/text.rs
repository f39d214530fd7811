//! The input of an import as UTF-8 that can be read repeatedly. Like [`odgm_shard_protocol::text`], it recognizes UTF-16
//! and never guesses a legacy code page, but it does not hold the file in memory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};

use encoding_rs::{DecoderResult, Encoding, UTF_8, WINDOWS_1252};
use odgm_shard_protocol::text;

use super::record::Problem;
use crate::commands::arguments::Charset;

pub(super) const BYTE_ORDER_MARK: &str = "\u{feff}";
const CHUNK_BYTES: usize = 256 << 10;

/// A file of valid UTF-8.
pub(super) struct Text {
    file: File,
    /// The offset after the byte-order mark.
    start: u64,
    bytes: u64,
}

impl Text {
    /// Validates a file. One that is not UTF-8 is converted into a temporary file.
    pub(super) fn decode(mut file: File, charset: Option<Charset>) -> Result<Self, Problem> {
        let refuse = |cause: &str| Err(Problem::File(cause.to_owned()));
        let head = head_of(&mut file)?;
        let encoding = text::detect(&head);
        let mut file = match head.as_slice() {
            b"PK\x03\x04" | b"\xd0\xcf\x11\xe0" => {
                return refuse("this is a workbook or an archive, not text; save the sheet as CSV");
            }
            [0x1f, 0x8b, ..] | b"\x28\xb5\x2f\xfd" => return refuse("the file is compressed; decompress it"),
            [0xff, 0xfe, 0, 0] | [0, 0, ..] | [_, 0, 0, 0] => {
                return refuse("the file is binary or UTF-32; save it as UTF-8");
            }
            _ if encoding != UTF_8 => converted(&file, encoding)?,
            _ => match (convert(&file, UTF_8, io::sink())?, charset) {
                (None, _) => file,
                (Some(line), _) if head.starts_with(BYTE_ORDER_MARK.as_bytes()) => {
                    return Err(Problem::Line(line, "invalid UTF-8".to_owned()));
                }
                (Some(_), Some(Charset::Latin1)) => converted(&file, WINDOWS_1252)?,
                (Some(line), None) => {
                    let cause = "the text is not UTF-8; save the file as UTF-8, or pass --charset latin-1 if it \
                                 is Latin-1 or Windows-1252";
                    return Err(Problem::Line(line, cause.to_owned()));
                }
            },
        };
        let start = if head_of(&mut file)?.starts_with(BYTE_ORDER_MARK.as_bytes()) { 3 } else { 0 };
        Ok(Text { bytes: file.metadata()?.len().saturating_sub(start), file, start })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a reader from the beginning, which invalidates all earlier readers.
    pub(super) fn reader(&self) -> io::Result<io::Take<&File>> {
        (&self.file).seek(SeekFrom::Start(self.start))?;
        Ok((&self.file).take(self.bytes))
    }
}

/// Counts lines that end with LF, CRLF or CR.
#[derive(Debug, Default)]
pub(super) struct Lines {
    ended: u64,
    is_after_cr: bool,
}

impl Lines {
    /// Returns the number of the line that the next byte belongs to.
    pub(super) fn current(&self) -> u64 {
        self.ended + 1
    }

    pub(super) fn advance(&mut self, bytes: &[u8]) {
        let Some((&first, rest)) = bytes.split_first() else { return };
        let ends = |before: u8, byte: u8| u8::from((byte == b'\r') | ((byte == b'\n') & (before != b'\r')));
        self.ended += u64::from(ends(if self.is_after_cr { b'\r' } else { 0 }, first));
        // Sums that fit a byte are vectorized.
        for (before, bytes) in bytes.chunks(128).zip(rest.chunks(128)) {
            let pairs = before.iter().zip(bytes);
            self.ended += u64::from(pairs.map(|(before, byte)| ends(*before, *byte)).sum::<u8>());
        }
        self.is_after_cr = bytes.ends_with(b"\r");
    }
}

/// Returns the first four bytes, and rewinds the file.
fn head_of(file: &mut File) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    file.rewind()?;
    (&*file).take(4).read_to_end(&mut head)?;
    file.rewind()?;
    Ok(head)
}

/// Writes a file as UTF-8. Stops at the first invalid sequence, and returns its line.
fn convert(mut file: &File, encoding: &'static Encoding, mut to: impl Write) -> io::Result<Option<u64>> {
    file.rewind()?;
    let (mut input, mut output) = (BufReader::with_capacity(CHUNK_BYTES, file), vec![0; CHUNK_BYTES]);
    let (mut decoder, mut lines) = (encoding.new_decoder_without_bom_handling(), Lines::default());
    loop {
        let chunk = input.fill_buf()?;
        let is_last = chunk.is_empty();
        let (result, read, written) = decoder.decode_to_utf8_without_replacement(chunk, &mut output, is_last);
        input.consume(read);
        lines.advance(&output[..written]);
        to.write_all(&output[..written])?;
        match result {
            DecoderResult::Malformed(..) => return Ok(Some(lines.current())),
            DecoderResult::InputEmpty if is_last => return Ok(None),
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
    }
}

fn converted(file: &File, encoding: &'static Encoding) -> Result<File, Problem> {
    let temporary = tempfile::tempfile()?;
    match convert(file, encoding, &temporary)? {
        None => Ok(temporary),
        // Every byte is valid in Windows-1252.
        Some(line) => Err(Problem::Line(line, "invalid UTF-16".to_owned())),
    }
}
