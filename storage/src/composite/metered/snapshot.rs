//! Metering for the snapshot layer.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use uuid::Uuid;

use super::{Call, FaultKind, LayerMeter};
use crate::snapshot::{
    RaftSnapshotStorage, RetainPolicy, SnapshotHold, SnapshotInfo, SnapshotMeta, SnapshotReceiver,
    SnapshotWriter,
};
use crate::{Error, Result};

/// A shard's snapshot store whose calls are counted.
#[derive(Debug)]
pub(in crate::composite) struct MeteredSnapshots {
    inner: Arc<dyn RaftSnapshotStorage>,
    meter: LayerMeter,
}

impl MeteredSnapshots {
    pub(in crate::composite) fn new(inner: Arc<dyn RaftSnapshotStorage>, meter: LayerMeter) -> Self {
        MeteredSnapshots { inner, meter }
    }
}

impl RaftSnapshotStorage for MeteredSnapshots {
    fn create(&self, meta: SnapshotMeta, created_unix_ms: u64) -> Result<Box<dyn SnapshotWriter>> {
        let inner = self.meter.run(|| self.inner.create(meta, created_unix_ms))?;
        Ok(Box::new(Metered { inner, meter: self.meter.clone() }))
    }

    fn receive(&self, id: Uuid, stored_bytes: u64) -> Result<Box<dyn SnapshotReceiver>> {
        let inner = self.meter.run(|| self.inner.receive(id, stored_bytes))?;
        Ok(Box::new(Metered { inner, meter: self.meter.clone() }))
    }

    fn read_from(&self, id: Uuid, offset: u64) -> Result<Box<dyn Read + Send>> {
        let inner = self.meter.run_read(|| self.inner.read_from(id, offset))?;
        Ok(Box::new(Metered { inner, meter: self.meter.clone() }))
    }

    fn read_stored(&self, id: Uuid, offset: u64, len: usize) -> Result<Bytes> {
        let bytes = self.meter.run_read(|| self.inner.read_stored(id, offset, len))?;
        self.meter.counters().read(bytes.len() as u64);
        Ok(bytes)
    }

    fn list(&self) -> Result<Vec<SnapshotInfo>> {
        self.inner.list()
    }

    fn damaged(&self) -> Vec<(Uuid, Error)> {
        self.inner.damaged()
    }

    fn verify(&self, id: Uuid) -> Result<SnapshotInfo> {
        self.meter.run_read(|| self.inner.verify(id))
    }

    fn delete(&self, id: Uuid) -> Result<()> {
        self.meter.run(|| self.inner.delete(id))?;
        // If another snapshot is also corrupt, the next check detects it.
        self.meter.clear(FaultKind::Damage);
        Ok(())
    }

    fn hold(&self, id: Uuid) -> Result<SnapshotHold> {
        self.inner.hold(id)
    }

    fn retain(&self, policy: RetainPolicy, now_unix_ms: u64) -> Result<Vec<Uuid>> {
        self.meter.run(|| self.inner.retain(policy, now_unix_ms))
    }
}

/// A writer, receiver or reader whose calls are counted.
struct Metered<T> {
    inner: T,
    meter: LayerMeter,
}

impl Write for Metered<Box<dyn SnapshotWriter>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.meter.counters().wrote(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl SnapshotWriter for Metered<Box<dyn SnapshotWriter>> {
    fn set_entries(&mut self, entries: u64) {
        self.inner.set_entries(entries);
    }

    fn finish(self: Box<Self>) -> Result<SnapshotInfo> {
        let Metered { inner, meter } = *self;
        let info = meter.run(|| inner.finish())?;
        meter.clear(FaultKind::Failure);
        meter.storage.snapshots_created.fetch_add(1, Ordering::Relaxed);
        Ok(info)
    }
}

impl SnapshotReceiver for Metered<Box<dyn SnapshotReceiver>> {
    fn offset(&self) -> u64 {
        self.inner.offset()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let Metered { inner, meter } = self;
        meter.run(|| inner.write(bytes))?;
        meter.counters().wrote(bytes.len() as u64);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<SnapshotInfo> {
        let Metered { inner, meter } = *self;
        // Corruption in transit comes from the sender or the network, and leaves nothing behind on this node.
        let outcome = meter.run_foreign(|| inner.finish());
        if let Err(error @ (Error::Io { .. } | Error::Full { .. })) = &outcome {
            meter.note(Call::Write, error);
        }
        let info = outcome?;
        meter.clear(FaultKind::Failure);
        Ok(info)
    }
}

impl Read for Metered<Box<dyn Read + Send>> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.inner.read(into) {
            Ok(count) => {
                self.meter.counters().read(count as u64);
                Ok(count)
            }
            Err(error) => {
                // The I/O error wraps this crate's error, which has the file and offset.
                let inside = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
                if let Some(error) = inside {
                    self.meter.note(Call::Read, error);
                }
                Err(error)
            }
        }
    }
}
