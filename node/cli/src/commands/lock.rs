//! `odgm lock`: holds a lock while a command runs, or until interrupted.

mod child;

use std::io::IsTerminal;

use odgm_shard_client::{GridClient, Lock};
use rustix::process::Signal;
use serde_json::json;
use tokio::signal::unix::{self, SignalKind};

pub(super) use self::child::execute;
use self::child::{Child, exit_code_of};
use super::arguments::{self, Common};
use super::health;
use super::session::Connected;
use crate::output::{self, Failure, Format};

/// The exit code after the lock was lost (EX_TEMPFAIL).
const LOST: u8 = 75;

pub(super) async fn run(common: &Common, arguments: arguments::Lock) -> Result<u8, Failure> {
    let connected = Connected::open(common).await?;
    let code = match with_lock(&connected.client, common.output, &arguments).await {
        Err(failure) => Err(health::explain(&connected.client, failure).await),
        code => code,
    };
    connected.close().await;
    code.map_err(Failure::without_rid)
}

async fn with_lock(client: &GridClient, format: Format, arguments: &arguments::Lock) -> Result<u8, Failure> {
    let mut signals =
        Signals::new().map_err(|error| Failure::Refused(format!("failed to handle signals: {error}")))?;
    let holder = arguments.holder.clone().unwrap_or_else(this_process);
    let locks = client.collection(arguments.key.collection.as_str())?;
    let mut pending = locks.lock(arguments.key.key.object.as_str(), arguments.ttl).holder(holder);
    if let Some(wait) = arguments.wait {
        pending = pending.wait(wait);
    }
    let mut received = Signal::INT;
    let Some(lock) = pending.unless(async { received = signals.next().await }).await? else {
        return Ok(exit_code_of(received));
    };
    let code = if arguments.command.is_empty() {
        hold(&lock, format, arguments, &mut signals).await
    } else {
        supervise(&lock, arguments, &mut signals).await
    };
    // Without a lock to release, an unreachable cluster would only delay the exit.
    if lock.is_held()
        && let Err(error) = lock.release().await
    {
        output::say(&format!("failed to release {}; it expires after its ttl: {error}", arguments.key));
    }
    code
}

async fn hold(
    lock: &Lock,
    format: Format,
    arguments: &arguments::Lock,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    output::line(match format {
        Format::Text => format!("token {}", lock.token()),
        Format::Json => json!({"token": lock.token(), "incarnation": incarnation(lock)}).to_string(),
    })?;
    tokio::select! {
        _ = signals.next() => Ok(output::DONE),
        () = lock.lost() => {
            output::say(&format!("lost the lock {}", arguments.key));
            Ok(LOST)
        }
    }
}

async fn supervise(lock: &Lock, arguments: &arguments::Lock, signals: &mut Signals) -> Result<u8, Failure> {
    let environment =
        [("ODGM_LOCK_TOKEN", lock.token().to_string()), ("ODGM_LOCK_INCARNATION", incarnation(lock))];
    let mut child = Child::spawn(&arguments.command, environment)
        .map_err(|error| Failure::Refused(format!("failed to start the command: {error}")))?;
    loop {
        tokio::select! {
            code = child.exit_code() => return Ok(code),
            signal = signals.next() => {
                // A terminal sends its interrupt to the command too.
                if signal != Signal::INT || !std::io::stdin().is_terminal() {
                    child.signal_all(signal);
                }
            }
            () = lock.lost() => {
                child.signal_all(Signal::TERM);
                output::say(&format!("lost the lock {}; stopping the command", arguments.key));
                child.kill_after(arguments.ttl / 10).await;
                return Ok(LOST);
            }
        }
    }
}

fn incarnation(lock: &Lock) -> String {
    format!("{:032x}", u128::from_be_bytes(lock.incarnation()))
}

fn this_process() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}:{}", host.trim(), std::process::id())
}

/// The signals that ask the program to stop.
struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        let (interrupt, terminate) =
            (unix::signal(SignalKind::interrupt())?, unix::signal(SignalKind::terminate())?);
        Ok(Signals { interrupt, terminate })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
        }
    }
}
