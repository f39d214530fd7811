//! Raises the open file limit and divides it between storage and clients.
//!
//! Services start with a soft limit of 1,024, intended for legacy programs, and may raise it to the hard
//! limit. Each client session uses one file descriptor, or three behind the relay, and each storage table
//! uses one. A node that cannot open its tables stops.

use odgm_transport::options::MOST_SESSIONS;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors reserved for storage, up to half of the limit.
const STORAGE: u64 = 8_192;
/// File descriptors for HTTP, inter-node connections, logs and system libraries.
const OTHERS: u64 = 192;
/// File descriptors per session behind the relay: its connection and both ends of a local socket.
const RELAYED: u64 = 3;
/// The limit to request when there is no hard limit: the kernel's default per-process maximum.
const UNLIMITED: u64 = 1 << 20;

/// Raises the soft limit to the hard limit. Returns the maximum number of client sessions.
pub(crate) fn raise_limit(is_relayed: bool) -> usize {
    let before = getrlimit(Resource::Nofile);
    let wanted = before.maximum.unwrap_or(UNLIMITED);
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
    let sessions = sessions_within(files, if is_relayed { RELAYED } else { 1 });
    let was = before.current.unwrap_or(files);
    if sessions < MOST_SESSIONS {
        tracing::warn!(
            files,
            was,
            sessions,
            "the open file limit is low; reducing the maximum number of client sessions"
        );
    } else {
        tracing::info!(files, was, sessions, "open file limit and maximum number of client sessions");
    }
    sessions
}

/// Returns the number of sessions that fit in the remaining descriptors, minus a reserve for pending
/// connections: one fifth, up to 1,000.
fn sessions_within(files: u64, per_session: u64) -> usize {
    let clients = files.saturating_sub(STORAGE.min(files / 2) + OTHERS) / per_session;
    let connecting = (clients / 5).min(1_000);
    usize::try_from(clients - connecting).unwrap_or(usize::MAX).clamp(1, MOST_SESSIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_use_up_all_file_descriptors() {
        for (files, sessions) in
            [(0, 1), (256, 1), (1_024, 256), (4_096, 1_485), (20_000, 10_000), (1 << 20, 10_000)]
        {
            assert_eq!(sessions_within(files, 1), sessions, "of {files}");
        }
    }
}
