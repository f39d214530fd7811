//! Fuzzes the reader of backups.
//!
//! If the first byte of an input is even, the rest is the file. If it is odd, the rest is a sequence of frames without
//! compression and checksums, which exercises the code behind them: each has its kind, its section and its content, and
//! they are separated by [`SEPARATOR`].

use std::collections::HashMap;
use std::io::{self, Write as _};

use odgm_shard_protocol::object::Value;
use odgm_shard_protocol::protocol::bulk::{self, Write};
use serde_json::json;

use super::contents::{Section, Tally};
use super::frame::{Encoded, FrameWriter, Kind};
use super::read::{label, verify};

/// Never occurs in UTF-8.
const SEPARATOR: u8 = 0xfe;

/// Verifies a backup, and checks that its keys are those that its sections count.
pub fn run(input: &[u8]) -> bool {
    let Some((mode, rest)) = input.split_first() else { return false };
    drop(label(&mut &*rest));
    let write = || {
        let mut file = tempfile::tempfile()?;
        file.write_all(&if mode % 2 == 1 { sealed(rest)? } else { rest.to_vec() })?;
        io::Result::Ok(file)
    };
    let Ok(backup) = verify(write().expect("a temporary file is writable"), Default::default(), drop) else {
        return false;
    };
    let mut tallies = HashMap::<u32, Tally>::new();
    let read = backup.read_keys(|section, writes| {
        writes.iter().for_each(|write| tallies.entry(section.number).or_default().add(write));
        true
    });
    read.expect("a verified backup is readable");
    for section in &backup.sections {
        assert_eq!(tallies.remove(&section.number).unwrap_or_default(), section.tally);
    }
    let partitions = backup.header.collections.iter().map(|collection| collection.partitions as usize);
    assert_eq!(backup.sections.len(), partitions.sum::<usize>());
    true
}

/// Returns valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let value =
        Some(Value { payload: "1".into(), encoding: "text/plain".into(), attachment: Some("user".into()) });
    let write =
        |key: &str, expiry_ms| Some(Write { key: key.parse().ok()?, value: value.clone(), expiry_ms });
    let writes = Vec::from_iter([write("a", 0), write("a/e", 0), write("b", 1 << 41)].into_iter().flatten());
    let frame = |kind: Kind, section: u8, content: &[u8]| [&[kind as u8, section], content].concat();
    let section = |number: u8, writes: &[Write]| {
        let (collection, mut tally) = ("c".to_owned(), Tally::default());
        writes.iter().for_each(|write| tally.add(write));
        let section = Section {
            number: number.into(),
            collection,
            partition: (number - 1).into(),
            revision: 3,
            created: [].into(),
            tally,
        };
        frame(Kind::Section, number, json!(section).to_string().as_bytes())
    };
    let collection = json!({
        "name": "c",
        "partitions": 2,
        "replication": "raft",
        "events": {"retain": {"age": "1h 30m", "bytes": "1MiB"}},
        "indexes": [{"name": "n", "path": "/n"}],
        "capture": [{"keys": "fleet/**"}],
    });
    let header = json!({"id": "1", "created_unix_ms": 1, "version": "0.2.0", "collections": [collection]});
    let frames = [
        frame(Kind::Header, 0, header.to_string().as_bytes()),
        frame(Kind::Keys, 1, &bulk::encode(&writes)),
        frame(Kind::Keys, 3, &bulk::encode(&writes[..1])),
        section(2, &[]),
        section(1, &writes),
        frame(Kind::End, 0, b""),
    ]
    .join(&SEPARATOR);
    let file = sealed(&frames).expect("the frames are small");
    vec![[vec![1], frames].concat(), [vec![0], file].concat()]
}

fn sealed(frames: &[u8]) -> io::Result<Vec<u8>> {
    let mut file = FrameWriter::new(Vec::new())?;
    for frame in frames.split(|byte| *byte == SEPARATOR) {
        if let [kind, section, content @ ..] = frame {
            let kind = [Kind::End, Kind::Header, Kind::Keys, Kind::Section][usize::from(kind % 4)];
            file.write(&Encoded::new(kind, (*section).into(), content)?)?;
        }
    }
    Ok(file.output)
}
