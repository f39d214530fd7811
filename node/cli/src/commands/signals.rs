//! The signals that would end the process. `odgm lock` passes them on, and `odgm backup` cleans up first.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use odgm_transport::platform;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that may ask for a reload. The descendants of the command do not get them.
pub(super) const FOR_THE_COMMAND: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        // A signal that is ignored, as under nohup, must stay so for the command. A handler would not be inherited.
        let optional = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2]
            .into_iter()
            .filter(|signal| !platform::ignores(*signal));
        let handle = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        [Signal::INT, Signal::TERM]
            .into_iter()
            .chain(optional)
            .map(handle)
            .collect::<io::Result<_>>()
            .map(Signals)
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let received = self
                .0
                .iter_mut()
                .find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
