//! The small files of a store: the pointer to the active generation, and the clean-close marker. The pointer
//! is replaced by rename, so a crash leaves either the old or the new one.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::workarounds::journal::JournalEnd;
use crate::disk::dirs::{names, read_if_exists, sync_dir};

use crate::repair::one_byte;
use crate::{Error, Result};

const FILE: &str = "current";
const VERSION: &str = "1";
const KIND: &str = "odgm-data";
const CLOSED_FILE: &str = "closed";
const CLOSED_KIND: &str = "odgm-closed";
const POINTER: &str = "generation pointer";
const CLOSE: &str = "clean-close marker";
/// Upper bound on the size of these files.
const LONGEST: usize = 128;

/// Returns the directory of a generation.
pub(super) fn generation_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(number.to_string())
}

/// Returns the directory in which the first generation is created, before the pointer exists.
pub(super) fn staging_dir(dir: &Path) -> PathBuf {
    dir.join("1.new")
}

/// Returns the active generation, or `None` if there never was one.
pub(super) fn read(dir: &Path) -> Result<Option<u64>> {
    let line = read_line(&dir.join(FILE), KIND, POINTER)?;
    Ok(line.map(|[generation]| generation))
}

/// Points to a generation. Durable and visible on return.
pub(super) fn switch(dir: &Path, number: u64) -> Result<()> {
    write_line(dir, FILE, KIND, &[number])
}

/// Returns the generation that was closed, and the end of its newest journal at that time.
pub(super) fn read_closed(dir: &Path) -> Result<Option<(u64, JournalEnd)>> {
    let line = read_line(&dir.join(CLOSED_FILE), CLOSED_KIND, CLOSE)?;
    Ok(line.map(|[generation, number, bytes]| (generation, JournalEnd { number, bytes })))
}

/// Writes the clean-close marker. Later writes do not invalidate it, because a journal only grows or is
/// removed.
pub(super) fn mark_closed(dir: &Path, generation: u64, end: &JournalEnd) -> Result<()> {
    write_line(dir, CLOSED_FILE, CLOSED_KIND, &[generation, end.number, end.bytes])
}

/// Returns an error for each small file of a store with a corrupt byte that [`read`] and [`read_closed`]
/// correct.
pub(super) fn spoiled(dir: &Path) -> Vec<Error> {
    let pointer = read_if_exists(&dir.join(FILE)).and_then(|bytes| match bytes {
        Some(bytes) => numbers::<1>(&dir.join(FILE), &bytes, KIND, POINTER).map(drop),
        None => Ok(()),
    });
    let closed = read_if_exists(&dir.join(CLOSED_FILE)).and_then(|bytes| match bytes {
        Some(bytes) => numbers::<3>(&dir.join(CLOSED_FILE), &bytes, CLOSED_KIND, CLOSE).map(drop),
        None => Ok(()),
    });
    [pointer.err(), closed.err()].into_iter().flatten().collect()
}

/// Reads the numbers in a one-line file, correcting a single corrupt byte. Returns `None` if the file is
/// absent.
fn read_line<const N: usize>(path: &Path, kind: &str, what: &str) -> Result<Option<[u64; N]>> {
    let Some(mut bytes) = read_if_exists(path)? else { return Ok(None) };
    let found = numbers(path, &bytes, kind, what);
    let Err(error) = found else { return found.map(Some) };
    if bytes.len() > LONGEST || !one_byte(&mut bytes, |bytes| numbers::<N>(path, bytes, kind, what).is_ok()) {
        return Err(error);
    }
    tracing::warn!(%error, "corrected one corrupt byte");
    numbers(path, &bytes, kind, what).map(Some)
}

/// Parses the numbers in a one-line file.
fn numbers<const N: usize>(path: &Path, bytes: &[u8], kind: &str, what: &str) -> Result<[u64; N]> {
    let corrupt = || Error::Corrupt { path: path.to_owned(), offset: 0, what: what.to_owned() };
    let text = std::str::from_utf8(bytes).map_err(|_| corrupt())?;
    let fields: Vec<_> = text.split_ascii_whitespace().collect();
    let [found, version, numbers @ .., _checksum] = &fields[..] else { return Err(corrupt()) };
    if *found != kind {
        return Err(corrupt());
    }
    if *version != VERSION {
        let (found, supported) = ((*version).to_owned(), VERSION.to_owned());
        return Err(Error::Format { path: path.to_owned(), found, supported });
    }
    let numbers: Vec<u64> = numbers.iter().filter_map(|number| number.parse().ok()).collect();
    let numbers: [u64; N] = numbers.try_into().map_err(|_| corrupt())?;
    if line(kind, &numbers) == text { Ok(numbers) } else { Err(corrupt()) }
}

fn line(kind: &str, numbers: &[u64]) -> String {
    let mut body = format!("{kind} {VERSION}");
    for number in numbers {
        body.push_str(&format!(" {number}"));
    }
    format!("{body} {:08x}\n", crc32fast::hash(body.as_bytes()))
}

fn write_line(dir: &Path, name: &str, kind: &str, numbers: &[u64]) -> Result<()> {
    let path = dir.join(name);
    let partial = path.with_extension("partial");
    let written = File::create(&partial).and_then(|mut file| {
        file.write_all(line(kind, numbers).as_bytes())?;
        file.sync_all()
    });
    written.map_err(|error| Error::io("write", &partial, error))?;
    std::fs::rename(&partial, &path).map_err(|error| Error::io("rename", &path, error))?;
    sync_dir(dir)
}

/// Returns the generations in a directory, excluding the staged one.
pub(super) fn generations(dir: &Path) -> Result<Vec<u64>> {
    Ok(names(dir)?.iter().filter_map(|name| name.to_str()?.parse().ok()).collect())
}
