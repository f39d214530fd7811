//! `odgm fleet`.

use clap::Subcommand;
use odgm_shard_protocol::object::ObjectId;

use super::keys::{KeyArgument, collection};

/// `odgm fleet`.
#[derive(Debug, Subcommand)]
pub enum Fleet {
    /// List the robots with their syncs and mirrors. This is the default.
    List,
    /// Wait until every robot that syncs a key has its current value.
    #[command(after_help = WAIT_NOTES)]
    Wait {
        /// `collection/object[/entry]`
        key: KeyArgument,
    },
    /// Remove a retired robot from the list. Its objects stay, and it returns if it reports again.
    Remove {
        /// The name or the id of the robot.
        #[arg(value_parser = robot, allow_hyphen_values = true)]
        robot: String,
        /// Remove only the sync or mirror of these objects, as the list shows them.
        #[arg(long, value_parser = subset, value_name = "COLLECTION[/PREFIX]")]
        only: Option<String>,
    },
}

const WAIT_NOTES: &str = "Waits for as long as --timeout, and then names the missing robots and exits with 1. It also \
                          exits with 1 if no robot syncs the key.";

/// The name becomes a part of a key.
fn robot(text: &str) -> Result<String, String> {
    ObjectId::parse(text).map_err(|error| format!("a name {}; use the id of the robot", error.reason))?;
    Ok(text.to_owned())
}

fn subset(text: &str) -> Result<String, String> {
    let (name, prefix) = text.split_once('/').map_or((text, None), |(name, prefix)| (name, Some(prefix)));
    collection(name)?;
    prefix.map(ObjectId::parse).transpose().map_err(|error| format!("a prefix of ids {}", error.reason))?;
    Ok(text.to_owned())
}
