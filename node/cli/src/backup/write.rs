//! Writes a backup. Several partitions may be written concurrently, each as its own section. All calls block.

use std::io::{self, Write as Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use odgm_shard_client::copy::{CreationOrder, Write};
use odgm_shard_protocol::protocol::bulk;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::wire::fitting_encoding;

use super::contents::{Header, Section, Tally};
use super::encryption::{Envelope, Recipient};
use super::frame::{Encoded, FrameWriter, Kind};
use super::label::Label;
use crate::output;

/// Size in bytes at which the keys of a section are written as a frame.
const FRAME_BYTES: usize = 1 << 20;

/// A backup of which nothing is written yet.
pub(crate) struct NewBackup {
    pub(crate) header: Header,
    pub(crate) output: Box<dyn Output + Send>,
    /// Without recipients, the backup is not encrypted.
    pub(crate) recipients: Vec<Recipient>,
}

/// A backup that is being written.
#[derive(Clone)]
pub(crate) struct BackupWriter {
    /// `None` once the backup is finished.
    frames: Arc<Mutex<Option<FrameWriter<Envelope<Counted>>>>>,
    sections: Arc<AtomicU32>,
}

impl BackupWriter {
    /// Writes the header, and returns it.
    pub(crate) fn start(NewBackup { header, output, recipients }: NewBackup) -> io::Result<(Self, Header)> {
        let output = Envelope::new(Counted { output, bytes: 0 }, &recipients, &Label::of(&header))?;
        let frames = Arc::new(Mutex::new(Some(FrameWriter::new(output)?)));
        let writer = BackupWriter { frames, sections: Arc::default() };
        writer.write(Kind::Header, 0, &serde_json::to_vec(&header)?)?;
        Ok((writer, header))
    }

    /// Begins the copy of a partition. Readers ignore a section that is not finished.
    pub(crate) fn section(&self, collection: &str, partition: u32) -> SectionWriter {
        let (number, collection) = (self.sections.fetch_add(1, Ordering::Relaxed) + 1, collection.to_owned());
        let section = Section {
            number,
            collection,
            partition,
            revision: 0,
            created: [].into(),
            tally: Tally::default(),
        };
        SectionWriter {
            backup: self.clone(),
            section,
            pending: Vec::new(),
            pending_bytes: 0,
            created: Vec::new(),
            is_queue: false,
        }
    }

    /// Completes the backup and flushes the output. Returns its size in bytes.
    pub(crate) fn finish(self) -> io::Result<u64> {
        self.write(Kind::End, 0, &[])?;
        let frames = self.frames.lock().unpoisoned().take().ok_or_else(finished)?;
        let mut output = frames.output.finish()?;
        output.flush()?;
        Ok(output.bytes)
    }

    fn write(&self, kind: Kind, section: u32, content: &[u8]) -> io::Result<()> {
        let frame = Encoded::new(kind, section, content)?;
        self.frames.lock().unpoisoned().as_mut().ok_or_else(finished)?.write(&frame)
    }
}

/// Counts the bytes of the file.
struct Counted {
    output: Box<dyn Output + Send>,
    bytes: u64,
}

impl Output for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn finished() -> io::Error {
    io::Error::other("the backup is already finished")
}

/// The copy of one partition.
pub(crate) struct SectionWriter {
    backup: BackupWriter,
    section: Section,
    pending: Vec<Write>,
    pending_bytes: usize,
    /// See [`Section::created`].
    created: Vec<u64>,
    /// Whether a worker has claimed from the partition. Set it before the first key.
    pub(crate) is_queue: bool,
}

impl SectionWriter {
    /// Adds the next key, in key order, with the first revision of its object. Its `expiry_ms` is Unix time.
    pub(crate) fn add(&mut self, created: u64, mut write: Write) -> io::Result<()> {
        if let Some(value) = &mut write.value {
            // The first version stored longer encodings than zenoh carries. Readers got this form.
            value.encoding = fitting_encoding(std::mem::take(&mut value.encoding));
        }
        self.section.tally.add(&write);
        let Tally { objects, keys, .. } = self.section.tally;
        let is_sortable = CreationOrder::applies(keys, self.is_queue);
        self.created.resize(if is_sortable { objects as usize } else { 0 }, created);
        self.pending_bytes += write.size();
        self.pending.push(write);
        if self.pending_bytes >= FRAME_BYTES || self.pending.len() >= bulk::MAX_WRITES {
            self.write_pending()?;
        }
        Ok(())
    }

    /// Completes the section, whose keys are those of the view at `revision`.
    pub(crate) fn finish(mut self, revision: u64) -> io::Result<Section> {
        self.write_pending()?;
        self.section.revision = revision;
        let Section { collection, partition, tally, .. } = &self.section;
        if self.is_queue && !CreationOrder::applies(tally.keys, true) {
            output::say(&format!(
                "{collection}/{partition} has too many keys for the backup to keep the order of its queue"
            ));
        }
        let created = if self.created.is_sorted() { Vec::new() } else { self.created };
        let stored = Section { created: created.into(), ..self.section.clone() };
        self.backup.write(Kind::Section, self.section.number, &serde_json::to_vec(&stored)?)?;
        Ok(self.section)
    }

    fn write_pending(&mut self) -> io::Result<()> {
        self.pending_bytes = 0;
        match std::mem::take(&mut self.pending).as_slice() {
            [] => Ok(()),
            writes => self.backup.write(Kind::Keys, self.section.number, &bulk::encode(writes)),
        }
    }
}
