//! The fallbacks for Unix systems other than Linux. `linux.rs` documents each of them.
#![allow(missing_docs)]

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{BorrowedFd, RawFd};
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::io::FdFlags;
use rustix::process::{Pid, Signal};
use rustix::time::ClockId;
use socket2::SockRef;
use tempfile::NamedTempFile;

pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Monotonic;
/// `OPEN_MAX` of macOS, which may refuse a higher limit.
pub const MOST_OPEN_FILES: u64 = 10_240;
pub(crate) const SHARES_BOUND_PORTS: bool = false;

pub fn host_name() -> String {
    static NAME: LazyLock<String> = LazyLock::new(|| output("uname", &["-n"]).trim().to_owned());
    NAME.clone()
}

pub fn boot_id() -> Option<String> {
    None
}

#[derive(Debug)]
pub struct PrivateFile(NamedTempFile);

impl PrivateFile {
    pub fn new(contents: &[u8]) -> io::Result<Self> {
        let mut file = NamedTempFile::with_prefix("odgm-")?;
        file.write_all(contents)?;
        Ok(PrivateFile(file))
    }

    pub fn path(&self) -> String {
        self.0.path().to_string_lossy().into_owned()
    }
}

pub(crate) fn open_socket(_: &str) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn evict(_: &File) -> io::Result<()> {
    Ok(())
}

pub fn limit_unsent(_: &SockRef<'_>, _: u32) -> io::Result<()> {
    Ok(())
}

pub fn limit_unacknowledged(_: &SockRef<'_>, _: Duration) -> io::Result<()> {
    Ok(())
}

pub fn allow_huge_pages(_are_allowed: bool) -> io::Result<()> {
    Ok(())
}

pub fn own_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

pub fn share_with_children(descriptor: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::io::fcntl_setfd(descriptor, FdFlags::empty())?)
}

pub fn shared_path(_parent: i32, descriptor: RawFd) -> String {
    format!("/dev/fd/{descriptor}")
}

pub fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

pub fn die_with_parent() -> io::Result<()> {
    Ok(())
}

pub fn ignores(_: Signal) -> bool {
    false
}

pub fn is_in_foreground() -> bool {
    let groups = output("ps", &["-o", "pgid=", "-o", "tpgid=", "-p", &std::process::id().to_string()]);
    pids(&groups).is_some_and(|(own, foreground)| own == foreground)
}

pub fn parents() -> Vec<(Pid, Pid)> {
    output("ps", &["-A", "-o", "pid=", "-o", "ppid="]).lines().filter_map(pids).collect()
}

/// Parses two positive numbers.
fn pids(line: &str) -> Option<(Pid, Pid)> {
    let mut pids = line.split_whitespace().map(|number| Pid::from_raw(number.parse::<i32>().ok()?.max(0)));
    pids.next()?.zip(pids.next()?)
}

/// Returns what a program prints, or nothing if it cannot be run.
fn output(program: &str, arguments: &[&str]) -> String {
    let printed = Command::new(program).args(arguments).output().map(|output| output.stdout);
    String::from_utf8_lossy(&printed.unwrap_or_default()).into_owned()
}
