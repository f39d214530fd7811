//! Installs a snapshot: reads it into an import, replaces the data, and makes it the current snapshot.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_storage::data::{ApplicationDataStorage, DataImport};
use odgm_storage::snapshot::{SnapshotMeta, checkpoints};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::{Error, Result};

use super::{HeldSnapshot, ReplicaData, SnapshotSet};

/// The snapshot handle that openraft passes around.
#[derive(Clone)]
pub(crate) struct SnapshotHandle {
    pub(crate) set: Arc<SnapshotSet>,
    pub(crate) meta: SnapshotMeta,
    staged: Arc<Mutex<Option<Box<dyn DataImport>>>>,
}

impl SnapshotHandle {
    pub(crate) fn new(set: Arc<SnapshotSet>, meta: SnapshotMeta) -> Self {
        SnapshotHandle { set, meta, staged: Arc::default() }
    }

    /// Reads a received snapshot into an import, so that installing it only has to switch over. If the disk
    /// runs out of space, the snapshot is removed to leave space for a smaller one.
    pub(crate) fn stage(&self) -> Result<()> {
        let import = self.read_into(&self.set.data.storage());
        if matches!(import, Err(Error::Full { .. })) && self.set.held(self.meta.id).is_none() {
            self.set.store.delete(self.meta.id)?;
        }
        *self.staged.lock().unpoisoned() = Some(import?);
        Ok(())
    }

    /// Replaces all data of a replica with this snapshot.
    pub(crate) fn install(&self, into: &SnapshotSet) -> Result<()> {
        let staged = self.staged.lock().unpoisoned().take();
        if let (None, ReplicaData::Checkpointed(data), Some(path)) =
            (&staged, &into.data, into.stored_checkpoint(self.meta.id))
        {
            return data.restore(&path).map(drop);
        }
        let import = match staged {
            Some(import) => import,
            None => self.read_into(&into.data())?,
        };
        import.finish()
    }

    fn read_into(&self, data: &Arc<dyn ApplicationDataStorage>) -> Result<Box<dyn DataImport>> {
        let mut import = data.import()?;
        import.read(&mut *self.set.content(self.meta.id)?)?;
        Ok(import)
    }
}

impl fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotHandle").field(&self.meta.id).finish()
    }
}

impl SnapshotSet {
    /// Returns the complete checkpoint of a snapshot, also one that was received but not installed yet.
    fn stored_checkpoint(&self, id: uuid::Uuid) -> Option<std::path::PathBuf> {
        Some(checkpoints::path(&self.dir, id))
            .filter(|path| self.freezes_concurrently() && checkpoints::is_complete(path))
    }

    /// Makes an installed snapshot the current one. Copies it into this replica's store if it came from
    /// another store.
    pub(crate) fn adopt(&self, handle: &SnapshotHandle, now: Duration) -> Result<()> {
        let id = handle.meta.id;
        let checkpoint = self.stored_checkpoint(id);
        if checkpoint.is_none() && !self.store.list()?.iter().any(|info| info.meta.id == id) {
            let mut writer = self.store.create(handle.meta.clone(), 0)?;
            std::io::copy(&mut *handle.set.content(id)?, &mut writer)
                .map_err(|error| Error::io("copy", self.dir.clone(), error))?;
            writer.finish()?;
        }
        self.supersede(HeldSnapshot { meta: handle.meta.clone(), checkpoint }, now);
        Ok(())
    }
}
