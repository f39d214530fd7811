//! Databases without workers for the tests of the workarounds, so that nothing happens in the background.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use fjall::{Database as Fjall, DatabaseBuilder, Readable};

use super::rotation;
use super::trees::Trees;
use crate::data::Keyspace;
use crate::data::fjall::policy::{LAST_LEVEL, Step};

pub(super) fn builder(path: &Path) -> DatabaseBuilder<Fjall> {
    Fjall::builder(path).worker_threads_unchecked(0)
}

pub(super) fn open(path: &Path) -> Trees {
    trees(path, builder(path).open().unwrap())
}

pub(super) fn trees(path: &Path, db: Fjall) -> Trees {
    let keyspaces = ["a", "b", "c", "d"].map(|name| db.keyspace(name, rotation::keyspace_options).unwrap());
    Trees::new(path, keyspaces, db)
}

/// Writes a key to the first keyspace.
pub(super) fn put(trees: &Trees, key: &str) {
    trees.keyspaces[0].insert(key, "value").unwrap();
}

/// Writes a key, and flushes it to a new table.
pub(super) fn put_table(trees: &Trees, key: &str) {
    put(trees, key);
    trees.flush_memtables().unwrap();
}

/// Merges all tables.
pub(super) fn compact(trees: &Trees) {
    let step = Step::Merge { level: LAST_LEVEL, first: "".into(), last: vec![0xff].into(), bytes: 0 };
    for keyspace in Keyspace::ALL {
        trees.commit(trees.rewrite(keyspace, trees.runs(keyspace), &step, &|| Ok(())).unwrap()).unwrap();
    }
}

pub(super) fn has(trees: &Trees, key: &str) -> bool {
    trees.db.snapshot().contains_key(&trees.keyspaces[0], key).unwrap()
}

/// Runs a test that would block forever if fjall changed, and fails instead.
pub(super) fn without_blocking(test: impl FnOnce() + Send + 'static) {
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        test();
        done.send(()).unwrap();
    });
    finished.recv_timeout(Duration::from_secs(120)).expect("the test neither blocks nor panics");
}
