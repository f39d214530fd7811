//! The input of an import as UTF-8 that can be read repeatedly. Like [`odgm_shard_protocol::text`], it recognizes UTF-16
//! and never guesses a legacy code page, but it does not hold the file in memory.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};

use super::record::Problem;
use crate::commands::arguments::Charset;

pub(super) const BYTE_ORDER_MARK: &str = "\u{feff}";
const CHUNK_BYTES: u64 = 256 << 10;
/// The characters of Windows-1252 from 0x80 to 0x9f. All others are those of ISO 8859-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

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
        let mut file = match head.as_slice() {
            b"PK\x03\x04" | b"\xd0\xcf\x11\xe0" => {
                return refuse("this is a workbook or an archive, not text; save the sheet as CSV");
            }
            [0x1f, 0x8b, ..] | b"\x28\xb5\x2f\xfd" => return refuse("the file is compressed; decompress it"),
            [0xff, 0xfe, 0, 0] | [0, 0, ..] | [_, 0, 0, 0] => {
                return refuse("the file is binary or UTF-32; save it as UTF-8");
            }
            [0xff, 0xfe, ..] | [_, 0, ..] => from_utf_16(&file, u16::from_le_bytes)?,
            [0xfe, 0xff, ..] | [0, _, ..] => from_utf_16(&file, u16::from_be_bytes)?,
            _ => match (first_invalid_line(&file)?, charset) {
                (None, _) => file,
                (Some(line), _) if head.starts_with(BYTE_ORDER_MARK.as_bytes()) => {
                    return Err(Problem::Line(line, "invalid UTF-8".to_owned()));
                }
                (Some(_), Some(Charset::Latin1)) => from_latin_1(&file)?,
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

fn first_invalid_line(file: &File) -> io::Result<Option<u64>> {
    let (mut chunk, mut lines) = (Vec::new(), Lines::default());
    while file.take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        let error = std::str::from_utf8(&chunk).err();
        let valid = error.map_or(chunk.len(), |error| error.valid_up_to());
        lines.advance(&chunk[..valid]);
        chunk.drain(..valid);
        // Without a length, the character continues in the next chunk.
        if error.is_some_and(|error| error.error_len().is_some()) {
            break;
        }
    }
    Ok((!chunk.is_empty()).then(|| lines.current()))
}

fn from_utf_16(file: &File, unit: fn([u8; 2]) -> u16) -> Result<File, Problem> {
    let (mut converted, mut chunk, mut lines) = (tempfile::tempfile()?, Vec::new(), Lines::default());
    let invalid = |lines: &Lines| Problem::Line(lines.current(), "invalid UTF-16".to_owned());
    while file.take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        let mut units = Vec::from_iter(chunk.as_chunks::<2>().0.iter().copied().map(unit));
        // The second half of a surrogate pair is in the next chunk.
        units.pop_if(|last| (0xd800..0xdc00).contains(&*last));
        chunk.drain(..units.len() * 2);
        let mut is_valid = true;
        let characters = char::decode_utf16(units);
        let text: String = characters.map_while(|next| next.inspect_err(|_| is_valid = false).ok()).collect();
        lines.advance(text.as_bytes());
        if !is_valid {
            return Err(invalid(&lines));
        }
        converted.write_all(text.as_bytes())?;
    }
    if chunk.is_empty() { Ok(converted) } else { Err(invalid(&lines)) }
}

fn from_latin_1(mut file: &File) -> io::Result<File> {
    let mut characters = Vec::from_iter((0..=u8::MAX).map(char::from));
    characters.splice(0x80..0xa0, WINDOWS_1252.chars());
    let mut converted = BufWriter::new(tempfile::tempfile()?);
    file.rewind()?;
    for byte in io::BufReader::new(file).bytes() {
        converted.write_all(characters[usize::from(byte?)].encode_utf8(&mut [0; 4]).as_bytes())?;
    }
    Ok(converted.into_inner()?)
}
