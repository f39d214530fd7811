//! `odgm lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use odgm_node_daemon::config::Period;

use super::keys::KeyArgument;

/// `odgm lock`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct Lock {
    /// collection/object
    #[arg(value_parser = lock_key)]
    pub key: KeyArgument,
    /// How long the lock outlives this program if it is killed or disconnected.
    #[arg(long, default_value = "10s", value_parser = ttl, value_name = "DURATION")]
    pub ttl: Duration,
    /// Give up if the lock is not granted within this time; 0 does not wait. By default there is no limit.
    #[arg(long, value_parser = wait, value_name = "DURATION")]
    pub wait: Option<Duration>,
    /// The value of the lock while it is held. Defaults to the host name and process id.
    #[arg(long, value_name = "NAME")]
    pub holder: Option<String>,
    /// The command to run. Without one, prints the token and holds the lock until interrupted.
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

/// The step between `odgm lock` and its command.
#[derive(Debug, Args)]
pub struct LockedCommand {
    /// The process id of the parent.
    pub parent: i32,
    /// The descriptor of the pipe on which the parent reports renewals.
    #[arg(long)]
    pub pipe: Option<i32>,
    /// The command to run.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

const NOTES: &str = "The command gets the fencing token in ODGM_LOCK_TOKEN, and its exit code is passed on. If the lock is \
 lost, the command and its descendants get SIGTERM, then SIGKILL before the lock expires, and the exit code is 75. \
                     Descendants that outlive the command by 1 s get SIGTERM, and SIGKILL 10 s later, before the lock is released.";

fn lock_key(text: &str) -> Result<KeyArgument, String> {
    let key = text.parse::<KeyArgument>()?;
    if key.key.entry.is_some() {
        Err("a lock is an object: expected collection/object".into())
    } else {
        Ok(key)
    }
}

fn ttl(text: &str) -> Result<Duration, String> {
    text.parse().map(Period::duration).map_err(|forms: &str| format!("expected {forms}"))
}

fn wait(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s" | "0ms") { Ok(Duration::ZERO) } else { ttl(text) }
}
