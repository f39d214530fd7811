//! Raises the open file limit and divides it between storage, clients and HTTP.
//!
//! Services start with a soft limit of 1,024, intended for legacy programs, and may raise it to the hard
//! limit. Each client session uses one file descriptor, or three behind the relay, and each storage table
//! uses one. A node that cannot open its tables stops.

use odgm_transport::options::MOST_SESSIONS;
use odgm_transport::platform::MOST_OPEN_FILES;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::HttpSection;

/// File descriptors reserved for storage, up to half of the limit.
const STORAGE: u64 = 8_192;
/// File descriptors for inter-node connections, logs and system libraries.
const OTHERS: u64 = 64;
/// File descriptors that the HTTP port always gets.
const HTTP: u64 = 128;
/// File descriptors per session behind the relay: its connection and both ends of a local socket.
const RELAYED: u64 = 3;

/// The shares of the open file limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Shares {
    /// The maximum number of client sessions.
    pub(crate) sessions: usize,
    /// The maximum number of HTTP connections.
    pub(crate) http: u64,
}

/// Returns whether the hard limit allows as many sessions behind the relay as without it, or at least those `configured`.
pub(crate) fn suffice_for_relay(configured: Option<u64>, http: &HttpSection) -> bool {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(MOST_OPEN_FILES);
    let sessions = |per_session| divide(files, per_session, connections(http)).sessions as u64;
    sessions(RELAYED) >= configured.unwrap_or(u64::MAX).min(sessions(1))
}

fn connections(http: &HttpSection) -> u64 {
    if http.data == Some(true) { http.limits.all_connections() } else { 0 }
}

/// Raises the soft limit to the hard limit, and divides it.
pub(crate) fn raise_limit(is_relayed: bool, http: &HttpSection) -> Shares {
    let before = getrlimit(Resource::Nofile);
    let wanted = before.maximum.unwrap_or(MOST_OPEN_FILES);
    let raised = Rlimit { current: Some(wanted), maximum: before.maximum };
    let files = match before.current {
        Some(current) if current < wanted => match setrlimit(Resource::Nofile, raised) {
            Ok(()) => wanted,
            Err(error) => {
                tracing::warn!(%error, wanted, "failed to raise the open file limit");
                current
            }
        },
        Some(current) => current,
        None => wanted,
    };
    let shares = divide(files, if is_relayed { RELAYED } else { 1 }, connections(http));
    let sessions = shares.sessions;
    let was = before.current.unwrap_or(files);
    if sessions < MOST_SESSIONS {
        tracing::warn!(
            files,
            was,
            sessions,
            "the open file limit is low; reducing the maximum number of client sessions. LimitNOFILE or `ulimit -Hn` \
             raises it"
        );
    } else {
        tracing::debug!(files, was, sessions, "open file limit and maximum number of client sessions");
    }
    shares
}

/// HTTP gets the connections that it wants, up to a quarter of the files, and whatever the sessions leave. Of the
/// share of the sessions, one fifth and at most 1,000 is a reserve for pending connections.
fn divide(files: u64, per_session: u64, http_wanted: u64) -> Shares {
    let http = http_wanted.min(files / 4).max(HTTP);
    let clients = files.saturating_sub(STORAGE.min(files / 2) + OTHERS + http) / per_session;
    let fitting = clients - (clients / 5).min(1_000);
    let sessions = fitting.clamp(1, MOST_SESSIONS as u64);
    Shares { sessions: sessions as usize, http: http + fitting.saturating_sub(sessions) * per_session }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_use_up_all_file_descriptors() {
        for (files, sessions) in
            [(0, 1), (256, 1), (1_024, 256), (4_096, 1_485), (20_000, 10_000), (1 << 20, 10_000)]
        {
            assert_eq!(divide(files, 1, 0).sessions, sessions, "of {files}");
        }
    }

    #[test]
    fn http_gets_a_quarter_if_it_serves_data_and_also_what_the_sessions_leave() {
        let shares =
            [(4_096, 0), (4_096, 6_000), (65_536, 0)].map(|(files, wanted)| divide(files, 1, wanted));
        assert_eq!(shares.map(|it| (it.sessions, it.http)), [(1_485, 128), (768, 1_024), (10_000, 46_280)]);
    }
}
