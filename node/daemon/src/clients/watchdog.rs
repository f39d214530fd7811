//! Notices when the client session has stopped answering. Such a node would otherwise keep its leadership, and look
//! healthy to the others. The checks have their own threads, because a blocked session can hold all others.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::Builder;
use std::time::Duration;

use super::port::ClientPort;
use crate::member::{Failure, Member};
use crate::process::crash;

const PING_INTERVAL: Duration = Duration::from_millis(2_500);
/// How much longer than zenoh's wait for blocked connections the client session may be silent.
const GRACE: Duration = Duration::from_secs(10);

/// Ends the node once its client session stops answering. An orderly shutdown would wait for that session.
pub(crate) fn start(member: &Arc<Member>, port: &Arc<ClientPort>) -> io::Result<()> {
    let (port, member) = (Arc::downgrade(port), Arc::downgrade(member));
    let sessions = move || port.upgrade().map(|port| port.sessions());
    let pinged = sessions.clone();
    let ping = move || pinged().inspect(|all| all.iter().for_each(|session| session.ping())).is_some();
    let limit =
        move || sessions().iter().flatten().map(|it| it.longest_wait()).max().unwrap_or_default() + GRACE;
    watch(PING_INTERVAL, limit, ping, move |silence| {
        let Some(member) = member.upgrade() else { return };
        let reason = format!("the client session has not answered for {} s", silence.as_secs());
        tracing::error!(reason, "internal error: the node is giving up its leadership and stopping");
        crash::exit_if_allowed();
        member.links.close();
        member.fail(Failure::Start(reason));
    })
}

/// Calls `ping` once per `interval` until it returns `false`. Calls `stalled` when a silence has lasted for the `limit`
/// that applied at its start.
///
/// Intervals are counted instead of time, so a suspended process is not mistaken for a stalled one.
fn watch(
    interval: Duration,
    limit: impl Fn() -> Duration + Send + 'static,
    ping: impl Fn() -> bool + Send + 'static,
    stalled: impl FnOnce(Duration) + Send + 'static,
) -> io::Result<()> {
    let (answered, answers) = channel();
    Builder::new().name("watchdog-ping".into()).spawn(move || {
        while ping() && answered.send(()).is_ok() {
            std::thread::park_timeout(interval);
        }
    })?;
    let count = move || {
        let (mut silence, mut allowed) = (Duration::ZERO, None);
        while silence.is_zero() || silence < *allowed.get_or_insert_with(&limit) {
            match answers.recv_timeout(2 * interval) {
                Ok(()) => (silence, allowed) = (Duration::ZERO, None),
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
            let ping = move || next.recv().unwrap_or(false);
            watch(Duration::from_millis(1), move || limit, ping, move |_| report.send(()).unwrap()).unwrap();
            assert_eq!(reports.recv().is_ok(), is_blocked);
        }
    }
}
