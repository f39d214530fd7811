//! `odgm completions` and `odgm man`, generated from the definition of the command line.

use std::path::Path;

use clap_complete::Shell;

use super::arguments::Cli;
use crate::output::{self, Failure};

pub(super) fn completions(shell: Shell) -> Result<(), Failure> {
    // The generator panics if it cannot write, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::definition(), "odgm", &mut script);
    Ok(output::raw(&script)?)
}

/// Prints the main page, or writes the pages of all commands to a directory.
pub(super) fn man(dir: Option<&Path>) -> Result<(), Failure> {
    let Some(dir) = dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(Cli::definition()).render(&mut page)?;
        return Ok(output::raw(&page)?);
    };
    let written =
        std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::definition(), dir));
    written.map_err(|error| Failure::Refused(format!("{}: {error}", dir.display())))
}
