//! The relay's ends of the sockets that lead to zenoh, so that another thread can make zenoh's writes fail, and knows
//! whether one may be in progress.

use std::collections::HashMap;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use filedescriptor::FileDescriptor;
use socket2::SockRef;
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use zenoh_protocol::core::ZenohIdProto;

use crate::unpoisoned::Unpoisoned;

/// For how long after a large message another one is expected.
const STREAMING: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct LocalSockets {
    /// Each with the id of the other session and the time at which it opened.
    open: Mutex<HashMap<RawFd, (ZenohIdProto, Instant)>>,
    /// When zenoh last wrote a part of a large message to each session, whose socket may have closed since.
    fragments: Mutex<HashMap<ZenohIdProto, Instant>>,
}

/// A socket that is listed until it closes.
pub(super) struct Listed<'a> {
    sockets: &'a LocalSockets,
    socket: UnixStream,
}

impl LocalSockets {
    pub(super) fn add(&self, id: ZenohIdProto, socket: UnixStream) -> Listed<'_> {
        self.open.lock().unpoisoned().insert(socket.as_raw_fd(), (id, Instant::now()));
        Listed { sockets: self, socket }
    }

    pub(super) fn note_fragment(&self, id: ZenohIdProto) {
        let mut fragments = self.fragments.lock().unpoisoned();
        if fragments.insert(id, Instant::now()).is_none() {
            fragments.retain(|_, written| written.elapsed() < STREAMING);
        }
    }

    /// Returns whether a session has recently been sent a message that spans several batches.
    pub(crate) fn gets_large_messages(&self, id: ZenohIdProto) -> bool {
        self.fragments.lock().unpoisoned().get(&id).is_some_and(|written| written.elapsed() < STREAMING)
    }

    /// Shuts down the sockets of a session that opened before the given time. The relay still delivers what zenoh has
    /// written. Returns whether there was one.
    pub(crate) fn shut_down(&self, id: ZenohIdProto, before: Instant) -> bool {
        // No listed socket closes while the lock is held.
        let all = self.open.lock().unpoisoned();
        let own = all.iter().filter(|(_, (other, opened))| *other == id && *opened < before);
        let copies = own.filter_map(|(number, _)| FileDescriptor::dup(number).ok());
        copies.filter(|copy| SockRef::from(copy).shutdown(Shutdown::Both).is_ok()).count() > 0
    }
}

impl Listed<'_> {
    pub(super) fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        self.socket.split()
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.sockets.open.lock().unpoisoned().remove(&self.socket.as_raw_fd());
    }
}
