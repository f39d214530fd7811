//! `odgm completions`, `odgm man` and `odgm version`, generated from the definition of the command line.

use std::path::Path;

use clap_complete::Shell;
use serde_json::json;

use super::arguments::Cli;
use crate::output::{self, Failure, Format};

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

pub(super) fn version(format: Format) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    Ok(output::line(format.select(format!("odgm {version}"), &json!({"version": version})))?)
}
