//! The fuzz targets for all that a client can send, and for the files that the command line reads.
//!
//! No input may cause a panic, a hang or an allocation according to an unchecked length. Each target also checks what
//! must hold for an accepted input. `node/tests/fuzz.rs` runs the same targets on mutations of their seeds. Targets that
//! need private items of the node are in its `fuzz` modules.

mod message;
mod request;
mod ros;
mod state;

/// A function to fuzz.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The name of its binary and of its corpus.
    pub name: &'static str,
    /// Processes an input, and returns whether it was accepted.
    pub run: fn(&[u8]) -> bool,
    /// Returns inputs that are accepted.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// One request to a shard, or one reply to a client.
pub const REQUEST: Target = Target { name: "request", run: request::run, seeds: request::seeds };
/// A sequence of commands and reads on a partition.
pub const STATE: Target = Target { name: "state", run: state::run, seeds: state::seeds };
/// A request that creates or changes a collection.
pub const ADMIN: Target =
    Target { name: "admin", run: odgm_node::fuzz::admin, seeds: odgm_node::fuzz::admin_seeds };
/// The target and the headers of an HTTP request.
pub const HTTP: Target = Target {
    name: "http",
    run: odgm_node::http::fuzz::request,
    seeds: || odgm_node::http::fuzz::SEEDS.iter().map(|seed| Vec::from(*seed)).collect(),
};
/// A backup file.
pub const BACKUP: Target =
    Target { name: "backup", run: odgm_node::fuzz::backup, seeds: odgm_node::fuzz::backup_seeds };
/// A CSV or JSON file.
pub const IMPORT: Target =
    Target { name: "import", run: odgm_node::fuzz::import, seeds: odgm_node::fuzz::import_seeds };
/// The definition of a ROS type, and a message.
pub const ROS: Target = Target { name: "ros", run: ros::run, seeds: ros::seeds };

/// All targets.
pub const TARGETS: [Target; 7] = [REQUEST, STATE, ADMIN, HTTP, BACKUP, IMPORT, ROS];
