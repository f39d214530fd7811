//! Notices when the client session has stopped answering. Such a node would otherwise keep its leadership, and look
//! healthy to the others. The checks have their own threads, because a blocked session can hold all others.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::Builder;
use std::time::Duration;

/// Calls `ping` once per `interval` until it returns `false`. Calls `stalled` if it has not returned for `limit`.
///
/// Intervals are counted instead of time, so a suspended process is not mistaken for a stalled one.
pub(crate) fn watch(
    interval: Duration,
    limit: Duration,
    ping: impl Fn() -> bool + Send + 'static,
    stalled: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let (answered, answers) = channel();
    Builder::new().name("watchdog-ping".into()).spawn(move || {
        while ping() && answered.send(()).is_ok() {
            std::thread::park_timeout(interval);
        }
    })?;
    let count = move || {
        let mut silence = Duration::ZERO;
        while silence < limit {
            match answers.recv_timeout(2 * interval) {
                Ok(()) => silence = Duration::ZERO,
                Err(RecvTimeoutError::Timeout) => silence += 2 * interval,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        stalled();
    };
    Builder::new().name("watchdog".into()).spawn(count).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ping_that_does_not_return_is_reported() {
        for (is_blocked, limit) in [(true, Duration::from_millis(50)), (false, Duration::from_secs(60))] {
            let ((results, next), (report, reports)) = (channel(), channel());
            [true, true, is_blocked].into_iter().for_each(|result| results.send(result).unwrap());
            let ping = move || next.recv().unwrap_or(false);
            watch(Duration::from_millis(1), limit, ping, move || report.send(()).unwrap()).unwrap();
            assert_eq!(reports.recv().is_ok(), is_blocked);
        }
    }
}
