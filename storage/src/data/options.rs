//! Options of the data layer: one record for all stores of a node.

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// Memory limits of a node's data layer. Sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataStoreOptions {
    /// Block cache shared by all shards of the node. At least 1 MiB; default 64 MiB.
    pub cache_bytes: u64,
    /// Total memtable size of all shards of the node before the largest memtable is flushed. At least 8 MiB;
    /// default 256 MiB.
    pub write_buffer_bytes: u64,
    /// Has no effect, because all shards share their flush and compaction threads. 2 to 64; default 3.
    pub worker_threads: usize,
    /// Capacity of one shard in the memory store, including row overhead. Writes beyond it are rejected. At
    /// least 1 MiB; default 512 MiB.
    pub max_bytes: u64,
}

impl Default for DataStoreOptions {
    fn default() -> Self {
        DataStoreOptions {
            cache_bytes: 64 << 20,
            write_buffer_bytes: 256 << 20,
            worker_threads: 3,
            max_bytes: 512 << 20,
        }
    }
}

impl DataStoreOptions {
    /// Checks the limits given in the fields' documentation.
    ///
    /// # Errors
    /// [`Error::Options`], naming the field.
    pub fn validate(&self) -> Result<()> {
        let fields = [
            ("cache_bytes", self.cache_bytes, 1 << 20),
            ("write_buffer_bytes", self.write_buffer_bytes, 8 << 20),
            ("max_bytes", self.max_bytes, 1 << 20),
        ];
        for (option, found, least) in fields {
            if found < least {
                return Err(Error::Options { option, reason: format!("{found} is below {least}") });
            }
        }
        let option = "worker_threads";
        if self.worker_threads < 2 {
            let reason = format!("{} is below 2", self.worker_threads);
            return Err(Error::Options { option, reason });
        }
        if self.worker_threads > 64 {
            return Err(Error::Options { option, reason: format!("{} is above 64", self.worker_threads) });
        }
        Ok(())
    }
}
