//! Copies bytes between a remote connection and zenoh's local socket, until both have closed.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::stream::Stream;

/// Time allowed for one side to read the remaining data after the other has closed. zenoh's own links linger
/// equally long.
pub(super) const LINGER: Duration = Duration::from_secs(10);
/// Buffer size of an idle connection. The buffer doubles whenever a read fills it.
const MIN_BUFFER_BYTES: usize = 2 << 10;
/// The size of one zenoh batch.
const MAX_BUFFER_BYTES: usize = 64 << 10;

/// Delivers everything that either side wrote before it closed, unless the other side stops reading.
pub(super) async fn both_ways(remote: Stream, mut local: UnixStream) {
    let (from_remote, to_remote) = tokio::io::split(remote);
    let (from_local, to_local) = local.split();
    until_closed(copy_inward(from_remote, to_local), copy_outward(from_local, to_remote)).await;
}

/// Runs the two directions of a connection. When one ends, the other has [`LINGER`] to finish.
pub(super) async fn until_closed<T>(inward: impl Future<Output = T>, outward: impl Future<Output = T>) {
    let (mut inward, mut outward) = (pin!(inward), pin!(outward));
    // An error in either direction means that the connection is lost; zenoh notices when its socket closes.
    let _ = tokio::select! {
        _ = &mut inward => timeout(LINGER, outward).await,
        _ = &mut outward => timeout(LINGER, inward).await,
    };
}

async fn copy_inward(mut remote: impl AsyncRead + Unpin, mut local: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = Vec::new();
    while read(&mut remote, &mut buffer).await.is_ok_and(|bytes| bytes > 0) {
        // After zenoh has closed, read and discard the rest: unread bytes would reset the connection and lose
        // the outgoing data still in flight.
        let _ = local.write_all(&buffer).await;
    }
    local.shutdown().await
}

async fn copy_outward(mut local: ReadHalf<'_>, mut remote: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::new();
    while read(&mut local, &mut buffer).await.is_ok_and(|bytes| bytes > 0) {
        let mut writing = pin!(async {
            remote.write_all(&buffer).await?;
            remote.flush().await
        });
        loop {
            match timeout(LINGER, &mut writing).await {
                Ok(written) => break written?,
                Err(_) if has_closed(&local) => return Err(io::ErrorKind::TimedOut.into()),
                Err(_) => {}
            }
        }
    }
    timeout(LINGER, remote.shutdown()).await?
}

/// Whether zenoh has closed its side, although bytes remain to be read.
pub(super) fn has_closed(local: &ReadHalf<'_>) -> bool {
    let ready = futures_util::FutureExt::now_or_never(local.ready(Interest::READABLE));
    ready.is_some_and(|ready| ready.map_or(true, |ready| ready.is_read_closed()))
}

/// Replaces the content of the buffer with the next bytes.
async fn read(from: &mut (impl AsyncRead + Unpin), buffer: &mut Vec<u8>) -> io::Result<usize> {
    let was_filled = buffer.len() == buffer.capacity();
    buffer.clear();
    if was_filled {
        buffer.reserve_exact((2 * buffer.capacity()).clamp(MIN_BUFFER_BYTES, MAX_BUFFER_BYTES));
    }
    from.read_buf(buffer).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn data_written_before_a_close_is_delivered() {
        let ((mut peer, remote), (mut zenoh, local)) = (tokio::io::duplex(64), UnixStream::pair().unwrap());
        let copying = tokio::spawn(both_ways(Box::new(remote), local));
        zenoh.write_all(&[7; 100_000]).await.unwrap();
        drop(zenoh);
        peer.write_all(b"too late").await.unwrap();
        let mut received = Vec::new();
        peer.read_to_end(&mut received).await.unwrap();
        assert_eq!(received.len(), 100_000);
        drop(peer);
        copying.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reads_nothing_is_dropped_once_zenoh_has_closed() {
        let ((_peer, remote), (mut zenoh, local)) = (tokio::io::duplex(64), UnixStream::pair().unwrap());
        let mut copying = pin!(both_ways(Box::new(remote), local));
        zenoh.write_all(&[7; 10_000]).await.unwrap();
        assert!(timeout(10 * LINGER, &mut copying).await.is_err());
        // A process that another test is starting may hold a copy of the descriptor, so dropping it would not do.
        zenoh.shutdown().await.unwrap();
        assert!(timeout(10 * LINGER, copying).await.is_ok());
    }
}
