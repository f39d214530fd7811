//! Tests that mount a file system need privileges, which a contributor may not have.

/// Reports that a test cannot run on this machine, and fails it in CI.
#[track_caller]
pub(crate) fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "the test cannot run: {reason}");
    eprintln!("skipped: {reason}");
}
