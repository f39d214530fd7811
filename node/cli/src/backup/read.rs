//! Reads a backup in two passes: the first verifies all of it and finds the complete sections, the second
//! returns their keys. All calls block.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufReader, Seek};

use odgm_shard_client::copy::Write;
use odgm_shard_protocol::protocol::bulk;

use super::contents::{Header, Section, Tally};
use super::encryption::{self, Identities};
use super::frame::{FrameReader, Kind};
use super::label::Label;

/// A verified backup.
pub(crate) struct Backup {
    pub(crate) header: Header,
    /// One section per partition of each collection.
    pub(crate) sections: Vec<Section>,
    file: File,
    identities: Identities,
}

/// Reads the label from the start of a backup. Consumes all input if that is too short.
pub(super) fn label(input: &mut &[u8]) -> Option<Label> {
    if input.starts_with(encryption::MAGIC) {
        return encryption::label(input);
    }
    let (_, _, header) = FrameReader::new(input).ok()?.read().ok()?;
    Some(Label::of(&serde_json::from_slice(&header).ok()?))
}

/// Verifies every checksum, count and digest of a backup. `progress` receives the number of bytes read.
pub(crate) fn verify(
    mut file: File,
    identities: Identities,
    mut progress: impl FnMut(u64),
) -> io::Result<Backup> {
    file.rewind()?;
    let mut frames = FrameReader::new(identities.plaintext(BufReader::new(&file))?)?;
    let (kind, _, content) = frames.read()?;
    let header = serde_json::from_slice::<Header>(&content).map_err(|error| error.to_string());
    let header =
        header.map_err(|error| frames.damaged(&format!("invalid header in a {kind:?} frame: {error}")))?;
    let mut partitions = BTreeMap::new();
    for spec in &header.collections {
        spec.validate().map_err(|error| frames.damaged(&format!("invalid description: {error}")))?;
        if partitions.insert(spec.name.as_str(), spec.partitions).is_some() {
            return Err(frames.damaged(&format!("collection {} is described twice", spec.name)));
        }
    }
    // A small header can describe billions of partitions, so only those that were read are kept in memory.
    let mut found = BTreeSet::new();
    let (mut tallies, mut sections) = (HashMap::<u32, Tally>::new(), Vec::<Section>::new());
    let mut complete = BTreeSet::new();
    loop {
        let (kind, number, content) = frames.read()?;
        match kind {
            _ if complete.contains(&number) => {
                return Err(frames.damaged("a frame follows the end of its section"));
            }
            Kind::Header => return Err(frames.damaged("a second header")),
            Kind::Keys => {
                let writes =
                    bulk::decode(&content).filter(|writes| writes.iter().all(|write| write.value.is_some()));
                let tally = tallies.entry(number).or_default();
                writes
                    .ok_or_else(|| frames.damaged("invalid keys"))?
                    .iter()
                    .for_each(|write| tally.add(write));
            }
            Kind::Section => {
                let tally = tallies.remove(&number).unwrap_or_default();
                let section = serde_json::from_slice::<Section>(&content).ok().filter(|section| {
                    let described = partitions.get_key_value(section.collection.as_str());
                    section.number == number
                        && section.tally == tally
                        && described.is_some_and(|(name, count)| {
                            section.partition < *count && found.insert((*name, section.partition))
                        })
                });
                sections.push(
                    section.ok_or_else(|| frames.damaged("a partition differs from its counts or digest"))?,
                );
                complete.insert(number);
            }
            Kind::End => break,
        }
        progress(frames.offset);
    }
    frames.finish()?;
    let mut wanted = partitions.iter().flat_map(|(name, count)| (0..*count).map(|number| (*name, number)));
    if let Some((collection, partition)) = wanted.find(|partition| !found.contains(partition)) {
        return Err(frames.damaged(&format!("partition {collection}/{partition} is missing")));
    }
    drop(frames);
    Ok(Backup { header, sections, file, identities })
}

impl Backup {
    /// Counts the keys of one collection, or of all, that have expired by themselves or with their object.
    pub(crate) fn expired_keys(&self, collection: Option<&str>, now_unix_ms: u64) -> io::Result<u64> {
        let may_expire = |section: &Section| {
            section.tally.keys > section.tally.permanent_keys
                && collection.is_none_or(|name| name == section.collection)
        };
        let (mut expired, mut expired_objects) = (0, HashMap::new());
        if self.sections.iter().any(may_expire) {
            self.read_keys(|section, writes| {
                for Write { key, expiry_ms, .. } in writes.into_iter().filter(|_| may_expire(section)) {
                    let is_due = (1..=now_unix_ms).contains(&expiry_ms);
                    expired += u64::from(is_due || expired_objects.get(&section.number) == Some(&key.object));
                    if is_due && key.entry.is_none() {
                        expired_objects.insert(section.number, key.object);
                    }
                }
                true
            })?;
        }
        Ok(expired)
    }

    /// Passes the keys of the complete sections to `each`, frame by frame, until it returns `false`. The frames
    /// of a section are in key order, and those of different sections are interleaved.
    pub(crate) fn read_keys(&self, mut each: impl FnMut(&Section, Vec<Write>) -> bool) -> io::Result<()> {
        let sections: HashMap<u32, &Section> =
            self.sections.iter().map(|section| (section.number, section)).collect();
        (&self.file).rewind()?;
        let mut frames = FrameReader::new(self.identities.plaintext(BufReader::new(&self.file))?)?;
        loop {
            let (kind, number, content) = frames.read()?;
            let is_last = match (kind, sections.get(&number)) {
                (Kind::Keys, Some(section)) => {
                    !each(section, bulk::decode(&content).ok_or_else(|| frames.damaged("invalid keys"))?)
                }
                _ => kind == Kind::End,
            };
            if is_last {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{Encoded, FrameWriter};
    use super::*;

    #[test]
    fn a_small_header_that_describes_many_partitions_needs_little_memory() {
        let many = Vec::from_iter((0..20_000).map(|number| format!("{number:060}")));
        for (names, cause) in [
            (vec!["x".repeat(16 << 20)], "must match"),
            (many, "/0 is missing"),
            (vec!["a".to_owned(); 2], "described twice"),
        ] {
            let described = names.iter().map(|name| format!(r#"{{"name":"{name}","partitions":1024}}"#));
            let collections = Vec::from_iter(described).join(",");
            let header =
                format!(r#"{{"id":"","created_unix_ms":0,"version":"","collections":[{collections}]}}"#);
            let mut frames = FrameWriter::new(tempfile::tempfile().unwrap()).unwrap();
            frames.write(&Encoded::new(Kind::Header, 0, header.as_bytes()).unwrap()).unwrap();
            frames.write(&Encoded::new(Kind::End, 0, b"").unwrap()).unwrap();
            let problem = verify(frames.output, Identities::default(), drop).err().unwrap().to_string();
            assert!(problem.contains(cause), "{problem}");
        }
    }
}
