//! Support for tests that need their own process: the test binary reruns one of its tests with an environment
//! variable set.

use std::process::{Command, Stdio};

/// Returns the command that runs `test` (its path within this binary) in another process.
pub(crate) fn command(test: &str, variable: &str, value: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture", "--test-threads=1"]).env(variable, value);
    command.stdin(Stdio::null());
    command
}

/// Reads a number from the environment, for the long-running variant of a test.
pub(crate) fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect("a number"))
}
