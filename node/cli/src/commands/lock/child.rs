//! A child process with its descendants.
//!
//! The child stays in this process group, so that a command can use the terminal. This process adopts orphaned
//! descendants, so all of them can be found by their parents.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use odgm_transport::platform;
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{self, SignalKind};

use crate::commands::arguments::LockedCommand;
use crate::output;

/// The exit codes of a shell for a command that cannot be run, and for one that does not exist.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Interval at which descendants are killed again, because one may have forked meanwhile.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of those attempts. A process of another user cannot be killed.
const KILLS: u32 = 100;

/// A running command.
pub(super) struct Child {
    pid: Pid,
    exited: unix::Signal,
    exit_code: Option<u8>,
}

impl Child {
    /// Starts a step. Call it on the main thread, whose exit counts as the death of the parent.
    pub(super) fn spawn(step: &mut Command) -> io::Result<Self> {
        platform::adopt_orphans()?;
        let exited = unix::signal(SignalKind::child())?;
        Ok(Child { pid: Pid::from_child(&step.spawn()?), exited, exit_code: None })
    }

    /// Waits for the command to exit. Cancel-safe.
    pub(super) async fn exit_code(&mut self) -> u8 {
        loop {
            self.reap();
            if let Some(code) = self.exit_code {
                return code;
            }
            self.exited.recv().await;
        }
    }

    /// Sends a signal to the child, which must not have been collected.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = process::kill_process(self.pid, signal);
    }

    /// Sends a signal to the command and to all its descendants.
    pub(super) fn signal_all(&self, signal: Signal) {
        for pid in descendants() {
            // The process may have exited.
            let _ = process::kill_process(pid, signal);
        }
    }

    /// Waits for all descendants to exit. Cancel-safe.
    pub(super) async fn all_exited(&mut self) {
        while self.reap() {
            self.exited.recv().await;
        }
    }

    /// Waits for all descendants to exit, and kills those that remain after `grace`.
    pub(super) async fn kill_after(&mut self, grace: Duration) {
        let _ = tokio::time::timeout(grace, self.all_exited()).await;
        for _ in 0..KILLS {
            if !self.reap() {
                return;
            }
            self.signal_all(Signal::KILL);
            tokio::time::sleep(KILL_INTERVAL).await;
        }
    }

    /// Collects the children that have exited. Returns whether others remain.
    fn reap(&mut self) -> bool {
        loop {
            match process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.pid => {
                    let signaled = status.terminating_signal().map(|signal| 128 + signal);
                    self.exit_code = status.exit_status().or(signaled).map(|code| code as u8);
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }
}

/// Returns the step of this program that guards a command, given the read end of its pipe, or else executes it.
pub(super) fn step(pipe: Option<BorrowedFd<'_>>, command: &[OsString]) -> io::Result<Command> {
    pipe.map(platform::share_with_children).transpose()?;
    let mut step = Command::new(platform::own_program()?);
    step.arg0("odgm").args(["locked-command", &std::process::id().to_string()]);
    step.args(pipe.map(|pipe| format!("--pipe={}", pipe.as_raw_fd()))).arg("--").args(command);
    Ok(step)
}

/// Returns the exit code by which a shell reports that a signal ended a command.
pub(super) fn exit_code_of(signal: Signal) -> u8 {
    (128 + signal.as_raw()) as u8
}

/// Replaces this process with the command, which is killed if its guard dies.
/// Returns an exit code if the command cannot be run.
pub(super) fn execute(locked: &LockedCommand) -> u8 {
    let Some((program, arguments)) = locked.command.split_first() else { return output::USAGE };
    // The command would inherit that this program has disabled them. A kernel without the option has disabled nothing.
    let _ = platform::allow_huge_pages(true);
    let error = match platform::die_with_parent() {
        Ok(()) if process::getppid() != Pid::from_raw(locked.parent.max(0)) => return output::REFUSED,
        Ok(()) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    output::say(&format!("{}: {error}", program.display()));
    if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}

/// Returns the descendants of this process, parents first.
fn descendants() -> Vec<Pid> {
    let mut parents = platform::parents();
    let (mut found, mut next) = (vec![process::getpid()], 0);
    while let Some(&ancestor) = found.get(next) {
        found.extend(parents.extract_if(.., |(_, parent)| *parent == ancestor).map(|(pid, _)| pid));
        next += 1;
    }
    found.split_off(1)
}
