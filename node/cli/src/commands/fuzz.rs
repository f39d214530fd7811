//! Fuzzes the readers of `odgm import`. The bits of the first byte of an input are options, and the rest is the file.

use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::bulk;

use super::arguments::{Charset, Import, ImportHistory};
use super::export::jsonl;
use super::export::table::Table;
use super::import::source::Source;

const ID: u8 = 1;
const DECIMAL_COMMA: u8 = 2;
const LATIN_1: u8 = 4;
const TEXT: u8 = 8;
const ID_FROM_ROW: u8 = 16;

/// Reads a file, and checks that both exports of its keys are read back equal.
pub fn run(input: &[u8]) -> bool {
    let Some((options, file)) = input.split_first() else { return false };
    let Ok(writes) = read(*options, file) else { return false };
    let (mut table, mut csv) = (Table::new().expect("a temporary file is writable"), Vec::new());
    writes.chunks(bulk::MAX_WRITES).for_each(|chunk| table.add(chunk).expect("a temporary file is writable"));
    let printed = table.print(&ProgressBar::hidden(), |text| std::io::Write::write_all(&mut csv, text));
    printed.expect("a temporary file is readable");
    for export in [jsonl::lines(&writes), csv] {
        assert_eq!(read(0, &export).as_ref(), Ok(&writes), "{}", export.escape_ascii());
    }
    true
}

/// Returns valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let table = "id,n,text,ok\r\n007,1.50,\"a, \"\"b\"\"\nü\",TRUE\r\n\r\nb,-3e2,=1,false\r\n";
    let texts = [
        (ID, table),
        (ID_FROM_ROW, table),
        (ID | DECIMAL_COMMA | TEXT, "\u{feff}# title\n ID ;n;text;\na;1.234,5;1;\nb;2;;\n"),
        (ID, "{\"id\":1,\"n\":[1.0,{\"a\":null}]}\n{\"n\": \"\\u00fc;@\", \"id\": \"b\"}\n"),
        (ID, "[{\"id\":\"a\"},\n {\"id\":-2}]"),
        (
            0,
            "{\"object\":\"a\",\"entry\":\"e\",\"base64\":\"/wA=\",\"encoding\":\"e\",\"expires_unix_ms\":1}\n",
        ),
        (
            0,
            "{\"object\":\"a\",\"value\":\"{\\\"n\\\": 1}\",\"attachment\":\"-\"}{\"object\":\"b\",\"value\":null}",
        ),
        (
            0,
            "_object,_entry,n,m,_value,_base64,_encoding,_attachment,_expires,_original\n\
             a,,1,[],,,zenoh/bytes,u,2030-01-31T12:00:00.000Z,\"{\"\"m\"\":[], \"\"n\"\":1}\"\n\
             a,e,,,'=x;'-,,,,,\nb,,,,,/wA=,e,,'253402300800000,\n",
        ),
    ];
    let utf_16 = table.replace(',', "\t").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let others = [(ID, utf_16), (ID | LATIN_1, b"id|n\ra|caf\xe9\x80\r".to_vec())];
    let files = texts.map(|(options, text)| (options, Vec::from(text))).into_iter().chain(others);
    files.map(|(options, file)| [vec![options], file].concat()).collect()
}

fn read(options: u8, bytes: &[u8]) -> Result<Vec<Write>, String> {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    std::io::Write::write_all(&mut file, bytes).expect("a temporary file is writable");
    let has = |option: u8| options & option != 0;
    let arguments = Import {
        collection: CollectionName::system(),
        file: file.path().to_owned(),
        id: Vec::from_iter(has(ID).then(|| "id".to_owned())),
        id_from_row: has(ID_FROM_ROW) && !has(ID),
        id_prefix: None,
        overwrite: false,
        series: None,
        format: None,
        charset: has(LATIN_1).then_some(Charset::Latin1),
        text: Vec::from_iter(has(TEXT).then(|| "text".to_owned())),
        missing: Vec::new(),
        header_line: None,
        decimal_point: false,
        decimal_comma: has(DECIMAL_COMMA),
        history: ImportHistory::Auto,
        dry_run: true,
    };
    let mut source = Source::open(&arguments).map_err(|problem| problem.to_string())?;
    let (contents, mut writes) = (source.check(1 << 20).map_err(|problem| problem.to_string())?, Vec::new());
    let read = source.read(&ProgressBar::hidden(), &mut |_, mut write| {
        // The packs in which keys are written and exported do not distinguish an empty attachment from none.
        write
            .value
            .iter_mut()
            .for_each(|value| _ = value.attachment.take_if(|attachment| attachment.is_empty()));
        writes.push(write);
        Ok(())
    });
    read.expect("a checked file is readable");
    assert_eq!(writes.len() as u64, contents.keys);
    Ok(writes)
}
