//! Metering for the data layer.

use std::io::{Read, Write};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Call, LayerMeter};
use crate::Result;
use crate::data::{
    ApplicationDataStorage, CheckpointManifest, CheckpointRequest, Churn, DataImport, DataStatistics,
    DataView, Direction, Durability, Keyspace, Row, RowStart, RowStarts, SnapshotCapableStorage, WriteBatch,
    Writer,
};
use crate::log::RaftLogStorage;
use crate::unwind::fatal;

/// A shard's data store whose calls are counted.
#[derive(Debug)]
pub(in crate::composite) struct MeteredData {
    inner: Arc<dyn SnapshotCapableStorage>,
    meter: LayerMeter,
}

impl MeteredData {
    pub(in crate::composite) fn new(inner: Arc<dyn SnapshotCapableStorage>, meter: LayerMeter) -> Self {
        MeteredData { inner, meter }
    }

    fn metered(&self, inner: Box<dyn DataView>) -> Box<dyn DataView> {
        Box::new(MeteredView { inner, meter: self.meter.clone() })
    }
}

impl ApplicationDataStorage for MeteredData {
    fn view(&self) -> Box<dyn DataView> {
        self.metered(fatal(|| self.inner.view()))
    }

    fn lock_writer(&self) -> Writer<'_> {
        self.inner.lock_writer()
    }

    fn write_as(&self, writer: &mut Writer<'_>, batch: WriteBatch, durability: Durability) -> Result<()> {
        let bytes = batch.bytes();
        self.meter.run(|| self.inner.write_as(writer, batch, durability))?;
        self.meter.wrote(bytes);
        Ok(())
    }

    fn write_behind(&self) {
        self.inner.write_behind();
    }

    fn journal_in(&self, log: Arc<dyn RaftLogStorage>) -> Result<()> {
        self.meter.run_read(|| self.inner.journal_in(log))
    }

    fn sync(&self) -> Result<()> {
        self.meter.run(|| self.inner.sync())
    }

    fn import(&self) -> Result<Box<dyn DataImport>> {
        // An import is built next to the current data, so its failure does not harm that data.
        let inner = self.meter.run_read(|| self.inner.import())?;
        Ok(Box::new(MeteredImport { inner, meter: self.meter.clone() }))
    }

    fn size_bytes(&self) -> u64 {
        self.inner.size_bytes()
    }

    fn statistics(&self) -> DataStatistics {
        self.inner.statistics()
    }

    fn churn(&self) -> Churn {
        self.inner.churn()
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.inner.stored_bytes()
    }

    // If these fail for lack of disk space, the store continues. After any other failure, its next write also
    // fails.
    fn flush(&self) -> Result<()> {
        self.meter.run_read(|| self.inner.flush())
    }

    fn compact(&self) -> Result<()> {
        self.meter.run_read(|| self.inner.compact())
    }

    fn give_back(&self) -> Result<()> {
        self.meter.run_read(|| self.inner.give_back())
    }

    fn close(&self) -> Result<()> {
        self.meter.run(|| self.inner.close())
    }
}

impl SnapshotCapableStorage for MeteredData {
    fn checkpoint_as(&self, target: &Path, request: &CheckpointRequest) -> Result<CheckpointManifest> {
        // A checkpoint does not modify the store, and may fail because of its target.
        self.meter.run_read(|| self.inner.checkpoint_as(target, request))
    }

    fn open_checkpoint(&self, target: &Path) -> Result<Box<dyn DataView>> {
        Ok(self.metered(self.meter.run_read(|| self.inner.open_checkpoint(target))?))
    }

    fn verify_checkpoint(&self, target: &Path) -> Result<CheckpointManifest> {
        self.meter.run_read(|| self.inner.verify_checkpoint(target))
    }

    fn restore(&self, checkpoint: &Path) -> Result<CheckpointManifest> {
        // A faulty checkpoint does not affect the health of the store.
        let manifest = self.meter.run_foreign(|| self.inner.restore(checkpoint))?;
        self.meter.storage.snapshots_restored.fetch_add(1, Ordering::Relaxed);
        Ok(manifest)
    }
}

struct MeteredView {
    inner: Box<dyn DataView>,
    meter: LayerMeter,
}

impl MeteredView {
    /// Rows are read lazily, so only the start of the scan is timed.
    fn counted<'a, T: 'a>(
        &'a self,
        scan: impl FnOnce() -> Scan<'a, T>,
        bytes: fn(&T) -> usize,
    ) -> Scan<'a, T> {
        let mut rows = self.meter.run_read(|| Ok(scan())).into_iter().flatten();
        Box::new(std::iter::from_fn(move || fatal(|| rows.next())).inspect(move |row| match row {
            Ok((key, value)) => self.meter.counters().read((key.len() + bytes(value)) as u64),
            Err(error) => self.meter.note(Call::Read, error),
        }))
    }
}

type Scan<'a, T> = Box<dyn Iterator<Item = Result<(Bytes, T)>> + Send + 'a>;

impl DataView for MeteredView {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.meter.run_read(|| self.inner.get(keyspace, key))?;
        self.meter.counters().read(value.as_ref().map_or(0, Bytes::len) as u64);
        Ok(value)
    }

    fn get_start(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<RowStart>> {
        let start = self.meter.run_read(|| self.inner.get_start(keyspace, key))?;
        self.meter.counters().read(start.as_ref().map_or(0, |start| start.bytes.len()) as u64);
        Ok(start)
    }

    fn get_from(&self, keyspace: Keyspace, key: &[u8], offset: usize) -> Result<Option<Bytes>> {
        let rest = self.meter.run_read(|| self.inner.get_from(keyspace, key, offset))?;
        self.meter.counters().read(rest.as_ref().map_or(0, Bytes::len) as u64);
        Ok(rest)
    }

    fn splice(&self, before: &[u8], key: &[u8], after: &[u8]) -> Result<Option<Bytes>> {
        self.meter.run_read(|| self.inner.splice(before, key, after))
    }

    fn scan_starts<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> RowStarts<'a> {
        self.counted(|| self.inner.scan_starts(keyspace, from, to, direction), |start| start.bytes.len())
    }

    fn exists(&self, keyspace: Keyspace, key: &[u8]) -> Result<bool> {
        self.meter.run_read(|| self.inner.exists(keyspace, key))
    }

    fn multi_get(&self, keyspace: Keyspace, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let values = self.meter.run_read(|| self.inner.multi_get(keyspace, keys))?;
        let bytes: usize = values.iter().flatten().map(Bytes::len).sum();
        self.meter.counters().read(bytes as u64);
        Ok(values)
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = Result<Row>> + Send + 'a> {
        self.counted(|| self.inner.scan(keyspace, from, to, direction), Bytes::len)
    }

    fn export(&self, into: &mut dyn Write) -> Result<()> {
        let mut counted = Counted { inner: into, bytes: 0 };
        let outcome = self.meter.run_foreign(|| self.inner.export(&mut counted));
        self.meter.counters().read(counted.bytes);
        if let Err(error @ crate::Error::Corrupt { .. }) = &outcome {
            self.meter.note(Call::Read, error);
        }
        outcome
    }
}

struct MeteredImport {
    inner: Box<dyn DataImport>,
    meter: LayerMeter,
}

impl DataImport for MeteredImport {
    fn read(&mut self, from: &mut dyn Read) -> Result<()> {
        let MeteredImport { inner, meter } = self;
        let mut counted = Counted { inner: from, bytes: 0 };
        let outcome = meter.run_foreign(|| inner.read(&mut counted));
        meter.counters().wrote(counted.bytes);
        outcome
    }

    fn finish(self: Box<Self>) -> Result<()> {
        let MeteredImport { inner, meter } = *self;
        meter.run_read(|| inner.finish())?;
        meter.storage.snapshots_restored.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// A stream whose bytes are counted.
struct Counted<T> {
    inner: T,
    bytes: u64,
}

impl Write for Counted<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

impl Read for Counted<&mut dyn Read> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(into)?;
        self.bytes += count as u64;
        Ok(count)
    }
}
