//! Lets a router accept the liveliness tokens that a peer declared before it connected. ROS builds its graph from them.
//!
//! Upstream cause: a peer of zenoh 1.8 or earlier sends these tokens with the interest id 0 (`token_new_face` in
//! net/routing/hat/p2p_peer), and a later router discards every token of a peer that has an interest id (`declare_token`
//! in net/routing/dispatcher). No handler sees a message before zenoh does, so the relay removes the id.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use zenoh::internal::buffers::{HasReader, HasWriter};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::core::{Priority, WhatAmI};
use zenoh_protocol::network::{DeclareBody, NetworkBody};
use zenoh_protocol::transport::{FrameHeader, TransportBody, TransportMessage};

use super::handshake::Frame;
use super::stream::Stream;

const BUFFER_BYTES: usize = 64 << 10;

/// Returns whether the connection that begins with `init` is that of a peer whose batches are plain messages.
pub(super) fn may_send(init: &Frame) -> bool {
    matches!(init.decode(), Some(TransportBody::InitSyn(syn))
        if syn.whatami == WhatAmI::Peer && syn.ext_compression.is_none() && syn.ext_lowlatency.is_none())
}

/// Passes an open connection to `serve`, and corrects what is read from it.
pub(super) async fn corrected<F: Future<Output = ()>>(remote: Stream, serve: impl FnOnce(Stream) -> F) {
    let (received, sent) = tokio::io::split(remote);
    let (input, output) = tokio::io::duplex(BUFFER_BYTES);
    let correcting = async {
        // `serve` sees any failure as the end of the stream.
        let _ = forward(BufReader::new(received), input).await;
        std::future::pending().await
    };
    tokio::select! {
        () = serve(Box::new(tokio::io::join(output, sent))) => {}
        () = correcting => {}
    }
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    loop {
        let mut batch = vec![0; from.read_u16_le().await?.into()];
        from.read_exact(&mut batch).await?;
        let batch = without_interest_ids(&batch).unwrap_or(batch);
        to.write_u16_le(batch.len().try_into().map_err(io::Error::other)?).await?;
        to.write_all(&batch).await?;
    }
}

/// Returns `None` if the batch stays as it is. Declarations have their own priority, so data is not decoded.
fn without_interest_ids(batch: &[u8]) -> Option<Vec<u8>> {
    let header: FrameHeader = Zenoh080::new().read(&mut batch.reader()).ok()?;
    if header.ext_qos.priority() != Priority::Control {
        return None;
    }
    let mut unread = batch.reader();
    let mut corrected = Vec::new();
    let mut is_changed = false;
    while !unread.is_empty() {
        let mut message: TransportMessage = Zenoh080::new().read(&mut unread).ok()?;
        if let TransportBody::Frame(frame) = &mut message.body {
            for inner in &mut frame.payload {
                if let NetworkBody::Declare(declare) = &mut inner.body
                    && matches!(declare.body, DeclareBody::DeclareToken(_))
                {
                    is_changed |= declare.interest_id.take_if(|id| *id == 0).is_some();
                }
            }
        }
        Zenoh080::new().write(&mut corrected.writer(), &message).ok()?;
    }
    is_changed.then_some(corrected)
}
