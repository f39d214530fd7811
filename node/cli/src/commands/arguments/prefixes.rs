//! `--prefix`, which turns the keys of a command line into patterns before they are parsed.

use std::ffi::OsString;

use clap::Command;

/// Rewrites the options and the keys of `command` if it has been given `--prefix`.
pub(super) fn expand(command: &Command, options: &mut Vec<OsString>, keys: &mut [OsString]) {
    let has_option = command.get_arguments().any(|argument| argument.get_id() == "prefix");
    if !has_option || !options.iter().any(|option| option == "--prefix") {
        return;
    }
    for key in keys {
        if let Some(prefix) = key.to_str() {
            *key = pattern(prefix).into();
        }
    }
    if let Some(name) = options.iter_mut().skip(1).find(|word| *word == "get") {
        *name = "list".into();
        options.push("--values".into());
    }
}

/// Returns the pattern of all keys that begin with a text. The name of the collection is always whole.
fn pattern(prefix: &str) -> String {
    let start = prefix.trim_end_matches(['*', '$']);
    let separator = if start.contains('/') { "" } else { "/" };
    format!("{start}{separator}*/**")
}
