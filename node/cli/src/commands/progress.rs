//! The progress bar and the summary line of the commands that copy data.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};

use crate::output::{self, Failure, Format};

/// What a progress bar counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Items,
    Bytes,
}

/// Returns a bar with rate and estimate on stderr, if that is a terminal. It disappears when dropped.
pub(super) fn bar(activity: &str, total: Option<u64>, unit: Unit) -> ProgressBar {
    let template = match (unit, total) {
        (Unit::Items, Some(_)) => "{msg} {wide_bar} {human_pos}/{human_len}, {per_sec:0}, {eta} left",
        (Unit::Items, None) => "{msg} {human_pos}, {per_sec:0}",
        (Unit::Bytes, Some(_)) => "{msg} {wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left",
        (Unit::Bytes, None) => "{msg} {bytes}, {bytes_per_sec}",
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new).with_style(style);
    let bar = bar.with_message(activity.to_owned()).with_finish(ProgressFinish::AndClear);
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}

/// Where the summary of a command goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    /// For a command whose data goes to stdout.
    Stderr,
}

/// Prints the last line of a command: `text` with the duration, or `fields` with `seconds`.
pub(super) fn summary(
    format: Format,
    stream: Stream,
    started: Instant,
    text: &str,
    mut fields: Value,
) -> Result<(), Failure> {
    let seconds = (started.elapsed().as_secs_f64() * 1000.0).round() / 1000.0;
    fields["seconds"] = json!(seconds);
    let line = format.select(format!("{text} in {seconds:.1} s"), &fields);
    match stream {
        Stream::Stdout => output::read_or_not(output::line(line).map_err(Failure::from)),
        Stream::Stderr => {
            output::tell(format!("{line}\n").as_bytes());
            Ok(())
        }
    }
}

/// Formats a number with its noun: `1 object`, `12,000 objects`.
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(number), if number == 1 { "" } else { "s" })
}

/// Formats a size: `1.50 MiB`.
pub(super) fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}
