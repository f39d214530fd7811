//! Helpers for every benchmark run: a temporary directory and a progress bar.

use crate::error::Error;

/// Creates a temporary directory for this run, removed on drop.
pub(super) fn own_dir(dir: &std::path::Path) -> Result<tempfile::TempDir, Error> {
    tempfile::Builder::new()
        .prefix("odgm-bench-")
        .tempdir_in(dir)
        .map_err(|error| Error::Failed(format!("{}: {error}", dir.display())))
}

/// A progress bar, shown only on a terminal.
pub(super) struct Progress(indicatif::ProgressBar);

impl Progress {
    pub(super) fn new(steps: usize) -> Self {
        let bar = indicatif::ProgressBar::new(steps as u64);
        if let Ok(style) = indicatif::ProgressStyle::with_template("{bar:30} {pos}/{len} {msg} {elapsed}") {
            bar.set_style(style);
        }
        Progress(bar)
    }

    pub(super) fn step(&self, message: impl Into<std::borrow::Cow<'static, str>>) {
        self.0.inc(1);
        self.0.set_message(message);
    }

    pub(super) fn finish(&self) {
        self.0.finish_and_clear();
    }
}
