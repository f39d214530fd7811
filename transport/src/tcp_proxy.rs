//! A TCP proxy for tests. Each direction can be blocked, delayed, throttled and broken.
//!
//! Bytes are never dropped, corrupted or reordered, because TCP does not do that either. On a lossy network,
//! TCP connections stall and break.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum number of chunks in flight per direction; further data waits in the sender's socket.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;
/// Maximum chunk size.
const MAX_CHUNK_BYTES: usize = 64 << 10;
/// Chunks per second in a throttled direction. Small chunks let urgent data pass between them.
const CHUNKS_PER_SECOND: u64 = 250;
/// A throttled direction makes up for a wake-up that is late by this much, so that it keeps its rate on a busy machine.
const MAX_LATENESS: Duration = Duration::from_millis(250);

/// One direction between two ends. Clones refer to the same direction, so several proxies can share it.
#[derive(Debug, Clone, Default)]
pub struct Way(watch::Sender<Condition>);

/// The state of a direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Condition {
    /// Whether traffic is held back until the direction is restored.
    blocked: bool,
    /// Latency added to every chunk.
    delay: Duration,
    /// Bandwidth in bytes per second; `None` is unlimited.
    rate: Option<u64>,
    /// Whether new connections are refused.
    closed: bool,
    /// Number of times connections were broken. An increment closes all earlier connections.
    broken: u64,
    /// Number of times connections were broken at the dialed end only.
    half_broken: u64,
}

impl Way {
    /// Blocks all traffic; data that is sent waits.
    pub fn block(&self) {
        self.0.send_modify(|way| way.blocked = true);
    }

    /// Delays all traffic by `delay`.
    pub fn delay(&self, delay: Duration) {
        self.0.send_modify(|way| way.delay = delay);
    }

    /// Limits the bandwidth.
    pub fn limit(&self, bytes_per_second: u64) {
        self.0.send_modify(|way| way.rate = Some(bytes_per_second));
    }

    /// Breaks the connections that use this direction. New connections are still accepted.
    pub fn break_connections(&self) {
        self.0.send_modify(|way| way.broken += 1);
    }

    /// Breaks the connections that use this direction, and refuses new ones.
    pub fn close(&self) {
        self.0.send_modify(|way| (way.closed, way.broken) = (true, way.broken + 1));
    }

    /// Like [`Way::close`], but the dialing end does not notice until connections are next broken.
    pub fn half_close(&self) {
        self.0.send_modify(|way| (way.closed, way.half_broken) = (true, way.half_broken + 1));
    }

    /// Removes all faults. Broken connections stay closed.
    pub fn restore(&self) {
        self.0.send_if_modified(|way| {
            let was = *way;
            *way = Condition { broken: was.broken, half_broken: was.half_broken, ..Condition::default() };
            *way != was
        });
    }

    fn condition(&self) -> Condition {
        *self.0.borrow()
    }

    async fn until(&self, holds: impl FnMut(&Condition) -> bool) {
        let mut conditions = self.0.subscribe();
        // The sender is borrowed, so this returns only when the condition holds.
        let _ = conditions.wait_for(holds).await;
    }
}

/// A port that forwards to an endpoint. Dropping the proxy closes the port and its connections.
#[derive(Debug)]
pub struct TcpProxy {
    endpoint: String,
    there: Way,
    back: Way,
    bytes: Arc<AtomicU64>,
    _accepting: JoinSet<()>,
}

impl TcpProxy {
    /// Creates a proxy to an endpoint such as `tcp/127.0.0.1:7447`, with its own two directions.
    ///
    /// # Panics
    /// Panics outside a runtime, or if no port is available.
    pub fn to(endpoint: &str) -> Self {
        Self::over(endpoint, Way::default(), Way::default())
    }

    /// Like [`TcpProxy::to`], with a bandwidth limit in each direction.
    ///
    /// # Panics
    /// As [`TcpProxy::to`].
    pub fn slow(endpoint: &str, bytes_per_second: u64) -> Self {
        let proxy = Self::to(endpoint);
        [&proxy.there, &proxy.back].into_iter().for_each(|way| way.limit(bytes_per_second));
        proxy
    }

    /// Like [`TcpProxy::to`], with the given directions. `there` starts at the dialing end.
    ///
    /// # Panics
    /// As [`TcpProxy::to`].
    pub fn over(endpoint: &str, there: Way, back: Way) -> Self {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("a bound socket has an address").port();
        listener.set_nonblocking(true).expect("the socket supports non-blocking mode");
        let listener = TcpListener::from_std(listener).expect("a runtime with I/O enabled");
        let bytes = Arc::<AtomicU64>::default();
        let to = endpoint.trim_start_matches("tcp/").to_owned();
        let link = Link { to, there: there.clone(), back: back.clone(), bytes: bytes.clone() };
        let mut accepting = JoinSet::new();
        accepting.spawn(link.accept(listener));
        TcpProxy { endpoint: format!("tcp/127.0.0.1:{port}"), there, back, bytes, _accepting: accepting }
    }

    /// Returns the endpoint to dial, such as `tcp/127.0.0.1:40001`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the direction from the dialing end.
    pub fn there(&self) -> &Way {
        &self.there
    }

    /// Returns the direction to the dialing end.
    pub fn back(&self) -> &Way {
        &self.back
    }

    /// Returns the number of bytes forwarded in both directions.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

#[derive(Clone)]
struct Link {
    to: String,
    there: Way,
    back: Way,
    bytes: Arc<AtomicU64>,
}

impl Link {
    async fn accept(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((dialer, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            let made = [self.there.condition(), self.back.condition()];
            if !made.iter().any(|way| way.closed) {
                connections.spawn(self.clone().carry(dialer, made));
            }
        }
    }

    /// Forwards a connection until it closes. `made` is the state of the directions when it was accepted.
    async fn carry(self, mut dialer: TcpStream, made: [Condition; 2]) {
        // If the target is not listening, the dialer is also disconnected.
        let Ok(mut dialed) = TcpStream::connect(&self.to).await else { return };
        // A failure only adds latency.
        let _ = dialer.set_nodelay(true).and_then(|()| dialed.set_nodelay(true));
        let half_broken = {
            let ((from_dialer, to_dialer), (from_dialed, to_dialed)) = (dialer.split(), dialed.split());
            // Closing one direction closes the other.
            tokio::select! {
                () = pump(from_dialer, to_dialed, &self.there, &self.bytes) => false,
                () = pump(from_dialed, to_dialer, &self.back, &self.bytes) => false,
                () = self.broken(made) => false,
                () = self.there.until(|way| way.half_broken != made[0].half_broken) => true,
            }
        };
        drop(dialed);
        if half_broken {
            self.broken(made).await;
        }
    }

    /// Waits until the connections accepted in the given state are broken.
    async fn broken(&self, [there, back]: [Condition; 2]) {
        tokio::select! {
            () = self.there.until(|way| way.broken != there.broken) => {}
            () = self.back.until(|way| way.broken != back.broken) => {}
        }
    }
}

/// Forwards one direction of a connection until it closes.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    way: &Way,
    bytes: &AtomicU64,
) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let reading = async move {
        let mut late = Duration::ZERO;
        loop {
            let size = way.condition().rate.map_or(MAX_CHUNK_BYTES as u64, |rate| rate / CHUNKS_PER_SECOND);
            let mut piece = vec![0; size.clamp(1, MAX_CHUNK_BYTES as u64) as usize];
            let Ok(count @ 1..) = from.read(&mut piece).await else { return };
            piece.truncate(count);
            if let Some(rate) = way.condition().rate {
                // Throttle before reading the next chunk, so that excess data waits in the sender's socket.
                let free = Instant::now() - late + Duration::from_secs_f64(count as f64 / rate as f64);
                if free > Instant::now() {
                    tokio::time::sleep_until(free).await;
                }
                late = free.elapsed().min(MAX_LATENESS);
            }
            if sender.send((Instant::now(), piece)).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((at, piece)) = receiver.recv().await {
            tokio::time::sleep_until(at + way.condition().delay).await;
            way.until(|way| !way.blocked).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
            bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
    };
    tokio::select! {
        () = writing => {}
        // Data already read must still be written.
        () = async { reading.await; std::future::pending().await } => {}
    }
}
