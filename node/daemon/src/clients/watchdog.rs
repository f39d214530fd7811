//! Notices when the client session has stopped answering. Such a node would otherwise keep its leadership, and look
//! healthy to the others. The checks have their own threads, because a blocked session can hold all others.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::Builder;
use std::time::Duration;

/// Calls `ping` once per `interval` until it returns `None`. It returns how long the next call may take, and `limit` is
/// that time for the first call. After a longer silence, `stalled` is called with its duration.
///
/// Intervals are counted instead of time, so a suspended process is not mistaken for a stalled one.
pub(crate) fn watch(
    interval: Duration,
    mut limit: Duration,
    ping: impl Fn() -> Option<Duration> + Send + 'static,
    stalled: impl FnOnce(Duration) + Send + 'static,
) -> io::Result<()> {
    let (answered, answers) = channel();
    Builder::new().name("watchdog-ping".into()).spawn(move || {
        while ping().is_some_and(|limit| answered.send(limit).is_ok()) {
            std::thread::park_timeout(interval);
        }
    })?;
    let count = move || {
        let mut silence = Duration::ZERO;
        while silence < limit {
            match answers.recv_timeout(2 * interval) {
                Ok(next) => (silence, limit) = (Duration::ZERO, next),
                Err(RecvTimeoutError::Timeout) => silence += 2 * interval,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        stalled(silence);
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
            let ping = move || next.recv().unwrap_or(false).then_some(limit);
            watch(Duration::from_millis(1), Duration::MAX, ping, move |_| report.send(()).unwrap()).unwrap();
            assert_eq!(reports.recv().is_ok(), is_blocked);
        }
    }
}
