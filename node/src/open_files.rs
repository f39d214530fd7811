//! The limit of open files: raises it, and divides it between the storage and the clients.
//!
//! Services start with a soft limit of 1,024, which is meant for old programs, and may raise it to the hard limit. Each
//! client session is an open file, or three behind the relay, and so are the tables of the storage. A node that can't open those stops.

use odgm_transport::options::MOST_SESSIONS;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files that are kept for the storage, but no more than half of all.
const STORAGE: u64 = 8_192;
/// Files for HTTP, the connections between the nodes, logs and system libraries.
const OTHERS: u64 = 192;
/// Files of a session behind the relay: its connection, and both ends of a local socket.
const RELAYED: u64 = 3;
/// The limit to ask for when there is no hard limit: the kernel's default maximum for a process.
const UNLIMITED: u64 = 1 << 20;

/// Raises the soft limit to the hard one. Returns how many client sessions there may be.
pub(crate) fn raise_limit(is_relayed: bool) -> usize {
    let before = getrlimit(Resource::Nofile);
    let wanted = before.maximum.unwrap_or(UNLIMITED);
    let raised = Rlimit { current: Some(wanted), maximum: before.maximum };
    let files = match before.current {
        Some(current) if current < wanted => match setrlimit(Resource::Nofile, raised) {
            Ok(()) => wanted,
            Err(error) => {
                tracing::warn!(%error, wanted, "the limit of open files can't be raised");
                current
            }
        },
        Some(current) => current,
        None => wanted,
    };
    let sessions = sessions_within(files, if is_relayed { RELAYED } else { 1 });
    let was = before.current.unwrap_or(files);
    if sessions < MOST_SESSIONS {
        tracing::warn!(files, was, sessions, "few open files are allowed: so many client sessions are taken");
    } else {
        tracing::info!(files, was, sessions, "open files, and how many client sessions are taken");
    }
    sessions
}

/// What is left for clients, minus a reserve for connections that are being made: a fifth, and 1,000 at most.
fn sessions_within(files: u64, per_session: u64) -> usize {
    let clients = files.saturating_sub(STORAGE.min(files / 2) + OTHERS) / per_session;
    let connecting = (clients / 5).min(1_000);
    usize::try_from(clients - connecting).unwrap_or(usize::MAX).clamp(1, MOST_SESSIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_to_the_others() {
        for (files, sessions) in
            [(0, 1), (256, 1), (1_024, 256), (4_096, 1_485), (20_000, 10_000), (1 << 20, 10_000)]
        {
            assert_eq!(sessions_within(files, 1), sessions, "of {files}");
        }
    }
}
