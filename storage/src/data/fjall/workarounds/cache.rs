//! One block cache for all databases of a node.
//!
//! Cause: the builder accepts only a size and creates a cache for each database (fjall, `builder.rs`). The
//! cache is a hidden field of the configuration (`db_config.rs`), and its type is not exported.

use std::fmt;

use fjall::{Database as Fjall, DatabaseBuilder};

/// The block cache that the databases of a node share.
pub(crate) struct SharedCache(fjall::Config);

impl fmt::Debug for SharedCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCache").field("capacity", &self.0.cache.capacity()).finish()
    }
}

impl SharedCache {
    pub(crate) fn new(bytes: u64) -> Self {
        // The cache type has no public name, so a configuration carries it. Nothing is opened here. The path
        // is absolute because the current directory may no longer exist.
        SharedCache(Fjall::builder("/").cache_size(bytes).into_config())
    }

    /// Opens a database that uses this cache.
    pub(crate) fn open(&self, builder: DatabaseBuilder<Fjall>) -> fjall::Result<Fjall> {
        let mut config = builder.into_config();
        config.cache = self.0.cache.clone();
        Fjall::open(config)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn databases_share_a_cache_without_reading_the_blocks_of_each_other() {
        let (dir, cache) = (tempfile::tempdir().unwrap(), SharedCache::new(1 << 20));
        let [one, other] = ["one", "other"].map(|name| {
            let path = dir.path().join(name);
            let trees = fixture::trees(&path, cache.open(fixture::builder(&path)).unwrap());
            // Both tables have the same id in their databases.
            fixture::put_table(&trees, name);
            trees
        });
        let before = other.db.cache_size();
        assert!(fixture::has(&one, "one"));
        assert!(other.db.cache_size() > before);
        assert!(fixture::has(&other, "other") && !fixture::has(&other, "one"));
    }
}
