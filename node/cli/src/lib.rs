//! The command line of odgm, with the tools that copy, import and export data.

mod backup;
pub mod commands;
pub mod output;
mod terminal;

/// Targets of `node/fuzz`. Not part of the stable interface.
#[doc(hidden)]
pub mod fuzz {
    pub use crate::backup::fuzz::{run as backup, seeds as backup_seeds};
    pub use crate::commands::fuzz::{run as import, seeds as import_seeds};
}
