//! What tells a node to stop: SIGINT, SIGTERM and, on request, the end of standard input.

use std::future::pending;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::commands::arguments::Start;
use crate::commands::signals::Signals;
use crate::output::Failure;

/// Time after the first request during which a signal is ignored.
const SECOND_SIGNAL_AFTER: Duration = Duration::from_secs(2);

pub(super) struct StopRequests {
    terminate: Signal,
    interrupt: Signal,
    /// The other signals that would end the process. A temporary node deletes its data first.
    others: Option<Signals>,
    input_ended: CancellationToken,
}

impl StopRequests {
    pub(super) fn new(start: &Start) -> Result<Self, Failure> {
        let listen = || {
            Ok(StopRequests {
                terminate: signal(SignalKind::terminate())?,
                interrupt: signal(SignalKind::interrupt())?,
                others: start.temporary.then(Signals::new).transpose()?,
                input_ended: CancellationToken::new(),
            })
        };
        listen().map_err(|error: std::io::Error| Failure::Refused(format!("signals: {error}")))
    }

    /// Discards the standard input from now on, and takes its end as a request.
    pub(super) fn watch_input(&self) -> Result<(), Failure> {
        let ended = self.input_ended.clone().drop_guard();
        let reading = std::thread::Builder::new().name("stdin".into()).spawn(move || {
            // An input that cannot be read has ended too.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            tracing::info!("standard input is closed; stopping (--until-eof)");
            drop(ended);
        });
        reading.map(drop).map_err(|error| Failure::Refused(format!("--until-eof: {error}")))
    }

    /// Waits for a request. Cancel-safe.
    pub(super) async fn next(&mut self) {
        let input_ended = self.input_ended.clone();
        input_ended.run_until_cancelled(self.signal()).await;
    }

    /// Waits for a second signal. An immediate one is ignored, because a process may receive the same signal
    /// twice: directly and through its process group.
    pub(super) async fn second_signal(&mut self) {
        let pause = Instant::now() + SECOND_SIGNAL_AFTER;
        loop {
            self.signal().await;
            if Instant::now() > pause {
                return;
            }
        }
    }

    async fn signal(&mut self) {
        let other = async {
            match &mut self.others {
                Some(others) => others.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = other => {}
        }
    }
}
