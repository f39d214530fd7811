//! `odgm mirror` and `odgm sync`.

use std::time::Duration;

use clap::Args;
use odgm_node_daemon::config::{Period, SyncDirection, SyncSide, id_prefix};
use odgm_shard_protocol::object::CollectionName;

use super::contexts::{self, Context};
use super::keys::collection;

/// `odgm mirror`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct Mirror {
    /// The collection of this cluster.
    #[arg(value_parser = collection)]
    pub collection: CollectionName,
    /// The context of the target cluster, in ~/.config/odgm/contexts.yaml.
    #[arg(long, value_name = "CONTEXT")]
    pub to: String,
    /// The name of the collection in the target cluster. By default the same name.
    #[arg(long = "as", value_parser = collection, value_name = "NAME")]
    pub name: Option<CollectionName>,
    /// Read, compare and delete only the objects whose ids begin with this prefix. End it with a separator, as in robot7:, because robot7 includes robot70.
    #[arg(long, value_parser = id_prefix, value_name = "PREFIX", conflicts_with = "standby")]
    pub objects: Option<String>,
    /// Keep in the target what is deleted or expires in the source.
    #[arg(long)]
    pub keep_deleted: bool,
    /// Exit when the target has all changes from before the start.
    #[arg(long)]
    pub once: bool,
    /// Ignore the stored position, compare all keys, and replace whatever the target collection holds.
    #[arg(long)]
    pub overwrite: bool,
    /// Make the target read-only for all other clients, until `odgm collection promote`.
    #[arg(long)]
    pub standby: bool,
    /// Compare the collections without writing. Exit with 1 if they differ.
    #[arg(long, conflicts_with_all = ["overwrite", "standby"])]
    pub check: bool,
    /// The collection of the target cluster that stores the positions and locks of mirrors.
    #[arg(long, default_value = odgm_node_mirror::stored::MIRROR_STATE, value_parser = collection, value_name = "COLLECTION")]
    pub positions: CollectionName,
    /// How long the lock on the target outlives this program if it is killed or disconnected.
    #[arg(long, default_value = "20s", value_parser = lock_ttl, value_name = "DURATION")]
    pub lock_ttl: Duration,
    /// The time between status lines, and between comparisons of a source that retains no events.
    #[arg(long, default_value = "10s", value_parser = period, value_name = "DURATION")]
    pub interval: Duration,
}

const NOTES: &str = "The global connection options and ODGM_* variables select the source. The target is reached only \
 with the settings of its context. Without --overwrite, the mirror stops rather than replace data of another source \
 or another client.";

impl Mirror {
    /// Returns the name of the collection in the target cluster.
    pub(in crate::commands) fn target_name(&self) -> &CollectionName {
        self.name.as_ref().unwrap_or(&self.collection)
    }

    /// Reads the connection settings of the target cluster.
    pub(in crate::commands) fn target_context(&self) -> Result<Context, String> {
        contexts::named(&self.to, contexts::file()).map_err(|problem| format!("--to {}: {problem}", self.to))
    }
}

/// The options with which `odgm sync` only asks the local cluster.
const QUESTIONS: [&str; 3] = ["conflicts", "status", "wait"];

/// `odgm sync`.
#[derive(Debug, Args)]
pub struct SyncArguments {
    /// The collection, which has the same name in both clusters.
    #[arg(value_parser = collection, required_unless_present = "conflicts")]
    pub collection: Option<CollectionName>,
    /// The context of the site, in ~/.config/odgm/contexts.yaml.
    #[arg(long, value_name = "CONTEXT", required_unless_present_any = QUESTIONS)]
    pub with: Option<String>,
    /// The prefix of the ids to keep equal. End it with a separator, as in robot7:, because robot7 includes robot70.
    #[arg(long, value_parser = id_prefix, value_name = "PREFIX", required_unless_present_any = QUESTIONS)]
    pub objects: Option<String>,
    /// The side that wins a conflict if both directions are synced.
    #[arg(long, value_enum, default_value_t, value_name = "SIDE")]
    pub prefer: SyncSide,
    /// Which changes are passed on.
    #[arg(long, value_enum, default_value_t)]
    pub direction: SyncDirection,
    /// Exit when both sides have all changes from before the start.
    #[arg(long)]
    pub once: bool,
    /// List the values that lost a conflict in the last 30 days, and exit.
    #[arg(long, conflicts_with = "once")]
    pub conflicts: bool,
    /// Ask the running syncs and configured mirrors whether they have passed on all changes so far. Exit with 1 if not.
    #[arg(long, conflicts_with_all = ["once", "conflicts", "with"])]
    pub status: bool,
    /// Like --status, but wait this long for them.
    #[arg(long, value_parser = period, value_name = "DURATION", conflicts_with_all = ["once", "conflicts", "with"])]
    pub wait: Option<Duration>,
    /// How long the lock of this sync outlives the program if it is killed.
    #[arg(long, default_value = "20s", value_parser = lock_ttl, value_name = "DURATION")]
    pub lock_ttl: Duration,
    /// The time between status lines, and between checks for missed changes while nothing changes.
    #[arg(long, default_value = "10s", value_parser = period, value_name = "DURATION")]
    pub interval: Duration,
}

impl SyncArguments {
    /// Reads the connection settings of the site.
    pub(in crate::commands) fn site_context(&self) -> Result<Context, String> {
        let name = self.with.as_deref().unwrap_or_default();
        contexts::named(name, contexts::file()).map_err(|problem| format!("--with {name}: {problem}"))
    }
}

fn period(text: &str) -> Result<Duration, String> {
    text.parse().map(Period::duration).map_err(|forms: &str| format!("expected {forms}"))
}

fn lock_ttl(text: &str) -> Result<Duration, String> {
    let (ttl, allowed) = (period(text)?, Duration::from_secs(1)..=Duration::from_secs(3600));
    if allowed.contains(&ttl) { Ok(ttl) } else { Err("expected 1s to 1h".to_owned()) }
}
