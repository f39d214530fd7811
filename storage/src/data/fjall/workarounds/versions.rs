//! Gives a tree any arrangement of tables, atomically.
//!
//! Cause: a strategy of our own cannot name the private types of its signature (lsm-tree, `compaction/mod.rs`), and those
//! of lsm-tree choose whole levels. Hidden calls can build any version, but they store and publish each intermediate
//! one. They therefore run on a scratch tree, and the real tree adopts only the result (`append_version` in
//! `version/super_version.rs`).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fjall::AbstractTree;
use lsm_tree::compaction::MoveDown;
use lsm_tree::{AnyTree, Config, SequenceNumberCounter, Table};
use tempfile::TempDir;

use super::trees::Trees;
use super::version_files::{pointer_to, replace};
use crate::data::Keyspace;
use crate::data::fjall::engine_error;
use crate::disk::dirs::{copy, create_dir, sync_dir};
use crate::{Error, Result};

/// The directory of a database for scratch trees, which is used without shared memory. An open removes it.
pub(crate) const SCRATCH_DIR: &str = "scratch";

/// Tables of one level, in the order of their keys, that do not overlap.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) level: usize,
    pub(crate) tables: Vec<Table>,
}

/// Sets whether the file of a table is removed with its last handle.
pub(crate) fn set_obsolete(table: &Table, is_obsolete: bool) {
    table.is_deleted.store(is_obsolete, Ordering::Release);
}

impl Trees {
    /// Returns the runs of a tree, newest first.
    pub(crate) fn runs(&self, keyspace: Keyspace) -> Vec<Run> {
        let version = self.keyspaces[keyspace.slot()].tree.current_version();
        let levels = version.iter_levels().enumerate();
        levels
            .flat_map(|(level, runs)| runs.iter().map(move |run| Run { level, tables: run.to_vec() }))
            .collect()
    }

    /// Replaces the runs of a tree. Durable on return. Its memtables must be empty, and nothing else may change it
    /// meanwhile.
    ///
    /// # Errors
    /// After [`Error::Full`], the tree is unchanged. After any other error, the database must be reopened.
    pub(crate) fn arrange(&self, keyspace: Keyspace, runs: &[Run]) -> Result<()> {
        let real = &self.keyspaces[keyspace.slot()];
        // Each call syncs three times, which costs nothing in shared memory.
        let (scratch, dir) = self.build(&real.tree, runs, Path::new("/dev/shm")).or_else(|_| {
            create_dir(&self.path.join(SCRATCH_DIR))?;
            self.build(&real.tree, runs, &self.path.join(SCRATCH_DIR))
        })?;
        let id = scratch.current_version().id();
        let (file, current) = (real.path().join(format!("v{id}")), real.path().join("current"));
        let pointer = pointer_to(dir.path(), id)?;
        let copied = copy(&dir.path().join(format!("v{id}")), &file).and_then(|()| sync_dir(real.path()));
        let stored = copied.and_then(|()| replace(&current, &pointer));
        if stored.is_err() && std::fs::read(&current).is_ok_and(|found| found != pointer) {
            // The next open would remove it too.
            let _ = std::fs::remove_file(file);
            return stored;
        }
        runs.iter().flat_map(|run| &run.tables).for_each(|table| set_obsolete(table, false));
        stored.map_err(|error| error.as_poison())?;
        let version = scratch.get_version_history_lock().latest_version();
        real.tree.get_version_history_lock().append_version(version);
        self.advance();
        Ok(())
    }

    fn build(&self, real: &AnyTree, runs: &[Run], parent: &Path) -> Result<(AnyTree, TempDir)> {
        let dir =
            TempDir::with_prefix_in("odgm-", parent).map_err(|error| Error::io("create", parent, error))?;
        let build = || {
            let unpublished = SequenceNumberCounter::default();
            let scratch = Config::new(dir.path(), self.db.supervisor.seqno.clone(), unpublished).open()?;
            // The ids of its versions continue those of the real tree.
            let latest = real.get_version_history_lock().latest_version();
            scratch.get_version_history_lock().append_version(latest);
            scratch.clear()?;
            for run in runs.iter().rev().filter(|run| !run.tables.is_empty()) {
                scratch.register_tables(&run.tables, None, None, &[], 0)?;
                if run.level > 0 {
                    scratch.compact(Arc::new(MoveDown(0, run.level as u8)), 0)?;
                }
            }
            lsm_tree::Result::Ok(scratch)
        };
        Ok((build().map_err(|error| engine_error("compact", dir.path(), error.into()))?, dir))
    }
}
