//! Writes CSV. The columns depend on all keys, so these are kept in a temporary file until the last was seen.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write as _};
use std::time::{Duration, SystemTime};

use base64::Engine;
use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::protocol::bulk;
use odgm_shard_protocol::protocol::refusal::JSON;

use super::fields::{Fields, Object};
use crate::commands::import::column::{Column, NO_ENCODING, name_cell};
use crate::commands::import::{cell, members};
use crate::output::Failure;

/// The first millisecond of the year 10000, which RFC 3339 cannot express.
const END_OF_CALENDAR_MS: u64 = 253_402_300_800_000;

/// The cells of the reserved columns; an empty one is absent.
type Reserved<'a> = [Cow<'a, str>; Column::ALL.len()];

/// The keys of an export, and the columns that they need.
pub(crate) struct Table {
    spool: File,
    chunks: u64,
    fields: Fields,
    is_used: [bool; Column::ALL.len()],
    is_ascii: bool,
}

impl Table {
    pub(crate) fn new() -> Result<Self, Failure> {
        let (spool, mut is_used) = (tempfile::tempfile().map_err(spool_failure)?, [false; Column::ALL.len()]);
        is_used[Column::Object as usize] = true;
        Ok(Table { spool, chunks: 0, fields: Fields::default(), is_used, is_ascii: true })
    }

    /// Adds up to [`bulk::MAX_WRITES`] keys.
    pub(crate) fn add(&mut self, chunk: &[Write]) -> Result<(), Failure> {
        for write in chunk {
            let object = object_of(write).filter(|object| self.fields.add(object));
            for (is_used, cell) in self.is_used.iter_mut().zip(reserved(write, object.as_ref())) {
                *is_used |= !cell.is_empty();
                self.is_ascii &= cell.is_ascii();
            }
            if let Some(object) = object {
                self.is_used[Column::Original as usize] |= !object.is_compact;
                self.is_ascii &= object.text.is_ascii() && !object.text.contains("\\u");
            }
        }
        let packed = bulk::encode(chunk);
        self.chunks += 1;
        let length = (packed.len() as u64).to_le_bytes();
        self.spool.write_all(&length).and_then(|()| self.spool.write_all(&packed)).map_err(spool_failure)
    }

    /// Passes the text of the table to `print`, in parts.
    pub(crate) fn print(
        self,
        bar: &ProgressBar,
        mut print: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let Table { mut spool, chunks, fields, mut is_used, is_ascii } = self;
        let (names, is_order_kept) = fields.ordered();
        is_used[Column::Original as usize] |= !is_order_kept;
        let positions = names.iter().enumerate().map(|(position, name)| (name.as_str(), position)).collect();
        let layout = Layout { is_used, positions };
        // Without the mark, Excel assumes a legacy code page.
        if !is_ascii && !io::stdout().is_terminal() {
            print("\u{feff}".as_bytes())?;
        }
        let header = Column::ALL.map(|column| Cow::Borrowed(column.name()));
        print(&text_of([layout.arrange(header, names.iter().map(|name| name_cell(name)).collect())])?)?;
        spool.rewind().map_err(spool_failure)?;
        for _ in 0..chunks {
            let chunk = read_chunk(&mut spool).map_err(spool_failure)?;
            print(&text_of(chunk.iter().map(|write| layout.row(write)))?)?;
            bar.inc(chunk.len() as u64);
        }
        Ok(())
    }
}

/// The final columns.
struct Layout<'a> {
    is_used: [bool; Column::ALL.len()],
    /// The position of each field among the fields.
    positions: HashMap<&'a str, usize>,
}

impl Layout<'_> {
    fn row<'a>(&self, write: &'a Write) -> Vec<Cow<'a, str>> {
        let placed = object_of(write).and_then(|object| {
            let positions = object.members.0.iter().map(|(name, _)| self.positions.get(&**name).copied());
            Some((positions.collect::<Option<Vec<_>>>()?, object))
        });
        let mut cells = reserved(write, placed.as_ref().map(|(_, object)| object));
        let mut fields = vec![Cow::Borrowed(""); self.positions.len()];
        if let Some((positions, object)) = placed {
            if !object.is_compact || !positions.is_sorted() {
                cells[Column::Original as usize] = cell::of_text(object.text);
            }
            for (position, (_, value)) in positions.into_iter().zip(object.members.0) {
                fields[position] = match members::string(value) {
                    Some(Cow::Borrowed(text)) => cell::of_string(text),
                    Some(Cow::Owned(text)) => cell::of_string(&text).into_owned().into(),
                    None => cell::guarded(value),
                };
            }
        }
        self.arrange(cells, fields)
    }

    /// Returns the key, then the fields, then the other columns that are used.
    fn arrange<'a>(&self, reserved: Reserved<'a>, mut fields: Vec<Cow<'a, str>>) -> Vec<Cow<'a, str>> {
        let mut row = Vec::with_capacity(reserved.len() + fields.len());
        for (column, cell) in Column::ALL.into_iter().zip(reserved) {
            row.extend(self.is_used[column as usize].then_some(cell));
            if column == Column::Entry {
                row.append(&mut fields);
            }
        }
        row
    }
}

fn object_of(write: &Write) -> Option<Object<'_>> {
    Object::parse(&write.value.as_ref()?.payload)
}

/// Returns the reserved cells but `_original`. `object` is the value if it is exported as fields.
fn reserved<'a>(write: &'a Write, object: Option<&Object<'_>>) -> Reserved<'a> {
    let mut cells = Reserved::default();
    let mut set = |(column, cell): (Column, Cow<'a, str>)| cells[column as usize] = cell;
    set((Column::Object, name_cell(write.key.object.as_str())));
    if let Some(entry) = &write.key.entry {
        set((Column::Entry, cell::of_text(entry.as_str())));
    }
    if let Some(value) = &write.value {
        if object.is_none() {
            set(text_or_base64(&value.payload, Column::Value, Column::Base64));
        }
        match (value.encoding.as_str(), object) {
            (JSON, Some(_)) | ("", None) => {}
            ("", Some(_)) => set((Column::Encoding, NO_ENCODING.into())),
            (NO_ENCODING, _) => set((Column::Encoding, cell::marked(NO_ENCODING))),
            (encoding, _) => set((Column::Encoding, cell::of_text(encoding))),
        }
        if let Some(attachment) = &value.attachment {
            set(text_or_base64(attachment, Column::Attachment, Column::AttachmentBase64));
        }
    }
    match write.expiry_ms {
        0 => {}
        // A spreadsheet would round a number of 13 digits.
        unix_ms @ ..END_OF_CALENDAR_MS => {
            let time =
                humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms));
            set((Column::Expires, time.to_string().into()));
        }
        unix_ms => set((Column::Expires, cell::marked(&unix_ms.to_string()))),
    }
    cells
}

fn text_or_base64(bytes: &[u8], text_column: Column, base64_column: Column) -> (Column, Cow<'_, str>) {
    let is_binary = |byte: u8| byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r');
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.bytes().fold(false, |found, byte| found | is_binary(byte)) => {
            (text_column, cell::of_text(text))
        }
        _ => {
            let base64 = base64::engine::general_purpose::STANDARD.encode(bytes);
            (base64_column, cell::of_text(&base64).into_owned().into())
        }
    }
}

fn text_of<'a>(rows: impl IntoIterator<Item = Vec<Cow<'a, str>>>) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in rows {
        writer.write_record(row.iter().map(|cell| cell.as_bytes()))?;
    }
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

fn read_chunk(spool: &mut File) -> io::Result<Vec<Write>> {
    let (mut length, mut packed) = ([0; 8], Vec::new());
    spool.read_exact(&mut length)?;
    spool.take(u64::from_le_bytes(length)).read_to_end(&mut packed)?;
    bulk::decode(&packed.into()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn spool_failure(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    Failure::Refused(format!("failed to use a temporary file in {} (TMPDIR): {error}", directory.display()))
}
