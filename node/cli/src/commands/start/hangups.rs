//! SIGHUP, which requests a reload unless it comes from the closing of the node's terminal.

use std::io::IsTerminal;

use odgm_node_daemon::node::Node;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::commands::arguments::Start;
use crate::output::Failure;

pub(super) struct Hangups {
    /// `None` for a temporary node, which stops on every signal.
    signal: Option<Signal>,
    had_terminal: bool,
}

impl Hangups {
    pub(super) fn new(start: &Start) -> Result<Self, Failure> {
        let signal = (!start.temporary).then(|| signal(SignalKind::hangup())).transpose();
        let signal = signal.map_err(|error| Failure::Refused(format!("signals: {error}")))?;
        Ok(Hangups { signal, had_terminal: has_terminal() })
    }

    /// Reloads on each signal, and completes when the terminal has closed.
    pub(super) async fn follow(&mut self, node: &Node) {
        while let Some(signal) = &mut self.signal
            && signal.recv().await.is_some()
        {
            if self.had_terminal && !has_terminal() {
                return tracing::info!("the terminal has closed; stopping");
            }
            tracing::info!("received SIGHUP; reloading the access section, passwords and certificates");
            node.request_reload();
        }
        std::future::pending().await
    }
}

/// A terminal that was hung up fails this test. `nohup` redirects both streams.
fn has_terminal() -> bool {
    std::io::stdout().is_terminal() || std::io::stderr().is_terminal()
}
