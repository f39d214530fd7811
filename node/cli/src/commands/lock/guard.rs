//! The process between `odgm lock` and its command. If either of the two is killed or stopped, the other one kills the
//! command and its descendants before the lock expires.
//!
//! After each renewal, `odgm lock` writes a deadline to a pipe: milliseconds of [`uptime`], 8 bytes, big-endian.

use std::io;
use std::time::Duration;

use odgm_transport::{platform, uptime};
use rustix::process::{self, Pid, Signal};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::child::{self, Child};
use crate::commands::arguments::LockedCommand;
use crate::commands::signals::{FOR_THE_COMMAND, Signals};
use crate::output;

/// The exit code after the lock was lost (EX_TEMPFAIL).
pub(super) const LOST: u8 = 75;
/// How long the descendants of a command that has exited may take to end by themselves, as `tee` does.
const DRAIN: Duration = Duration::from_secs(1);
/// How long they may take after SIGTERM.
const GRACE: Duration = Duration::from_secs(10);

/// Runs a step that [`child::step`] describes, and returns its exit code.
pub(in crate::commands) fn execute(locked: &LockedCommand) -> u8 {
    let Some(pipe) = locked.pipe else { return child::execute(locked) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(guard(locked, pipe))).unwrap_or_else(|error| {
        output::say(&format!("failed to start the command: {error}"));
        output::REFUSED
    })
}

async fn guard(locked: &LockedCommand, pipe: i32) -> io::Result<u8> {
    let mut signals = Signals::new()?;
    // On Linux the pipe is opened instead of inherited, so that the command does not get it.
    let mut deadlines = pipe::OpenOptions::new().open_receiver(platform::shared_path(locked.parent, pipe))?;
    if process::getppid() != Pid::from_raw(locked.parent.max(0)) {
        return Ok(LOST);
    }
    let mut deadline = Duration::from_millis(deadlines.read_u64().await?);
    if uptime::now() >= deadline {
        return Ok(LOST);
    }
    let mut child = Child::spawn(&mut child::step(None, &locked.command)?)?;
    // A signal to the whole group, such as that of Ctrl-Z, must not stop the guard. Only a group leader fails here.
    let _ = process::setsid();
    let lost = async {
        loop {
            tokio::select! {
                biased;
                next = deadlines.read_u64() => match next {
                    Ok(next) => deadline = Duration::from_millis(next),
                    Err(_) => return,
                },
                () = uptime::sleep_until(deadline) => return,
            }
        }
    };
    tokio::select! {
        code = finish(&mut child, &mut signals) => return Ok(code),
        () = lost => {}
    }
    child.kill_after(Duration::ZERO).await;
    Ok(LOST)
}

/// Waits for the command, and then ends the descendants that it has left.
async fn finish(child: &mut Child, signals: &mut Signals) -> u8 {
    let mut is_terminating = false;
    let code = loop {
        tokio::select! {
            biased;
            signal = signals.next() => match signal {
                signal if FOR_THE_COMMAND.contains(&signal) => child.signal(signal),
                signal => is_terminating |= signal == Signal::TERM,
            },
            code = child.exit_code() => break code,
        }
    };
    // Many programs take a second SIGTERM as the order to skip their cleanup.
    if !is_terminating && tokio::time::timeout(DRAIN, child.all_exited()).await.is_err() {
        child.signal_all(Signal::TERM);
    }
    child.kill_after(GRACE).await;
    child.all_exited().await;
    code
}
