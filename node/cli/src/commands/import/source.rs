//! The input of an import: detects its format, checks it, and reads it any number of times. All calls block.

use std::io::Read;
use std::path::Path;

use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::{ObjectId, Value};
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_transport::wire;

use super::cell::Decimal;
use super::column::Column;
use super::exported::Exported;
use super::header::Header;
use super::id::Ids;
use super::keys::Keys;
use super::plain::Plain;
use super::record::{Problem, Visit};
use super::text::Text;
use super::{json, recording, shape};
use crate::backup::Location;
use crate::commands::arguments::{Import, RecordFormat};
use crate::commands::progress::{self, Unit};

/// An opened input.
pub(crate) struct Source {
    text: Text,
    reader: Reader,
    /// The object whose samples the rows are. Their ids are then times.
    pub(super) series: Option<ObjectId>,
    /// The captures of the collection.
    pub(super) names: CapturedNames,
}

enum Reader {
    Json(Option<Ids>),
    Plain(Plain),
    Exported(Exported),
}

/// What a valid input contains.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) objects: u64,
    pub(crate) keys: u64,
    /// The total size of the keys and values.
    pub(crate) bytes: u64,
    /// The decisions about the input that the user should know of.
    pub(crate) notes: Vec<String>,
    /// The own name of the first series that gets a value instead of a sample.
    pub(super) hidden: Option<String>,
}

impl Source {
    /// Opens the input. A stream is copied to a temporary file.
    pub(crate) fn open(arguments: &Import) -> Result<Self, Problem> {
        let path = &arguments.file;
        let location =
            if path.as_os_str() == "-" { Location::Standard } else { Location::Path(path.clone()) };
        let text = Text::decode(location.open()?, arguments.charset)?;
        let reader = match arguments.format.map_or_else(|| detect(path, &text), Ok)? {
            RecordFormat::Csv => table(&text, arguments)?,
            RecordFormat::Jsonl => {
                refuse_csv_options(arguments)?;
                Reader::Json(Ids::of(arguments))
            }
        };
        Ok(Source { text, reader, series: None, names: CapturedNames::default() })
    }

    /// Checks all that can be checked without writing. `limit` is the maximum size of a value.
    pub(crate) fn check(&mut self, limit: u64) -> Result<Contents, Problem> {
        let (bar, mut all) =
            (progress::bar("checking", Some(self.text.bytes()), Unit::Bytes), Keys::default());
        let (mut bytes, mut hidden, names) = (0, None, self.names.clone());
        let notes = self.read(&bar, &mut |line, write| {
            if hidden.is_none() && write.key.entry.is_none() && names.retention(&write.key).is_some() {
                hidden = write.value.as_ref().and_then(|_| names.name_of(&write.key));
            }
            bytes += write.size() as u64;
            all.add(&write.key);
            check_value(&write, limit).map_err(|cause| Problem::Line(line, cause))
        })?;
        let (objects, keys, mut suspects) = all.finish();
        if !suspects.is_empty() {
            bar.reset();
            self.read(&bar, &mut |line, write| {
                suspects.add(line, &write.key);
                Ok(())
            })?;
        }
        suspects.finish().map_err(|problem| match self.reader {
            Reader::Json(None) | Reader::Exported(_) => problem,
            _ if self.series.is_some() => problem,
            _ => Problem::File(format!(
                "{problem}; if these are different objects, name more columns with --id, or use --id-from-row"
            )),
        })?;
        Ok(Contents { objects, keys, bytes, notes, hidden })
    }

    /// Visits all keys, and advances the bar by the bytes read.
    pub(crate) fn read(&mut self, bar: &ProgressBar, visit: Visit<'_>) -> Result<Vec<String>, Problem> {
        let input = bar.wrap_read(self.text.reader()?);
        let series = self.series.as_ref();
        let visit: Visit<'_> = &mut |line: u64, mut write: Write| -> Result<(), Problem> {
            if let Some(object) = series {
                write.key = recording::key(object, write.key.object.as_str())
                    .map_err(|cause| Problem::Line(line, cause))?;
            }
            visit(line, write)
        };
        match &mut self.reader {
            Reader::Json(ids) => json::read(input, ids.as_ref(), visit),
            Reader::Plain(plain) => plain.read(input, visit),
            Reader::Exported(exported) => exported.read(input, visit),
        }
    }
}

fn detect(path: &Path, text: &Text) -> Result<RecordFormat, Problem> {
    let mut head = Vec::new();
    text.reader()?.take(4096).read_to_end(&mut head)?;
    let extension = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_json = match (head.trim_ascii_start(), extension.as_str()) {
        ([b'{', ..], _) => true,
        ([b'_', ..], _) => false,
        (_, "json" | "jsonl" | "ndjson") => true,
        // The export of an empty collection.
        _ if head.is_empty() => true,
        (_, "csv" | "tsv") => false,
        (first, _) => first.starts_with(b"["),
    };
    Ok(if is_json { RecordFormat::Jsonl } else { RecordFormat::Csv })
}

fn refuse_csv_options(arguments: &Import) -> Result<(), Problem> {
    let options = [
        ("--text", !arguments.text.is_empty()),
        ("--missing", !arguments.missing.is_empty()),
        ("--header-line", arguments.header_line.is_some()),
        ("--decimal-point", arguments.decimal_point),
        ("--decimal-comma", arguments.decimal_comma),
    ];
    match options.into_iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => Err(Problem::File(format!("{option} is for CSV, but this is JSON"))),
        None => Ok(()),
    }
}

fn table(text: &Text, arguments: &Import) -> Result<Reader, Problem> {
    let line = arguments.header_line;
    let Some(ids) = Ids::of(arguments) else {
        let advice = "name the one that holds the id with --id, or pass --id-from-row";
        let header = Header::find(text, Column::Object.name(), line, advice)?;
        return Exported::new(header, Decimal::of(arguments).unwrap_or(Decimal::Point)).map(Reader::Exported);
    };
    let header = match ids.given.first() {
        Some(id) => Header::find(text, id, line, &format!("--id {id:?} names none of them"))?,
        None => shape::find(text, line)?,
    };
    if header.row.filled().any(|(_, name)| Column::named(name) == Some(Column::Object)) {
        let cause =
            "odgm wrote this file, as the column \"_object\" shows; import it without --id or --id-from-row";
        return Err(Problem::Line(header.row.line, cause.to_owned()));
    }
    Plain::open(text, header, ids, arguments).map(Reader::Plain)
}

/// Refuses what a node would refuse.
fn check_value(write: &Write, limit: u64) -> Result<(), String> {
    let Some(Value { payload, encoding, attachment }) = &write.value else { return Ok(()) };
    for (what, bytes) in
        [("value", payload.len()), ("attachment", attachment.as_ref().map_or(0, |it| it.len()))]
    {
        if bytes as u64 > limit {
            return Err(format!(
                "the {what} of {:?} has {bytes} bytes, the limit is {limit}",
                write.key.to_string()
            ));
        }
    }
    if encoding == Value::NONE_ENCODING {
        return Err(format!("the encoding {encoding} is reserved for objects without a value"));
    }
    wire::check_encoding(encoding).map_err(|error| error.to_string())
}
