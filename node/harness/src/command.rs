//! Runs the program as a script would.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// Returns the program under test: the path in the `ODGM` variable, such as a release binary, or the binary
/// that cargo built with the tests.
pub fn program() -> PathBuf {
    let named = std::env::var_os("ODGM").or_else(|| std::env::var_os("CARGO_BIN_EXE_odgm"));
    named.map_or_else(built, PathBuf::from)
}

/// Returns the binary next to the running program, or the nearest one above it: cargo keeps tests in subdirectories.
fn built() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let mut candidates = own.ancestors().skip(1).map(|folder| folder.join("odgm"));
    candidates.find(|program| program.is_file()).unwrap_or_else(|| own.with_file_name("odgm"))
}

/// Runs `odgm` to completion.
pub fn odgm(arguments: &[&str]) -> Output {
    odgm_with(arguments, "", &[])
}

/// Runs `odgm` with the given stdin and environment variables.
pub fn odgm_with(arguments: &[&str], stdin: &str, variables: &[(&str, &str)]) -> Output {
    let mut child = Command::new(program())
        .args(arguments)
        .envs(variables.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that does not read stdin may have closed it.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    child.wait_with_output().unwrap()
}

/// Returns the stdout of a program.
pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the stderr of a program.
pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
