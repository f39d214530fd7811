//! The regular looks at the layers and at the room on the disk.

use std::time::Duration;

use super::health::{Call, FaultKind, Layer};
use super::{
    CompositeStorage, DiskSpace, DiskSpaceState, Health, LogBackend, SnapshotBackend, Status, shard,
};
use crate::Result;
use crate::data::Keyspace;
use crate::log::LogSpace;

impl CompositeStorage {
    /// Looks at every layer, and says how they are. Waits for the disk; meant for each
    /// `storage.health_interval`. `now` is by the caller's clock, and becomes [`Health::checked`].
    pub fn check(&self, now: Duration) -> Health {
        let faults = &self.meter.faults;
        if let Some(error) = self.log.poisoned() {
            faults.note(Layer::Log, None, Call::Write, &error);
        }
        for (group, error) in self.log.damaged() {
            faults.note(Layer::Log, Some(group), Call::Read, &error);
        }
        self.check_space();
        let open: Vec<_> = self.shards().values().filter_map(shard::Open::get).collect();
        for shard in open {
            self.check_snapshots(&shard);
            // Counted and noted on the way; a key that is not there costs next to nothing.
            let _ = shard.data.view().get(Keyspace::Meta, &[0]);
        }
        faults.checked(now)
    }

    /// The room on the disk at the last look. Waits for nothing.
    pub fn room(&self) -> DiskSpace {
        self.room.last()
    }

    /// Bytes of values that other nodes have taken, and that may be written here until the next look. None while the log
    /// lives on its reserve: it needs that to purge, and for deletes.
    pub fn room_for_replication(&self) -> u64 {
        match self.log.space() {
            LogSpace::Ample => self.room().replicated_bytes(),
            LogSpace::Reserve | LogSpace::Exhausted => 0,
        }
    }

    /// Stored bytes of a snapshot that could be received and imported at the last look.
    pub fn room_for_snapshots(&self) -> u64 {
        let is_file = self.options.snapshot.backend == SnapshotBackend::CompressedFile;
        self.room().snapshot_bytes(u64::from(is_file) + u64::from(self.engine.is_some()))
    }

    /// Looks at the room on the disk, and sees to what depends on it: the reserve of the log, and the ballast. Meant for
    /// several times a second. `taken` are bytes of values that were taken and may not be written yet.
    ///
    /// # Errors
    /// What the disk answers.
    pub fn look_at_room(&self, taken: u64) -> Result<DiskSpace> {
        // That log can't go on with less than it needs for its tables.
        let log = match self.options.log.backend {
            LogBackend::Fjall => self.options.log.fjall.memtable_bytes,
            LogBackend::AppendLog | LogBackend::MemoryLog => 0,
        };
        let data = self.engine.as_ref().map_or(0, |engine| engine.flush_bytes() + engine.merge_bytes());
        let room = self.room.look(&*self.log, log + data, taken)?;
        if let Some(engine) = &self.engine {
            engine.keep_free(room.kept_bytes);
        }
        Ok(room)
    }

    fn check_space(&self) {
        let faults = &self.meter.faults;
        match self.look_at_room(0) {
            Ok(DiskSpace { state: DiskSpaceState::Ample, .. }) => faults.clear_everywhere(FaultKind::Space),
            // The figures of then stay: that they change is no news.
            Ok(_) if faults.is_known(FaultKind::Space) => {}
            Ok(room) => {
                let reason = format!("the disk of {} is nearly full: {room}", self.dir.display());
                for layer in Layer::ALL {
                    faults.set(layer, FaultKind::Space, None, Status::Degraded { reason: reason.clone() });
                }
            }
            Err(error) => faults.note(Layer::Log, None, Call::Read, &error),
        }
    }
}
