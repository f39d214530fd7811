//! Counts the failed logins of the HTTP port, and logs them at a limited rate.

use std::sync::LazyLock;
use std::time::Duration;

use odgm_transport::relay::Failures;

use super::caller::{Caller, loggable};

/// Delay of the reply to a wrong password or token, which limits the rate of guesses on each connection.
const DELAY: Duration = Duration::from_millis(250);

pub(super) static FAILURES: LazyLock<Failures> = LazyLock::new(Failures::default);

/// Records a wrong password of `user`, or without one a wrong token, and delays the reply.
pub(super) async fn failed(caller: &Caller, user: Option<&str>) {
    metrics::counter!("odgm_http_failed_logins_total").increment(1);
    let (user, forwarded_for) = (user.map(loggable), caller.forwarded_for.as_ref());
    if let Some(suppressed) = FAILURES.admit(caller.address, format!("{user:?} {forwarded_for:?}")) {
        let cause = if user.is_some() { "unknown user or wrong password" } else { "wrong token" };
        tracing::warn!(
            user = user.map(display),
            address = %caller.address,
            forwarded_for = forwarded_for.map(display),
            suppressed,
            "HTTP login failed: {cause}"
        );
    }
    tokio::time::sleep(DELAY).await;
}
