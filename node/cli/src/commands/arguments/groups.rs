//! The top help page, which lists the commands by task. clap can list them only under one heading.

use std::fmt::Write as _;

use clap::Command;
use clap::builder::StyledStr;

/// The headings and their commands, in the order of the page.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run a node", &["demo", "start", "config"]),
    ("Read and write", &["get", "put", "delete", "list", "merge", "increment", "touch", "txn", "undo"]),
    ("Follow and coordinate", &["watch", "history", "lock", "put-back"]),
    ("Move data", &["file", "sync", "mirror", "fleet", "import", "export"]),
    ("Administer a cluster", &["status", "collection", "cluster", "node", "shard", "meta", "access"]),
    ("Back up and repair", &["backup", "restore", "snapshot", "doctor", "recover"]),
    ("Tools", &["bench", "completions", "man", "version", "kubernetes"]),
];

/// Replaces clap's list of commands. The result hides them, so it is not suitable for completions or manual pages.
pub(super) fn apply(top: Command) -> Command {
    let (header, literal) = (top.get_styles().get_header(), top.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut page = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    // Writing to a string cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(page, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| top.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = write!(page, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
            for alias in command.get_visible_aliases() {
                let _ = write!(page, " [alias: {alias}]");
            }
            let _ = writeln!(page);
        }
    }
    let _ = writeln!(page, "  {literal}{:width$}{literal:#}  Print the help of a command", "help");
    page.push_str("\n{all-args}{after-help}");
    let usage = format!("{literal}odgm{literal:#} [OPTIONS] <COMMAND>");
    top.help_template(page).override_usage(usage).mut_subcommands(|command| command.hide(true))
}

#[cfg(test)]
mod tests {
    use crate::commands::Cli;

    #[test]
    fn the_top_page_lists_every_command_once_under_a_task() {
        let page = Cli::read(["odgm", "--help"].map(Into::into)).unwrap_err().to_string();
        let (groups, _) = page.split_once("Options:").unwrap();
        let mut listed: Vec<_> =
            groups.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
        let top = Cli::definition();
        let visible = top.get_subcommands().filter(|command| !command.is_hide_set());
        let mut expected: Vec<_> = visible.map(clap::Command::get_name).chain(["help"]).collect();
        listed.sort_unstable();
        expected.sort_unstable();
        assert_eq!(listed, expected, "{page}");
        assert!(page.contains("\nRun a node:\n  demo ") && !page.contains("Commands:"), "{page}");
    }
}
