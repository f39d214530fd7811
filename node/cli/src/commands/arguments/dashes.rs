//! Recognizes command-line values that begin with a dash.
//!
//! clap treats everything that begins with a dash as an option, and reads `-hello` as `-h`, which prints the
//! help. Here only the options that the command defines count as options. All other arguments are values, and
//! are passed to clap after `--`, unless they look like a mistyped option.

use std::ffi::OsString;
use std::iter::Peekable;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, CommandFactory, Error};
use odgm_transport::spelling;

use super::{Cli, prefixes};

/// Options that users of etcdctl, NATS and the shell give a write from habit.
const FOREIGN_OPTIONS: &str = "lease prev-kv ignore-lease ignore-value rev revision endpoints write-out server expire \
     expires force json quiet verbose debug value";

/// Rewrites a command line so that clap parses its values as values. `root` must already be built.
pub(super) fn protect(root: &Command, line: Vec<OsString>) -> Result<Vec<OsString>, Error> {
    let mut parts = line.into_iter().peekable();
    let mut protected: Vec<OsString> = parts.next().into_iter().collect();
    let mut values = Vec::new();
    let mut command = root;
    while let Some(part) = parts.next() {
        let text = part.to_string_lossy().into_owned();
        // Here `--` separates the command's own arguments from another program's.
        if text == "--" && command.get_positionals().any(Arg::is_last_set) {
            return Ok(protected.into_iter().chain(values).chain([part]).chain(parts).collect());
        }
        if text == "--" {
            values.extend(parts);
            break;
        }
        if !is_dashed(&text) {
            match command.find_subcommand(&text) {
                Some(subcommand) if values.is_empty() => {
                    protected.push(part);
                    command = subcommand;
                }
                _ => values.push(part),
            }
            continue;
        }
        let awaited = awaited(command, values.len());
        match option(command, &text) {
            Some(option)
                if is_help_or_version(option) && awaited.is_some_and(|value| value.get_id() == "value") =>
            {
                let name = command.get_name();
                let message = format!(
                    "{text} is ambiguous: use `odgm {name} KEY -- {text}` to store it as the value, or \
                     `odgm help {name}` for help"
                );
                return Err(refuse(command, message));
            }
            Some(option) => take(command, option, part, &text, &mut parts, &mut protected),
            None if awaited.is_some_and(Arg::is_allow_hyphen_values_set) => {
                if let Some(name) = mistyped(command, &text) {
                    let message = format!(
                        "unexpected argument '{text}' found; did you mean --{name}? Put -- before it if it is a value"
                    );
                    return Err(refuse(command, message));
                }
                if is_foreign_option(&text) {
                    let name = command.get_name();
                    let message =
                        format!("`odgm {name}` has no option '{text}'. Put -- before it if it is a value");
                    return Err(refuse(command, message));
                }
                values.push(part);
            }
            // clap would parse the first letter as an option.
            None if !text.starts_with("--") => {
                return Err(refuse(command, format!("unexpected argument '{text}' found")));
            }
            None => protected.push(part),
        }
    }
    prefixes::expand(command, &mut protected, &mut values);
    if values.iter().any(|value| is_dashed(&value.to_string_lossy())) {
        protected.push("--".into());
    }
    protected.extend(values);
    Ok(protected)
}

fn refuse(command: &Command, message: String) -> Error {
    command.clone().error(ErrorKind::UnknownArgument, message)
}

/// `-` alone stands for stdin.
fn is_dashed(text: &str) -> bool {
    text.len() > 1 && text.starts_with('-')
}

fn is_help_or_version(option: &Arg) -> bool {
    matches!(
        option.get_action(),
        ArgAction::Help | ArgAction::HelpShort | ArgAction::HelpLong | ArgAction::Version
    )
}

/// Returns the next expected positional argument.
fn awaited(command: &Command, given: usize) -> Option<&Arg> {
    let last = command.get_positionals().last().filter(|last| matches!(last.get_action(), ArgAction::Append));
    command.get_positionals().nth(given).or(last)
}

/// Returns the option that an argument names: `--name`, `--name=value`, `-n`, or `-nvalue` if the value is
/// valid for that option.
fn option<'a>(command: &'a Command, text: &str) -> Option<&'a Arg> {
    if !is_dashed(text) {
        return None;
    }
    let mut options = command.get_arguments().filter(|argument| !argument.is_positional());
    if let Some(long) = text.strip_prefix("--") {
        let name = long.split('=').next();
        return options.find(|option| option.get_long() == name);
    }
    let mut letters = text[1..].chars();
    let letter = letters.next();
    let attached = letters.as_str();
    let attached = attached.strip_prefix('=').unwrap_or(attached);
    let option = options.find(|option| option.get_short() == letter)?;
    let values = option.get_possible_values();
    let fits = attached.is_empty() || values.iter().any(|value| value.matches(attached, false));
    fits.then_some(option)
}

/// Returns the option that an unknown one was probably meant to be. After a single dash, only the whole name counts.
fn mistyped<'a>(command: &'a Command, text: &str) -> Option<&'a str> {
    let given = text.split('=').next()?;
    let word = given.strip_prefix("--").or_else(|| given.strip_prefix('-'))?;
    let is_word = word.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
    let mut names = command.get_arguments().filter_map(Arg::get_long);
    match (is_word, given.starts_with("--")) {
        (false, _) => None,
        (true, true) => {
            let shortened =
                || command.get_arguments().filter_map(Arg::get_long).find(|it| it.starts_with(word));
            spelling::intended(word, names).or_else(|| shortened().filter(|_| word.len() > 1))
        }
        (true, false) => names.find(|name| *name == word),
    }
}

/// Returns whether a text is an option of another command or program. Versions before 0.5 stored any text as a value,
/// so one such as `--hello` still is.
fn is_foreign_option(text: &str) -> bool {
    fn defines(command: &Command, word: &str) -> bool {
        command.get_arguments().any(|option| option.get_long() == Some(word))
            || command.get_subcommands().any(|command| defines(command, word))
    }
    let given = text.split('=').next().unwrap_or_default();
    match given.strip_prefix("--").filter(|word| !word.contains(char::is_whitespace)) {
        Some(word) => {
            word.starts_with("if-")
                || FOREIGN_OPTIONS.split(' ').any(|option| option == word)
                || defines(&Cli::command(), word)
        }
        None => matches!(given.as_bytes(), [b'-', letter] if letter.is_ascii_alphabetic()),
    }
}

/// Consumes an option and its value, which may begin with a dash unless it is an option itself.
fn take(
    command: &Command,
    option: &Arg,
    part: OsString,
    text: &str,
    parts: &mut Peekable<impl Iterator<Item = OsString>>,
    protected: &mut Vec<OsString>,
) {
    if !option.get_action().takes_values() {
        protected.push(part);
        return;
    }
    let mut part = long(option, text).map_or(part, OsString::from);
    if !part.to_string_lossy().contains('=') {
        let is_value = |next: &OsString| {
            let next = next.to_string_lossy();
            option.is_allow_hyphen_values_set() || self::option(command, &next).is_none() && next != "--"
        };
        if let Some(value) = parts.next_if(is_value) {
            part.push("=");
            part.push(value);
        }
    }
    protected.push(part);
}

/// Converts `-n`, `-n=value` and `-nvalue` to `--name` or `--name=value`. clap treats `-n=value` as a value
/// if the next positional argument may begin with a dash.
fn long(option: &Arg, text: &str) -> Option<String> {
    let (name, short) = (option.get_long()?, option.get_short()?);
    let attached = text.strip_prefix('-')?.strip_prefix(short)?;
    let value = attached.strip_prefix('=').unwrap_or(attached);
    Some(if value.is_empty() { format!("--{name}") } else { format!("--{name}={value}") })
}
