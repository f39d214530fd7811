//! Counts the failed logins and TLS handshakes of a gateway, and logs them at a limited rate.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::unpoisoned::Unpoisoned;

/// Interval within which the same failure from the same host is logged only once.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of failures logged per window.
const MAX_LINES: usize = 20;
/// Longer names are truncated in the log. No valid user name is longer.
const MAX_NAME_CHARS: usize = 64;

/// Numbers of connections that a gateway has refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailureCounts {
    /// Connections with a wrong or missing login.
    pub logins: u64,
    /// TLS handshakes that either side rejected.
    pub handshakes: u64,
}

/// The failures at one port.
#[derive(Debug, Default)]
pub struct Failures(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    counts: FailureCounts,
    window_began: Option<Instant>,
    logged: HashSet<(IpAddr, String)>,
    suppressed: u64,
}

impl Failures {
    /// Decides whether to log a failure, which `what` distinguishes from others of the same host. If so, returns
    /// the number of failures suppressed since the last line.
    pub fn admit(&self, address: SocketAddr, what: String) -> Option<u64> {
        self.0.lock().unpoisoned().admit(address, what)
    }

    /// Records a login with an unknown user or a wrong password.
    pub(super) fn login(&self, address: SocketAddr, user: &str) {
        let user: String = user.chars().take(MAX_NAME_CHARS).collect();
        if let Some(suppressed) = self.count_login(address, format!("{user:?}")) {
            // Quoted and escaped, because the name is untrusted input.
            tracing::warn!(?user, %address, suppressed, "login failed: unknown user or wrong password");
        }
    }

    /// Records a login that failed before the client named a user.
    pub(super) fn refusal(&self, address: SocketAddr, cause: &'static str) {
        if let Some(suppressed) = self.count_login(address, cause.to_owned()) {
            tracing::warn!(%address, suppressed, "login failed: {cause}");
        }
    }

    fn count_login(&self, address: SocketAddr, what: String) -> Option<u64> {
        let mut state = self.0.lock().unpoisoned();
        state.counts.logins += 1;
        state.admit(address, what)
    }

    pub(super) fn handshake(&self, address: SocketAddr, reason: String) {
        let mut state = self.0.lock().unpoisoned();
        state.counts.handshakes += 1;
        let Some(suppressed) = state.admit(address, reason.clone()) else { return };
        drop(state);
        tracing::warn!(%address, ?reason, suppressed, "TLS handshake failed");
    }

    pub(super) fn counts(&self) -> FailureCounts {
        self.0.lock().unpoisoned().counts
    }
}

impl State {
    fn admit(&mut self, address: SocketAddr, what: String) -> Option<u64> {
        if self.window_began.is_none_or(|began| began.elapsed() >= WINDOW) {
            self.window_began = Some(Instant::now());
            self.logged.clear();
        }
        if self.logged.len() < MAX_LINES && self.logged.insert((address.ip(), what)) {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeats_and_floods_are_counted_instead_of_logged() {
        let (mut state, address) = (State::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut admit = |user: usize| state.admit(address, user.to_string());
        assert_eq!([0, 0, 0, 1].map(&mut admit), [Some(0), None, None, Some(2)]);
        assert_eq!((2..100).filter_map(&mut admit).count(), MAX_LINES - 2);
        tokio::time::advance(WINDOW).await;
        assert_eq!(admit(0), Some(100 - MAX_LINES as u64));
    }
}
