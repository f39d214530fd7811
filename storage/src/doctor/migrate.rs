//! Migration of a layer from one backend to another.
//!
//! A migration first writes the files of the new backend, then replaces the backend list (the commit point),
//! and finally removes the files of unlisted backends. If it is interrupted before the commit point, the node
//! is unchanged and the migration can be run again. If it is interrupted later, the next migration or repair
//! removes the leftovers.

mod log;
mod replicas;

pub use log::LogMigration;
pub use replicas::{Describe, ReplicaMigration};

use super::Doctor;
use crate::composite::Layers;
use crate::disk::RealDisk;
use crate::{Error, Result};

/// A node with an in-memory log starts as a new node every time.
const MEMORY_LOG: &str = "a node with memory_log persists nothing: to switch to or from memory_log, start the node on an empty \
 directory with the desired backends; in a cluster, then run `odgm node replace`";

impl Doctor {
    /// Reads the backend list, which a migration replaces.
    fn listed(&self) -> Result<Layers> {
        let layers = Layers::read(&RealDisk, &self.dir)?;
        layers.ok_or_else(|| refused("the backend list is missing: start the node once"))
    }
}

fn refused(reason: impl Into<String>) -> Error {
    Error::Refused { what: "backend migration", reason: reason.into() }
}
