//! Runs command lines against a node, and fails its test unless they include all commands that it was to cover.

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;

use odgm_harness::{Node, program, stdout};
use odgm_node_cli::commands::Cli;
use tempfile::TempDir;

pub(super) struct Tour {
    endpoint: String,
    /// The working directory of the commands.
    dir: TempDir,
    /// The commands that have not succeeded yet, each with a space after it.
    remaining: RefCell<Vec<String>>,
}

impl Tour {
    /// `names` lists commands, which include their subcommands.
    pub(super) fn of(names: &str, node: &Node) -> Self {
        let program = Cli::definition();
        let remaining = names.split(' ').flat_map(|name| leaves(program.find_subcommand(name).unwrap()));
        Tour {
            endpoint: node.endpoint().to_owned(),
            dir: tempfile::tempdir().unwrap(),
            remaining: RefCell::new(remaining.collect()),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.dir().join(name), contents).unwrap();
    }

    /// Runs a line that must succeed, and returns its output. Spaces separate the arguments.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        self.run_as(Command::new(program()), line)
    }

    #[track_caller]
    pub(super) fn shows(&self, line: &str, expected: &str) {
        let output = self.run(line);
        assert!(output.contains(expected), "{line}: {output}");
    }

    /// Like [`Tour::run`], with another way to start the program.
    #[track_caller]
    pub(super) fn run_as(&self, mut program: Command, line: &str) -> String {
        program.args(["--timeout", "60s"]).args(line.split(' ')).current_dir(self.dir());
        program.env("ODGM_CONNECT", &self.endpoint);
        if self.dir().join("contexts.yaml").exists() {
            program.env("ODGM_CONTEXTS", "contexts.yaml");
        }
        let output = program.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        self.remaining.borrow_mut().retain(|command| !format!("{line} ").starts_with(command));
        stdout(&output).trim_end().to_owned()
    }
}

impl Drop for Tour {
    fn drop(&mut self) {
        let remaining = self.remaining.get_mut();
        assert!(remaining.is_empty() || std::thread::panicking(), "the tour did not run {remaining:?}");
    }
}

fn leaves(command: &clap::Command) -> Vec<String> {
    let below = command.get_subcommands().filter(|command| !command.is_hide_set()).flat_map(leaves);
    let own = (!command.has_subcommands()).then(String::new);
    below.chain(own).map(|rest| format!("{} {rest}", command.get_name())).collect()
}
