//! What tells a node to stop: SIGINT, SIGTERM and, on request, the end of standard input.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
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
    /// Set in the handler itself, whereas tokio reports a signal a little later.
    was_signaled: Arc<AtomicBool>,
    is_restarting: Arc<AtomicBool>,
}

impl StopRequests {
    pub(super) fn new(start: &Start) -> Result<Self, Failure> {
        let listen = || {
            let input_ended = CancellationToken::new();
            if start.until_eof {
                let ended = input_ended.clone().drop_guard();
                std::thread::Builder::new().name("stdin".into()).spawn(move || {
                    // An input that cannot be read has ended too.
                    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                    tracing::info!("standard input is closed; stopping (--until-eof)");
                    drop(ended);
                })?;
            }
            let requests = StopRequests {
                terminate: signal(SignalKind::terminate())?,
                interrupt: signal(SignalKind::interrupt())?,
                others: start.temporary.then(Signals::new).transpose()?,
                input_ended,
                was_signaled: Arc::default(),
                is_restarting: Arc::default(),
            };
            for number in [SIGTERM, SIGINT] {
                flag::register(number, requests.was_signaled.clone())?;
                flag::register_conditional_default(number, requests.is_restarting.clone())?;
            }
            Ok(requests)
        };
        listen().map_err(|error: std::io::Error| Failure::Refused(format!("signals: {error}")))
    }

    /// Waits for a request. Cancel-safe.
    pub(super) async fn next(&mut self) {
        let input_ended = self.input_ended.clone();
        input_ended.run_until_cancelled(self.signal()).await;
    }

    /// Returns whether no signal has come. Later ones end the process at once, because a restart would forget them.
    pub(super) fn allows_restart(self) -> bool {
        self.is_restarting.store(true, Ordering::SeqCst);
        !self.was_signaled.load(Ordering::SeqCst)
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
