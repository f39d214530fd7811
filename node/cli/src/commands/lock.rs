//! `odgm lock`: holds a lock while a command runs, or until interrupted.

mod child;
mod guard;

use std::os::fd::AsFd;
use std::time::Duration;

use odgm_shard_client::{GridClient, Lock};
use odgm_shard_protocol::protocol::parameters::millis;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;

use self::child::{Child, exit_code_of};
use self::guard::LOST;
pub(super) use self::guard::execute;
use super::arguments::{self, Common};
use super::health;
use super::session;
use super::signals::{FOR_THE_COMMAND, Signals};
use crate::output::{self, Failure, Format};

pub(super) async fn run(common: &Common, arguments: arguments::Lock) -> Result<u8, Failure> {
    let client = session::open(common).await?;
    let code = with_lock(&client, common.output, &arguments).await;
    let code = health::explain(&client, code).await;
    session::close(client).await;
    code.map_err(Failure::without_rid)
}

async fn with_lock(client: &GridClient, format: Format, arguments: &arguments::Lock) -> Result<u8, Failure> {
    // A wrong root must not be taken for an outage, which the request would wait through.
    client.meta(&arguments.key.collection).await?;
    let mut signals =
        Signals::new().map_err(|error| Failure::Refused(format!("failed to handle signals: {error}")))?;
    let locks = client.collection(arguments.key.collection.as_str())?;
    let mut pending = locks.lock(arguments.key.key.object.as_str(), arguments.ttl);
    if let Some(holder) = arguments.holder.clone() {
        pending = pending.holder(holder);
    }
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
    if lock.is_held() {
        let released = match tokio::time::timeout(client.options().deadline, lock.release()).await {
            Ok(released) => released.map_err(|error| error.to_string()),
            Err(_) => Err("no node is serving the lock".to_owned()),
        };
        if let Err(error) = released {
            output::say(&format!("failed to release {}; it expires after its ttl: {error}", arguments.key));
        }
    }
    code
}

async fn hold(
    lock: &Lock,
    format: Format,
    arguments: &arguments::Lock,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let shown = json!({"token": lock.token(), "incarnation": incarnation(lock)});
    output::line(format.select(format!("token {}", lock.token()), &shown))?;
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
    let failed = |error| Failure::Refused(format!("failed to start the command: {error}"));
    let (mut deadlines, read_end) = pipe::pipe().map_err(failed)?;
    let mut guard = child::step(Some(read_end.as_fd()), &arguments.command).map_err(failed)?;
    let mut child = Child::spawn(guard.envs(environment)).map_err(failed)?;
    // The lock outlasts `held_until` by a tenth of its ttl, of which a part is left for the kill.
    let (mut held_until, grace) = (lock.held_until(), arguments.ttl / 12);
    let mut renewals = std::pin::pin!(async {
        loop {
            let deadline = millis(*held_until.borrow_and_update() + grace);
            if deadlines.write_u64(deadline).await.is_err() || held_until.changed().await.is_err() {
                return std::future::pending::<()>().await;
            }
        }
    });
    loop {
        tokio::select! {
            () = &mut renewals => {}
            code = child.exit_code() => {
                // Descendants remain only if the guard was killed.
                child.kill_after(Duration::ZERO).await;
                if code == LOST && !lock.is_held() {
                    output::say(&format!("lost the lock {}; the command was killed", arguments.key));
                }
                return Ok(code);
            }
            signal = signals.next() => match signal {
                // A terminal sends these to the command too.
                Signal::INT | Signal::QUIT if odgm_transport::platform::is_in_foreground() => {}
                signal if FOR_THE_COMMAND.contains(&signal) => child.signal(signal),
                signal => child.signal_all(signal),
            },
            () = lock.lost() => {
                child.signal_all(Signal::TERM);
                output::say(&format!("lost the lock {}; stopping the command", arguments.key));
                child.kill_after(grace).await;
                return Ok(LOST);
            }
        }
    }
}

fn incarnation(lock: &Lock) -> String {
    format!("{:032x}", u128::from_be_bytes(lock.incarnation()))
}
