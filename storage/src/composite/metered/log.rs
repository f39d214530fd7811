//! Metering for the log layer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::LayerMeter;
use crate::log::{
    AppendOnlyLogStorage, Durable, GroupId, LogEntry, LogPosition, LogSpace, LogState, LogStatistics,
    RaftLogStorage,
};
use crate::{Error, Result};

/// A node's log whose calls are counted.
#[derive(Debug)]
pub(in crate::composite) struct MeteredLog {
    inner: Arc<dyn AppendOnlyLogStorage>,
    meter: LayerMeter,
}

impl MeteredLog {
    pub(in crate::composite) fn new(inner: Arc<dyn AppendOnlyLogStorage>, meter: LayerMeter) -> Self {
        MeteredLog { inner, meter }
    }
}

impl AppendOnlyLogStorage for MeteredLog {
    fn group(&self, id: GroupId) -> Result<Arc<dyn RaftLogStorage>> {
        let meter = self.meter.of(id);
        let inner = meter.refused(self.inner.group(id))?;
        Ok(Arc::new(MeteredGroup { inner, meter }))
    }

    fn groups(&self) -> Vec<GroupId> {
        self.inner.groups()
    }

    fn remove_group(&self, id: GroupId, durable: Durable) {
        let meter = self.meter.of(id);
        let cleared = meter.clone();
        let then: Durable = Box::new(move |outcome| {
            if outcome.is_ok() {
                cleared.clear(super::FaultKind::Damage);
            }
            durable(outcome);
        });
        self.inner.remove_group(id, meter.durable(0, then));
    }

    fn damaged(&self) -> Vec<(GroupId, Error)> {
        self.inner.damaged()
    }

    fn space(&self) -> LogSpace {
        self.inner.space()
    }

    fn shrink(&self) {
        self.inner.shrink();
    }

    fn keep_free(&self, bytes: u64) {
        self.inner.keep_free(bytes);
    }

    fn poisoned(&self) -> Option<Error> {
        self.inner.poisoned()
    }

    fn was_closed_cleanly(&self) -> Option<bool> {
        self.inner.was_closed_cleanly()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn close(&self) -> Result<()> {
        self.meter.run(|| self.inner.close())
    }
}

#[derive(Debug)]
struct MeteredGroup {
    inner: Arc<dyn RaftLogStorage>,
    meter: LayerMeter,
}

fn payload_bytes(entries: &[LogEntry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64).sum()
}

impl RaftLogStorage for MeteredGroup {
    fn state(&self) -> LogState {
        self.inner.state()
    }

    fn append(&self, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        let durable = self.meter.durable(payload_bytes(&entries), durable);
        self.meter.refused(self.inner.append(entries, durable))
    }

    fn append_under(
        &self,
        policy: crate::log::SyncPolicy,
        entries: Vec<LogEntry>,
        durable: Durable,
    ) -> Result<()> {
        let durable = self.meter.durable(payload_bytes(&entries), durable);
        self.meter.refused(self.inner.append_under(policy, entries, durable))
    }

    fn payload_bytes(&self, from: u64, to: u64) -> u64 {
        self.inner.payload_bytes(from, to)
    }

    fn read(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<LogEntry>> {
        let entries = self.meter.run_read(|| self.inner.read(from, to, max_bytes))?;
        self.meter.counters().read(payload_bytes(&entries));
        Ok(entries)
    }

    fn get(&self, index: u64) -> Result<Option<LogEntry>> {
        let entry = self.meter.run_read(|| self.inner.get(index))?;
        self.meter.counters().read(payload_bytes(entry.as_slice()));
        Ok(entry)
    }

    fn exists(&self, index: u64) -> bool {
        self.inner.exists(index)
    }

    fn statistics(&self) -> LogStatistics {
        self.inner.statistics()
    }

    fn cached_from(&self) -> u64 {
        self.inner.cached_from()
    }

    fn truncate_after(&self, last: Option<u64>, durable: Durable) -> Result<()> {
        self.meter.refused(self.inner.truncate_after(last, self.meter.durable(0, durable)))
    }

    fn purge(&self, upto: LogPosition) -> Result<()> {
        let before = self.inner.state().purged;
        self.meter.run(|| self.inner.purge(upto))?;
        if self.inner.state().purged > before {
            self.meter.storage.log_compactions.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn save_vote(&self, vote: Bytes, durable: Durable) -> Result<()> {
        let durable = self.meter.durable(vote.len() as u64, durable);
        self.meter.refused(self.inner.save_vote(vote, durable))
    }

    fn vote(&self) -> Option<Bytes> {
        self.inner.vote()
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> Result<()> {
        self.meter.run(|| self.inner.save_committed(committed))
    }

    fn committed(&self) -> Option<LogPosition> {
        self.inner.committed()
    }

    fn sync(&self, durable: Durable) -> Result<()> {
        self.meter.refused(self.inner.sync(self.meter.durable(0, durable)))
    }
}
