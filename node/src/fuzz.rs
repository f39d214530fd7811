//! The targets of `node/fuzz` that need private items. Not part of the stable interface.
//!
//! Each target returns whether its input was accepted, and panics if that input broke an invariant.

mod admin;

pub use self::admin::{run as admin, seeds as admin_seeds};
pub use crate::backup::fuzz::{run as backup, seeds as backup_seeds};
pub use crate::cli::fuzz::{run as import, seeds as import_seeds};
