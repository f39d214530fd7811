//! The layout of the help pages: one line per option, followed by examples.

use std::fmt::Write as _;

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Command};

/// The examples, without the program name. A page shows those of its command or of its subcommands.
const EXAMPLES: &[&str] = &[
    "demo",
    "start",
    "put default/alice hello",
    "get default/alice",
    "start --config odgm.yaml --set node.name=edge-1",
    "start --temporary -o json",
    "put users/alice/email alice@example.org --ttl 1h --if-absent",
    "put users/alice --file alice.json --encoding application/json",
    "get users/alice/email --connect 10.0.0.1:7447 -o json",
    "delete users/alice",
    "delete 'users/guest-*' --yes",
    "increment default/visits --by 2",
    "touch users/alice --ttl 30s",
    "merge robots/r7 '{\"battery\":80,\"error\":null}'",
    "lock locks/dock1 --ttl 10s -- ./dock.sh",
    "lock locks/leader --holder robot7 --wait 1m",
    "put-back orders/order-11",
    "put-back --all orders",
    "list 'users/a*' --values --limit 10",
    "list users/alice/ --prefix",
    "list robots --values --at 10m",
    "list users --index age --ge 20 --lt 40",
    "list robots --where '/battery<20' --where /status=idle",
    "list robots --sum /load --min /battery",
    "watch users",
    "watch users --initial --time",
    "watch users/alice --from 1 --count 3",
    "history users/alice --limit 10",
    "history fleet/robot7/battery --since 1d --step 5m --of /percentage",
    "history 'users/**' --since 1h --previous",
    "undo 'robots/*' --to 10m",
    "undo 'robots/*' --to 2026-12-01T08:00:00Z --until 2026-12-01T08:05:00Z --yes",
    "txn users --file transfer.json",
    "meta users",
    "file put maps/floor2 floor2.pgm",
    "file get maps/floor2 floor2.pgm",
    "file get maps/floor2 floor2.pgm --follow",
    "import robots robots.csv --id serial",
    "import robots robots.jsonl",
    "export robots > robots.jsonl",
    "export robots --format csv > robots.csv",
    "export battery --format mcap --since 1h > battery.mcap",
    "backup grid.backup",
    "backup backups/ --keep 7",
    "backup users.backup users --data odgm-data",
    "restore grid.backup",
    "restore grid.backup --only users --as users-old --partitions 16",
    "restore backups/ --check",
    "restore grid.backup --identity backup.key",
    "mirror robots --to cloud",
    "mirror telemetry --to site --objects robot7: --keep-deleted",
    "sync twins --with site --objects robot7:",
    "sync twins --wait 30s",
    "sync --conflicts",
    "fleet",
    "fleet list -o json",
    "fleet wait twins/all:speed-limit --timeout 2m",
    "fleet remove robot7",
    "fleet remove robot7 --only twins/robot7:",
    "recover --data odgm-data",
    "recover --data odgm-data --yes",
    "collection create users --partitions 8 --replicas 3",
    "collection create users --file users.yaml",
    "collection create fleet --capture 'fleet/**' --index battery=/battery",
    "collection create latched --ros-topic /map --ros-type nav_msgs/msg/OccupancyGrid",
    "collection update users --file users.yaml",
    "collection apply users --file users.yaml --dry-run",
    "collection repartition users 16",
    "collection promote robots",
    "collection demote robots",
    "collection list",
    "collection describe users > users.yaml",
    "collection delete users",
    "status",
    "cluster status",
    "cluster status --watch",
    "cluster check users",
    "cluster finalize",
    "cluster losses",
    "cluster losses --dismiss",
    "node list",
    "node slow",
    "node slow odgm-2 --limit 5",
    "node drain odgm-2",
    "node undrain odgm-2",
    "node remove odgm-2",
    "node replace odgm-2 --with odgm-3",
    "shard status users/0",
    "shard transfer users/0 --to odgm-1",
    "shard snapshot users/0",
    "shard compact users/0 --timeout 10m",
    "snapshot list users/0",
    "snapshot export users/0 users-0.snapshot",
    "snapshot import users-0.snapshot users",
    "snapshot verify users-0.snapshot",
    "bench kv --clients 1,64 --size 1024",
    "bench compare ./odgm-previous",
    "bench events --parts fanout --kill",
    "bench coordination --rounds 6 --duration 2s",
    "bench storage --quick --dir /mnt/data",
    "bench snapshot --quick",
    "config show --config odgm.yaml",
    "config check --config odgm.yaml",
    "access test --config odgm.yaml alice robots/arm-7 write",
    "access whoami --user alice --password-file alice.password",
    "doctor --data odgm-data",
    "doctor --data odgm-data --repair",
    "completions bash > /etc/bash_completion.d/odgm",
    "man --dir /usr/local/share/man/man1",
    "version",
    "kubernetes secrets grid-odgm --tls-name grid-odgm",
    "kubernetes prepare grid-odgm --replicas 3 --connect grid-odgm:7447",
    "kubernetes pre-stop --pod grid-odgm-2 --delay 5",
];

/// The top page shows only the first examples.
const TOP_EXAMPLES: usize = 4;

/// Applies the layout to the top command and to all of its subcommands.
pub(super) fn apply(top: Command) -> Command {
    page(top, &[])
}

fn page(command: Command, path: &[&str]) -> Command {
    let shown =
        EXAMPLES.iter().filter(|example| example.split(' ').take(path.len()).eq(path.iter().copied()));
    let header = command.get_styles().get_header();
    let mut text = StyledStr::new();
    // Writing to a string cannot fail.
    let _ = write!(text, "{header}Examples:{header:#}");
    for example in shown.take(if path.is_empty() { TOP_EXAMPLES } else { usize::MAX }) {
        let _ = write!(text, "\n  odgm {example}");
    }
    if let Some(note) = command.get_after_help() {
        let _ = write!(text, "\n\n{note}");
    }
    command.after_help(text).mut_args(on_one_line).mut_subcommands(|subcommand| {
        let name = subcommand.get_name().to_owned();
        if subcommand.is_hide_set() {
            subcommand
        } else {
            page(subcommand, &[path, &[name.as_str()]].concat())
        }
    })
}

/// Lists the possible values by name only. If a single value has a doc comment, clap spreads every option of
/// the page over three to nine lines.
fn on_one_line(argument: Arg) -> Arg {
    let values = argument.get_possible_values();
    if values.iter().all(|value| value.get_help().is_none()) {
        return argument;
    }
    let names: Vec<&str> = values.iter().map(PossibleValue::get_name).collect();
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    argument.hide_possible_values(true).help(format!("{help} [possible values: {}]", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    /// Returns the path of every visible command with the output of `odgm help PATH`.
    fn pages(command: &Command, path: &[&str]) -> Vec<(String, String)> {
        let help = Cli::read(["odgm", "help"].iter().chain(path).map(Into::into)).unwrap_err();
        let mut found = vec![([&["odgm"], path].concat().join(" "), help.to_string())];
        for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            found.extend(pages(subcommand, &[path, &[subcommand.get_name()]].concat()));
        }
        found
    }

    fn section<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
        let lines = page.lines().skip_while(|line| *line != heading).skip(1);
        lines.take_while(|line| !line.is_empty()).map(str::trim).collect()
    }

    #[test]
    fn every_command_has_an_example() {
        for (path, page) in pages(&Cli::command(), &[]) {
            let examples = section(&page, "Examples:");
            assert!(!examples.is_empty(), "{path} has no example");
            assert!(examples.iter().all(|example| example.starts_with(&path)), "{page}");
        }
    }

    #[test]
    fn every_example_parses() {
        for example in EXAMPLES {
            let words =
                example.split(' ').take_while(|word| *word != ">").map(|word| word.trim_matches('\''));
            if let Err(error) = Cli::read(std::iter::once("odgm").chain(words).map(Into::into)) {
                panic!("odgm {example}: {error}");
            }
        }
    }

    #[test]
    fn global_options_have_their_own_heading_and_one_line_each() {
        let top = Cli::command();
        let count = top.get_arguments().filter(|argument| argument.is_global_set()).count();
        for (_, page) in pages(&top, &[]) {
            let global = section(&page, "Global options:");
            assert_eq!(global.len(), count, "{page}");
            assert!(global.iter().any(|line| line.contains("[possible values: text, json]")), "{page}");
            assert!(!section(&page, "Options:").iter().any(|line| line.starts_with("--connect")), "{page}");
        }
    }
}
