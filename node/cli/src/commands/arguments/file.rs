//! `odgm file`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::keys::KeyArgument;

/// `odgm file`.
#[derive(Debug, Subcommand)]
pub enum FileCommand {
    /// Upload a file. Sends only the chunks that the cluster lacks.
    Put(FileEnds),
    /// Download a file, verify it, and replace the local one atomically.
    Get {
        /// The stored file and the local one.
        #[command(flatten)]
        ends: FileEnds,
        /// Keep the local file current, and print a line for each version.
        #[arg(long)]
        follow: bool,
    },
}

/// A stored file and a local one.
#[derive(Debug, Args)]
pub struct FileEnds {
    /// collection/object
    #[arg(value_parser = object)]
    pub key: KeyArgument,
    /// The local file.
    pub file: PathBuf,
}

fn object(text: &str) -> Result<KeyArgument, String> {
    if text.matches('/').count() != 1 {
        return Err("a file is a whole object: expected collection/object".to_owned());
    }
    text.parse()
}
