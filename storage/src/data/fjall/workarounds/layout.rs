//! The files of a database's trees, for measuring, verifying and linking them.
//!
//! Cause: fjall has no documented way to list its files. A tree is the directory `keyspaces/<id>` (fjall,
//! `db.rs`), with `tables/<id>`, version files `v<id>`, and `current`, which names one of them (lsm-tree,
//! `version/persist.rs`). A replaced table is deleted when its last handle is dropped (`table/inner.rs`).

use std::path::Path;

use fjall::{AbstractTree, Keyspace};

/// A tree pinned at one of its versions.
pub(crate) struct FrozenTree<V> {
    /// See [`tree_dir`].
    pub(super) dir: String,
    pub(super) version: u64,
    /// The paths of the tables, relative to the database, with the xxh3-128 of their files.
    pub(crate) tables: Vec<(String, u128)>,
    /// Prevents deletion of the files.
    _held: V,
}

/// Pins the current version of a tree. Its tables stay on disk until the result is dropped.
pub(crate) fn frozen_tree(keyspace: &Keyspace) -> FrozenTree<impl Sized + use<>> {
    let (dir, version) = (tree_dir(keyspace), keyspace.tree.current_version());
    let tables = version
        .iter_tables()
        .map(|table| (format!("{dir}/tables/{}", table.id()), table.checksum().into_u128()))
        .collect();
    FrozenTree { dir, version: version.id(), tables, _held: version }
}

/// Returns the directory of a keyspace's tree, relative to the database.
pub(super) fn tree_dir(keyspace: &Keyspace) -> String {
    format!("keyspaces/{}", keyspace.id())
}

/// Returns the total table size of each tree of a database. Files removed concurrently count as zero.
pub(crate) fn tree_bytes(database: &Path) -> impl Iterator<Item = u64> {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let tree = move |tree: std::fs::DirEntry| -> u64 {
        entries(&tree.path().join("tables"))
            .filter_map(|table| table.metadata().ok())
            .map(|file| file.len())
            .sum()
    };
    entries(&database.join("keyspaces")).map(tree)
}

/// Returns whether a file is a table or a tree version, which are immutable. Fjall opens all other files for
/// writing.
pub(crate) fn is_immutable(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    path.starts_with("keyspaces/") && name != "current"
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;
    use crate::disk::dirs::names;

    #[test]
    fn a_database_has_only_the_known_files() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        fixture::put_table(&trees, "key");
        let sorted = |below: &str| {
            let mut names = names(&dir.path().join(below)).unwrap();
            names.sort();
            names
        };
        assert_eq!(sorted(""), ["0.jnl", "keyspaces", "lock", "version"].map(Path::new));
        assert_eq!(sorted("keyspaces"), ["0", "1", "2", "3", "4"].map(Path::new));
        assert_eq!(sorted(&tree_dir(&trees.keyspaces[0])), ["current", "tables", "v0", "v1"].map(Path::new));
        assert!(tree_bytes(dir.path()).any(|bytes| bytes > 0));
    }

    #[test]
    fn a_frozen_table_keeps_its_file_and_checksum_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        fixture::put_table(&trees, "key");
        let frozen = frozen_tree(&trees.keyspaces[0]);
        fixture::put_table(&trees, "key");
        fixture::compact(&trees);
        trees.advance();
        trees.forget_versions();
        let path = dir.path().join(&frozen.tables[0].0);
        assert_eq!(xxhash_rust::xxh3::xxh3_128(&std::fs::read(&path).unwrap()), frozen.tables[0].1);
        drop(frozen);
        assert!(!path.exists());
    }
}
