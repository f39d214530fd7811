//! The calls that only Linux has, each with a fallback for other Unix systems.
//!
//! Figures that are only reported, such as those of the process metrics, are read from `/proc` where they are needed,
//! and omitted without it. The storage layer, which does not depend on this crate, selects direct I/O by itself.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(dead_code, unreachable_pub))]
mod portable;

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

#[cfg(target_os = "linux")]
pub use self::linux::*;
#[cfg(not(target_os = "linux"))]
pub use self::portable::*;

/// Starts this program again in this process, with the same arguments and additional variables. Returns only if that fails.
pub fn execute_again(variables: &[(&str, &str)]) -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => {
            Command::new(program).arg0(name).args(arguments).envs(variables.iter().copied()).exec()
        }
        Err(error) => error,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::{AsFd, AsRawFd};
    use std::os::unix::fs::PermissionsExt;
    use std::process::{Command, Stdio};

    use rustix::process::{Pid, getpid};

    use super::{linux, portable};

    #[test]
    fn the_fallbacks_find_the_same_host_program_and_processes() {
        assert_eq!(portable::host_name(), linux::host_name());
        assert_eq!(portable::own_program().unwrap(), linux::own_program().unwrap().canonicalize().unwrap());
        assert_eq!(portable::is_in_foreground(), linux::is_in_foreground());
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        for parents in [portable::parents(), linux::parents()] {
            assert!(parents.contains(&(Pid::from_child(&child), getpid())));
        }
        drop(child.stdin.take());
        child.wait().unwrap();
    }

    #[test]
    fn a_private_file_is_read_from_its_start_and_disappears_with_its_owner() {
        let (in_memory, on_disk) = (linux::PrivateFile::new(b"a:b"), portable::PrivateFile::new(b"a:b"));
        let paths = [in_memory.as_ref().unwrap().path(), on_disk.as_ref().unwrap().path()];
        for path in paths.iter().chain(&paths) {
            assert_eq!(std::fs::read(path).unwrap(), b"a:b");
        }
        assert_eq!(std::fs::metadata(&paths[1]).unwrap().permissions().mode() & 0o777, 0o600);
        drop(on_disk);
        assert!(std::fs::metadata(&paths[1]).is_err());
    }

    #[test]
    fn a_child_opens_a_shared_pipe() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"12").unwrap();
        let read = |path: String| {
            let child = Command::new("head").args(["-c1", &path]).stdout(Stdio::piped()).spawn();
            let mut text = String::new();
            child.unwrap().wait_with_output().unwrap().stdout.as_slice().read_to_string(&mut text).unwrap();
            text
        };
        let parent = getpid().as_raw_nonzero().get();
        linux::share_with_children(reader.as_fd()).unwrap();
        assert_eq!(read(linux::shared_path(parent, reader.as_raw_fd())), "1");
        portable::share_with_children(reader.as_fd()).unwrap();
        assert_eq!(read(portable::shared_path(parent, reader.as_raw_fd())), "2");
    }
}
