//! Configures the number of zenoh's threads, and the size of their stacks.
//!
//! Upstream cause: zenoh-runtime reads them once from the environment, and has no API to set them. Its defaults are two
//! receiving threads and one sending thread, which a few blocked links occupy. The threads have Rust's default stack of 2 MiB,
//! but zenoh matches a query against a queryable such as `**/@adv/…` with one recursive call per chunk of its key.

use std::io;

/// The variable that zenoh reads when its first session opens, and never again.
pub const RUNTIME_VARIABLE: &str = "ZENOH_RUNTIME";

/// The value that a node needs. With fewer receiving threads, zenoh is known to deadlock while links open and
/// close. A link that closes while a message waits for queue space blocks a sending thread until that message
/// times out; with zenoh's default of one thread, no query would be answered in the meantime. Each link that
/// is slow to receive a large event holds a blocking thread.
///
/// zenoh spawns a `net` task for each query; running it on the threads that receive queries avoids waking
/// another thread. `tx` tasks have their own threads, because a receiving thread may wait for them.
pub const RUNTIME_VALUE: &str =
    "(rx: (worker_threads: 16, max_blocking_threads: 512), tx: (worker_threads: 16), net: (handover: rx))";

/// The default stack size of all threads that Rust starts, and its value. A key can have 32,768 chunks, which take
/// about 12 MiB in an unoptimized build. Pages of a stack that are never used take no memory.
const STACK: (&str, &str) = ("RUST_MIN_STACK", "33554432");

/// Ensures that zenoh starts enough threads, with enough stack. Unless both `ZENOH_RUNTIME` and `RUST_MIN_STACK` are
/// set, re-executes the program in the same process with the same arguments and the missing variables set, because
/// zenoh offers no other way to configure this and setting a variable in a running process is unsafe. Call this at the
/// start of `main`. A value chosen by the user is kept.
///
/// # Errors
/// Fails if the program cannot be re-executed. zenoh then still works, with its default threads.
pub fn prepare_runtime() -> io::Result<()> {
    let mut missing = vec![(RUNTIME_VARIABLE, RUNTIME_VALUE), STACK];
    missing.retain(|(name, _)| std::env::var_os(name).is_none());
    if missing.is_empty() {
        return Ok(());
    }
    Err(crate::platform::execute_again(&missing))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use zenoh::internal::runtime::ZRuntime;

    use super::*;

    /// Set in the processes that the test starts: the thread counts that they expect.
    const EXPECTED: &str = "ODGM_EXPECTED_ZENOH_THREADS";

    #[test]
    fn zenoh_has_few_threads_unless_the_variable_is_set() {
        if let Ok(expected) = std::env::var(EXPECTED) {
            let threads =
                [ZRuntime::RX, ZRuntime::TX, ZRuntime::Net].map(|pool| pool.metrics().num_workers());
            return assert_eq!(format!("{threads:?}"), expected);
        }
        for (value, expected) in [(None, "[2, 1, 1]"), (Some(RUNTIME_VALUE), "[16, 16, 16]")] {
            let mut test = Command::new(std::env::current_exe().unwrap());
            test.arg("zenoh_has_few_threads_unless_the_variable_is_set").env(EXPECTED, expected);
            test.env_remove(RUNTIME_VARIABLE).envs(value.map(|value| (RUNTIME_VARIABLE, value)));
            let output = String::from_utf8(test.output().unwrap().stdout).unwrap();
            assert!(output.contains("ok. 1 passed"), "{output}");
        }
    }
}
