//! Removes the routes to a lost machine without waiting for its socket to close. Until they are removed, each query
//! that is also routed to that machine ends only by its timeout.
//!
//! Upstream cause: zenoh-link-tcp and zenoh-link-tls set `SO_LINGER` to 10 s, so closing a socket blocks while it has
//! unacknowledged bytes. `del_link` (zenoh-transport, unicast/universal/transport.rs) removes the routes only after that,
//! unless its caller holds the socket too. Either way, it blocks a worker of the receiving runtime, and the task in the LIFO
//! slot of that worker, which may be the one that reads from a healthy link. A client's process has only two workers.

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::time::Duration;

use filedescriptor::FileDescriptor;
use socket2::SockRef;
use tokio_util::sync::CancellationToken;
use zenoh::internal::runtime::ZRuntime;
use zenoh_link::Link;
use zenoh_transport::unicast::TransportUnicast;

/// The time in which zenoh closes a transport whose peer still acknowledges.
const CLOSE_TIME: Duration = Duration::from_millis(100);

/// Call this when a transport has lost its last link. `closed` is cancelled when its routes have been removed. The
/// close can be slow despite [`skip`]: it waits for a last write, and other systems than Linux have no `/proc`.
///
/// Only for a [supervised](super::succession::supervise) transport, because its tasks may still add a route.
pub(super) fn remove_routes_early(transport: TransportUnicast, peer: String, closed: CancellationToken) {
    // The lingering socket blocks a worker of the runtime, which may be the one that drives its timers.
    tokio::task::spawn_blocking(move || {
        std::thread::park_timeout(CLOSE_TIME);
        if let Ok(Some(handler)) = transport.get_callback()
            && !closed.is_cancelled()
        {
            tracing::info!(peer, "a connection is slow to close; removing its routes");
            handler.closed();
        }
    });
}

/// Spawns a task from a handler of a closing transport. tokio would put it in the LIFO slot of the current worker, from
/// which no other worker steals, and that worker is about to close the socket.
pub(super) fn spawn_on_own_thread(task: impl Future<Output = ()> + Send + 'static) {
    ZRuntime::Net.spawn_blocking(move || ZRuntime::Net.block_on(task));
}

/// Lets the socket of a lost link close at once. Call it before zenoh closes that socket. It examines every descriptor of
/// the process, because zenoh does not reveal the socket.
pub(super) fn skip(lost: &Link) {
    let [own, peer] = [&lost.src, &lost.dst].map(|locator| locator.address().as_str().parse().ok());
    if let Some((own, peer)) =
        own.zip(peer).filter(|_| ["tcp", "tls"].contains(&lost.dst.protocol().as_str()))
    {
        skip_between(own, peer);
    }
}

fn skip_between(own: SocketAddr, peer: SocketAddr) -> Option<()> {
    let socket = std::fs::read_dir("/proc/self/fd").ok()?.flatten().find_map(|entry| {
        let number: RawFd = entry.file_name().to_str()?.parse().ok()?;
        std::fs::read_link(entry.path()).ok()?.to_str()?.strip_prefix("socket:")?;
        let copy = FileDescriptor::dup(&number).ok()?;
        let socket = SockRef::from(&copy);
        let is_link =
            (socket.local_addr().ok()?.as_socket()?, socket.peer_addr().ok()?.as_socket()?) == (own, peer);
        is_link.then_some(copy)
    })?;
    SockRef::from(&socket).set_linger(None).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_the_socket_of_the_lost_link_stops_lingering() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (peer, linger) = (listener.local_addr().unwrap(), Some(Duration::from_secs(10)));
        let streams = [(); 2].map(|()| TcpStream::connect(peer).unwrap());
        streams.iter().for_each(|stream| SockRef::from(stream).set_linger(linger).unwrap());
        skip_between(streams[1].local_addr().unwrap(), peer);
        assert_eq!(streams.each_ref().map(|stream| SockRef::from(stream).linger().unwrap()), [linger, None]);
    }
}
