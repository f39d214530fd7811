//! `odgm undo`.

use clap::Args;
use odgm_shard_client::Moment;

use super::keys::PatternArgument;

/// `odgm undo`.
#[derive(Debug, Args)]
pub struct Undo {
    /// collection/object[/entry], wildcards allowed. An object includes its entries.
    pub pattern: PatternArgument,
    /// Return to the state of this long ago (10m), or of a time (2026-12-01T08:00:00Z).
    #[arg(long, value_name = "TIME")]
    pub to: Moment,
    /// Revert only the changes before this time, and leave the keys that have changed since.
    #[arg(long, value_name = "TIME")]
    pub until: Option<Moment>,
    /// Make the changes. Without it, they are only printed.
    #[arg(long)]
    pub yes: bool,
}
