//! The odgm node: configuration, lifecycle, administration and command line.
//!
//! This crate gathers the daemon and the command line under one name.

pub use odgm_node_cli::{commands as cli, output};
pub use odgm_node_daemon::process::{crash, telemetry};
pub use odgm_node_daemon::{builder, config, http, node};

/// The targets of `node/fuzz` that need private items. Not part of the stable interface.
///
/// Each target returns whether its input was accepted, and panics if that input broke an invariant.
#[doc(hidden)]
pub mod fuzz {
    pub use odgm_node_cli::fuzz::*;
    pub use odgm_node_daemon::fuzz::*;
}
