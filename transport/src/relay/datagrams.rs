//! The clients of a UDP socket as byte streams. A datagram holds one batch of zenoh, without the length prefix that it
//! has on a stream. Nothing is repeated or reordered, as on zenoh's own UDP link.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use zenoh_protocol::common::imsg;
use zenoh_protocol::transport::id;

use super::stream::Stream;

/// The bytes of one client that may wait for zenoh. Further datagrams are dropped.
const QUEUE_BYTES: usize = 256 << 10;
/// What a queued datagram costs in addition to its content.
const ENTRY_BYTES: u32 = 64;
/// The buffer of a client's stream, in each direction.
const STREAM_BYTES: usize = 16 << 10;

/// A length-prefixed batch, and its share of the queue.
type Queued = (Vec<u8>, OwnedSemaphorePermit);

/// Dropping it ends all its streams.
pub(super) struct DatagramListener {
    socket: Arc<UdpSocket>,
    clients: HashMap<SocketAddr, Client>,
    tasks: JoinSet<SocketAddr>,
    buffer: Vec<u8>,
}

struct Client {
    queue: UnboundedSender<Queued>,
    space: Arc<Semaphore>,
}

impl DatagramListener {
    pub(super) fn bind(at: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind(at)?;
        socket.set_nonblocking(true)?;
        Ok(DatagramListener {
            socket: Arc::new(UdpSocket::from_std(socket)?),
            clients: HashMap::new(),
            tasks: JoinSet::new(),
            buffer: vec![0; u16::MAX.into()],
        })
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Passes datagrams to their streams until one begins a handshake. That ends an earlier stream of its address,
    /// because a restarted device often uses the same port again.
    pub(super) async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        loop {
            let (bytes, address) = self.socket.recv_from(&mut self.buffer).await?;
            let opened = begins_handshake(&self.buffer[..bytes]).then(|| self.open(address));
            if let Some(client) = self.clients.get(&address) {
                client.offer(&self.buffer[..bytes]);
            }
            if let Some(stream) = opened {
                return Ok((stream, address));
            }
        }
    }

    fn open(&mut self, address: SocketAddr) -> Stream {
        while let Some(Ok(ended)) = self.tasks.try_join_next() {
            if self.clients.get(&ended).is_some_and(|client| client.queue.is_closed()) {
                self.clients.remove(&ended);
            }
        }
        let (queue, queued) = unbounded_channel();
        let (near, far) = tokio::io::duplex(STREAM_BYTES);
        self.clients.insert(address, Client { queue, space: Arc::new(Semaphore::new(QUEUE_BYTES)) });
        self.tasks.spawn(carry(self.socket.clone(), address, queued, near));
        Box::new(far)
    }
}

impl Client {
    fn offer(&self, datagram: &[u8]) {
        if let Ok(bytes @ 1..) = u16::try_from(datagram.len())
            && let Ok(share) = self.space.clone().try_acquire_many_owned(u32::from(bytes) + ENTRY_BYTES)
        {
            // An error means that the stream has ended.
            let _ = self.queue.send(([&bytes.to_le_bytes()[..], datagram].concat(), share));
        }
    }
}

fn begins_handshake(datagram: &[u8]) -> bool {
    matches!(datagram, [header, zenoh_protocol::VERSION, ..] if imsg::mid(*header) == id::INIT)
}

/// Runs until the stream or the queue closes, and returns the address. zenoh closes the stream of a silent client
/// when its lease expires.
async fn carry(
    socket: Arc<UdpSocket>,
    address: SocketAddr,
    mut queued: UnboundedReceiver<Queued>,
    stream: DuplexStream,
) -> SocketAddr {
    let (mut from_zenoh, mut to_zenoh) = tokio::io::split(stream);
    let inward = async {
        while let Some((batch, _share)) = queued.recv().await {
            // If the stream has closed, its last batches are still to be sent.
            let _ = to_zenoh.write_all(&batch).await;
        }
    };
    let outward = async {
        let mut batch = Vec::new();
        while let Ok(bytes) = from_zenoh.read_u16_le().await {
            batch.resize(bytes.into(), 0);
            if from_zenoh.read_exact(&mut batch).await.is_ok() {
                // A datagram that cannot be sent is lost like any other.
                let _ = socket.send_to(&batch, address).await;
            }
        }
    };
    tokio::select! {
        () = inward => {}
        () = outward => {}
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_handshake_opens_a_stream_and_the_next_one_replaces_it() {
        let mut listener = DatagramListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let device = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        device.connect(listener.local_addr().unwrap()).await.unwrap();
        let init = [id::INIT, zenoh_protocol::VERSION];
        for datagram in [&b"stray"[..], &init, b"", b"x", &init] {
            device.send(datagram).await.unwrap();
        }
        let (mut first, _) = listener.accept().await.unwrap();
        let (mut second, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        first.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, [2, 0, init[0], init[1], 1, 0, b'x']);
        second.write_all(&[1, 0, 7, 2, 0, 8, 9]).await.unwrap();
        for expected in [&[7][..], &[8, 9]] {
            let bytes = device.recv(&mut received).await.unwrap();
            assert_eq!(&received[..bytes], expected);
        }
    }
}
