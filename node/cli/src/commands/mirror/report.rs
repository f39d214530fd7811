//! Shows the status: as one line that is redrawn on a terminal, and otherwise as a line per interval and per
//! change of state.

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::{HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use odgm_node_mirror::status::{State, Status, Summary};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::commands::progress::{self, Unit, counted};
use crate::output::{self, Format};

/// Interval at which the status is read.
const TICK: Duration = Duration::from_millis(200);

/// The task that prints the status.
pub(super) struct Report {
    task: AbortOnDropHandle<()>,
    stop: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Terminal,
    Lines,
    Json,
    /// With `--once`, stdout has only the summary.
    JsonOnStderr,
}

struct Printer {
    style: Style,
    interval: Duration,
    /// The state and the problem that were last shown.
    shown: (State, Option<String>),
    shown_at: Instant,
    bar: ProgressBar,
}

impl Report {
    pub(super) fn start(status: Arc<Status>, format: Format, once: bool, interval: Duration) -> Self {
        let style = match format {
            Format::Json if once => Style::JsonOnStderr,
            Format::Json => Style::Json,
            Format::Text if std::io::stderr().is_terminal() && !status_line().is_hidden() => Style::Terminal,
            Format::Text => Style::Lines,
        };
        let bar = if style == Style::Terminal { status_line() } else { ProgressBar::hidden() };
        let (shown, shown_at) = ((State::Connecting, None), Instant::now());
        let mut printer = Printer { style, interval, shown, shown_at, bar };
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            while stopped.run_until_cancelled(tokio::time::sleep(TICK)).await.is_some() {
                printer.print_notes(&status);
                printer.print(status.summary());
            }
            printer.print_notes(&status);
        });
        Report { task: AbortOnDropHandle::new(task), stop }
    }

    /// Prints the remaining messages and clears the status line.
    pub(super) async fn finish(self) {
        self.stop.cancel();
        // The task has no result.
        let _ = self.task.await;
    }
}

impl Printer {
    fn print_notes(&self, status: &Status) {
        for note in status.take_notes() {
            match self.style {
                Style::Terminal | Style::Lines => self.bar.suspend(|| output::say(&note)),
                Style::Json | Style::JsonOnStderr => {
                    output::tell(format!("{}\n", json!({"message": note})).as_bytes());
                }
            }
        }
    }

    fn print(&mut self, summary: Summary) {
        let has_changed = (summary.state, &summary.problem) != (self.shown.0, &self.shown.1);
        match self.style {
            Style::Terminal => self.draw(&summary),
            _ if !has_changed && self.shown_at.elapsed() < self.interval => return,
            Style::Lines => output::say(&text(&summary)),
            // The mirror continues if nobody reads its status.
            Style::Json => drop(output::line(json!(summary).to_string())),
            Style::JsonOnStderr => output::tell(format!("{}\n", json!(summary)).as_bytes()),
        }
        (self.shown, self.shown_at) = ((summary.state, summary.problem), Instant::now());
    }

    fn draw(&mut self, summary: &Summary) {
        let is_copying = summary.state == State::Copying;
        if is_copying != (self.shown.0 == State::Copying) {
            self.bar.finish_and_clear();
            self.bar = if is_copying {
                progress::bar("copying", Some(summary.to_copy), Unit::Items)
            } else {
                status_line()
            };
        }
        // The status line is cut at the width of the terminal.
        if let Some(problem) = summary.problem.as_ref().filter(|_| self.shown.0 != State::Waiting) {
            self.bar.suspend(|| output::say(problem));
        }
        if is_copying {
            self.bar.set_length(summary.to_copy);
            self.bar.set_position(summary.copied);
        } else {
            self.bar.set_message(text(summary).replace(char::is_control, " "));
        }
    }
}

fn status_line() -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
    ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear)
}

fn text(summary: &Summary) -> String {
    let lag = summary
        .lag_ms
        .map_or_else(|| "lag unknown".to_owned(), |ms| format!("lag {:.1} s", ms as f64 / 1000.0));
    match summary.state {
        State::Connecting => "connecting".to_owned(),
        State::Copying => {
            format!("copying: {} of {}", HumanCount(summary.copied), counted(summary.to_copy, "key"))
        }
        State::Following => format!(
            "following: {lag}, {} behind; {} and {} so far{}",
            counted(summary.changes_behind, "change"),
            counted(summary.puts, "put"),
            counted(summary.deletes, "delete"),
            summary.conflicts.map(|count| format!(", {}", counted(count, "conflict"))).unwrap_or_default()
        ),
        State::Waiting => format!("waiting: {lag}; {}", summary.problem.as_deref().unwrap_or_default()),
    }
}
