//! `docs/reference/commands.md`, from the definition of the command line.

use std::fmt::Write;

use clap::{Arg, Command};
use odgm_node_cli::commands::Cli;

use super::page::check;

/// Keeps Markdown from interpreting a help text, in which only backticks are markup.
fn escaped(text: &str) -> String {
    let mut is_code = false;
    let mut escaped = String::new();
    for letter in text.chars() {
        is_code ^= letter == '`';
        if !is_code && "*<[".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

fn item(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let mut choices =
        Vec::from_iter(argument.get_possible_values().iter().map(|value| value.get_name().to_owned()));
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let (help, _) = help.split_once(" [possible values").unwrap_or((&help, ""));
    choices.retain(|_| takes_value && !argument.is_positional());
    let value = match (choices.is_empty(), argument.get_value_names()) {
        (false, _) => choices.join("|"),
        (true, Some([name, ..])) => name.to_string(),
        (true, _) => argument.get_id().as_str().to_uppercase(),
    };
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let name = match argument.get_long() {
        Some(long) if takes_value => format!("{short}--{long} {value}"),
        Some(long) => format!("{short}--{long}"),
        None => value,
    };
    let mut item = format!("- `{name}`: {}.", escaped(help.trim_end_matches('.')));
    let defaults = Vec::from_iter(argument.get_default_values().iter().map(|value| value.to_string_lossy()));
    if takes_value && defaults.iter().any(|default| !default.is_empty()) {
        write!(item, " Default: `{}`.", defaults.join(",")).unwrap();
    }
    if let Some(variable) = argument.get_env() {
        write!(item, " Variable: `{}`.", variable.display()).unwrap();
    }
    item + "\n"
}

fn is_own(argument: &&Arg) -> bool {
    !argument.is_hide_set()
        && !argument.is_global_set()
        && !["help", "version"].contains(&argument.get_id().as_str())
}

fn section(command: &Command, path: &str, page: &mut String) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let level = "#".repeat(path.split(' ').count());
    writeln!(page, "{level} {path}\n").unwrap();
    if !command.has_subcommands() {
        let aliases =
            String::from_iter(command.get_visible_aliases().map(|alias| format!(" Alias: `{alias}`.")));
        writeln!(page, "{}.{aliases}\n", escaped(about.trim_end_matches('.'))).unwrap();
        let notes = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let (examples, note) = notes.split_once("\n\n").unwrap_or((&notes, ""));
        let example = examples.lines().nth(1).unwrap_or_default().trim();
        writeln!(page, "```sh\n{example}\n```\n").unwrap();
        let items = String::from_iter(command.get_arguments().filter(is_own).map(item));
        for part in [items.trim(), escaped(note).trim()].into_iter().filter(|part| !part.is_empty()) {
            writeln!(page, "{part}\n").unwrap();
        }
    }
    subcommands(command, path, page);
}

fn subcommands(command: &Command, path: &str, page: &mut String) {
    for command in
        command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        section(command, &format!("{path} {}", command.get_name()), page);
    }
}

#[test]
fn the_commands_page_matches_the_help() {
    let mut top = Cli::definition();
    top.build();
    let global = top.get_arguments().filter(|argument| argument.is_global_set());
    let mut page = format!("## Global options\n\n{}\n", String::from_iter(global.map(item)));
    subcommands(&top, "odgm", &mut page);
    check("commands.md", &page);
}
