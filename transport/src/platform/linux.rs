//! The calls on Linux. Their documentation also says what the fallbacks do.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{Advice, MemfdFlags, Mode, OFlags};
use rustix::process::{self, Pid, Signal};
use rustix::time::ClockId;
use socket2::SockRef;

/// The clock that cannot be set. The monotonic clock of Linux stops while the machine is suspended.
pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Boottime;
/// The number of open files to request when there is no hard limit: the kernel's default maximum for a process.
pub const MOST_OPEN_FILES: u64 = 1 << 20;
/// Whether a program can listen on an address to which another socket is bound, if both set `SO_REUSEADDR`.
pub(crate) const SHARES_BOUND_PORTS: bool = true;

/// Returns the name of this machine, or an empty string.
pub fn host_name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Returns a line of text that identifies this start of the machine. Other systems have none.
pub fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// A file for secrets that exists until this value is dropped. It is in memory, or on other systems in `TMPDIR`, where
/// only its owner can read it.
#[derive(Debug)]
pub struct PrivateFile(File);

impl PrivateFile {
    /// Creates the file.
    ///
    /// # Errors
    /// Fails if there is no memory, space or file descriptor for it.
    pub fn new(contents: &[u8]) -> io::Result<Self> {
        let mut file = File::from(rustix::fs::memfd_create("odgm-private", MemfdFlags::CLOEXEC)?);
        file.write_all(contents)?;
        Ok(PrivateFile(file))
    }

    /// Returns the path at which this process can read the file from its start.
    pub fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}

/// Opens a Unix socket as a file, through which it stays reachable after it is unlinked. Fails on other systems.
pub(crate) fn open_socket(path: &str) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Removes the clean pages of a file from the page cache. Does nothing on other systems.
///
/// # Errors
/// Fails if the file is a pipe.
pub fn evict(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Limits the bytes that the kernel queues for a TCP connection before it sends them. Does nothing on other systems.
///
/// # Errors
/// Fails if the kernel lacks the option.
pub fn limit_unsent(socket: &SockRef<'_>, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Closes a TCP connection whose data stays unacknowledged for this time. Does nothing on other systems.
///
/// # Errors
/// Fails if the kernel lacks the option.
pub fn limit_unacknowledged(socket: &SockRef<'_>, time: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(time))
}

/// Sets whether this process, and the programs that it runs, may use transparent huge pages. Other systems have none.
///
/// # Errors
/// Fails if the kernel lacks the option.
pub fn allow_huge_pages(are_allowed: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(!are_allowed)?)
}

/// Returns a path that runs this program. On Linux, it does so even after the program's file was replaced.
///
/// # Errors
/// Fails on other systems if the program's file cannot be found.
pub fn own_program() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Lets the children of this process open a descriptor at its [`shared_path`]. On other systems, they inherit it.
///
/// # Errors
/// Fails on other systems if the flags of the descriptor cannot be changed.
pub fn share_with_children(_: BorrowedFd<'_>) -> io::Result<()> {
    Ok(())
}

/// Returns the path of a descriptor that the parent process has [shared](share_with_children).
pub fn shared_path(parent: i32, descriptor: RawFd) -> String {
    format!("/proc/{parent}/fd/{descriptor}")
}

/// Makes this process the parent of its orphaned descendants. On other systems, they cannot be found again.
///
/// # Errors
/// Fails if the kernel lacks the option.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Has this process killed when its parent exits. Does nothing on other systems.
///
/// # Errors
/// Fails if the kernel lacks the option.
pub fn die_with_parent() -> io::Result<()> {
    Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Returns whether this process ignores a signal, as under `nohup`. On other systems, it assumes not.
pub fn ignores(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = |line: &str| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok();
    status.lines().find_map(mask).is_some_and(|ignored| (ignored >> (signal.as_raw() - 1)) & 1 == 1)
}

/// Returns whether this process is in the foreground group of a terminal.
pub fn is_in_foreground() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // After the name, the third field is the process group, and the sixth is the foreground group.
    let fields = Vec::from_iter(stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' '));
    fields.get(5).is_some_and(|foreground| fields.get(2) == Some(foreground))
}

/// Returns each process with its parent.
pub fn parents() -> Vec<(Pid, Pid)> {
    let with_parent = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The fields after the name, which may contain any character: the state, then the parent.
        let parent = String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
        Some((pid, Pid::from_raw(parent)?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
