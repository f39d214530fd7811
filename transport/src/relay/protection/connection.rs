//! Carries the batches of one open connection between its socket and zenoh.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zenoh_protocol::core::WhatAmI;

use super::backlog::{BURST_BYTES, Backlog};
use super::batch::{Batch, BatchReader, are_ticks};
use super::budget::Share;
use super::editor::Editor;
use super::farewell::Farewell;
use super::inspector::{Direction, Inspector, NodeTest};
use super::key_ids::Renewal;
use super::party::Party;
use super::resumed::FirstFrames;
use super::state::Protection;
use super::tokens::GRACE_TIME;
use crate::relay::copy::{self, LINGER};
use crate::relay::stream::Stream;
use crate::unpoisoned::Unpoisoned;

/// How long a slow client may take to reach the errors that have replaced its backlog.
const FAREWELL: Duration = Duration::from_secs(30);
/// Interval at which a connection that makes zenoh wait checks whether it still should.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);
/// The time without a message after which a connection is idle.
const IDLE: Duration = Duration::from_millis(200);

struct Connection<'a> {
    protection: &'a Protection,
    party: &'a Party,
    inspector: Inspector<'a>,
    is_active: AtomicBool,
    evicted: CancellationToken,
    farewell: Mutex<Farewell>,
}

/// Serves a connection until either side closes it, or its protection does. Without one, the bytes are only copied.
pub(in crate::relay) async fn serve(
    (protection, party): (Option<&Protection>, Option<&Party>),
    is_running_node: NodeTest<'_>,
    remote: Stream,
    local: UnixStream,
) {
    let Some((protection, party)) = protection.zip(party) else {
        let _unknown = protection.map(|protection| protection.subscriptions.unknown());
        return copy::both_ways(remote, local).await;
    };
    let this = Connection {
        protection,
        party,
        inspector: Inspector::new(protection, party, is_running_node),
        is_active: AtomicBool::new(false),
        evicted: CancellationToken::new(),
        farewell: Mutex::default(),
    };
    protection.note_return(u128::from_le_bytes(party.id.to_le_bytes()));
    let (from_remote, to_remote) = tokio::io::split(remote);
    let mut local = protection.sockets.add(party.id, local);
    let (from_local, to_local) = local.split();
    let mut turns_away = protection.turns_away.subscribe();
    let is_closed_here = tokio::select! {
        biased;
        () = this.await_eviction() => true,
        () = copy::until_closed(this.inward(from_remote, to_local), this.outward(from_local, to_remote)) => {
            this.evicted.is_cancelled()
        }
        _ = turns_away.wait_for(|is_on| *is_on), if protection.is_dependent(party.id, party.mode) => false,
        () = this.await_renewal() => true,
    };
    if is_closed_here && party.mode == WhatAmI::Peer && !this.inspector.is_node() {
        protection.peer_closed.notify_one();
    }
}

impl Connection<'_> {
    async fn inward(&self, mut remote: impl AsyncRead + Unpin, mut local: WriteHalf<'_>) -> io::Result<()> {
        let (mut reader, mut editor) = (BatchReader::default(), Editor::new(self.party.format));
        let (mut state, mut first, opened) =
            (Direction::default(), FirstFrames::of(self.party), Instant::now());
        let copying = async {
            while let Some(read) = reader.read(&mut remote).await {
                self.note_activity(read);
                let (mut unread, mut edited) = (read, None);
                while let Some(batch) = Batch::take(&mut unread, self.party.format)? {
                    // Nodes close such connections themselves.
                    if first.is_resumed(&batch, || opened.elapsed()) && !self.inspector.is_node() {
                        return self.ignore(&mut remote).await;
                    }
                    if self.evicted.is_cancelled() {
                        self.farewell.lock().unpoisoned().receive(&batch)?;
                    }
                    let replacement = match &self.inspector.probed {
                        _ if batch.is_close() => Some(batch.closing_only_its_link(self.party.format)?),
                        Some(probed) if batch.priority != self.party.format.control => {
                            probed.without_answers(&batch, self.party.format)?
                        }
                        _ => editor.apply(&batch, &mut |message| {
                            self.inspector.received(&message.body, &mut state)
                        })?,
                    };
                    if replacement.is_some() || edited.is_some() {
                        let before = || read[..read.len() - unread.len() - batch.bytes.len()].to_vec();
                        edited
                            .get_or_insert_with(before)
                            .extend(replacement.as_deref().unwrap_or(batch.bytes));
                    }
                }
                if std::mem::take(&mut state.asks_for_tokens) {
                    self.await_tokens().await;
                }
                // After zenoh has closed, the rest is discarded, as by `copy`.
                let _ = local.write_all(edited.as_deref().unwrap_or(read)).await;
            }
            io::Result::Ok(())
        };
        if let Err(error) = copying.await {
            tracing::debug!(address = %self.party.address, %error, "closing a connection");
        }
        local.shutdown().await
    }

    /// Only a due renewal resets the flag, so the batches of other connections are not decoded.
    fn note_activity(&self, read: &[u8]) {
        if !self.is_active.load(Ordering::Relaxed) && !are_ticks(read, self.party.format) {
            self.is_active.store(true, Ordering::Relaxed);
        }
    }

    /// Discards what a [resumed](super::resumed) connection sends, until the party closes it or its lease expires.
    async fn ignore(&self, remote: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let Party { id, address, user, .. } = self.party;
        tracing::warn!(%id, %address, user, "ignoring a peer that continues a closed connection; its plain puts are lost until it reconnects");
        tokio::io::copy(remote, &mut tokio::io::sink()).await.map(drop)
    }

    /// Delays a liveliness query while zenoh lacks the tokens of a connection that is being renewed.
    async fn await_tokens(&self) {
        let began = Instant::now();
        while self.protection.lacks_tokens() && began.elapsed() < GRACE_TIME {
            sleep(WAIT_INTERVAL).await;
        }
    }

    async fn await_eviction(&self) {
        self.evicted.cancelled().await;
        let Party { id, address, user, .. } = self.party;
        tracing::warn!(%id, %address, user, "disconnecting a slow client: zenoh.backlog_bytes is used up");
        self.protection.slow_clients.fetch_add(1, Ordering::Relaxed);
        sleep(FAREWELL).await;
    }

    async fn await_renewal(&self) {
        let mut renewal = self.inspector.renewal.subscribe();
        // Waiting cannot fail, because this connection has the sender.
        let _ = renewal.wait_for(|due| *due != Renewal::NotNeeded).await;
        while self.is_active.swap(false, Ordering::Relaxed)
            && timeout(IDLE, renewal.wait_for(|due| *due >= Renewal::Now)).await.is_err()
        {}
        let Party { id, address, user, .. } = self.party;
        if *renewal.borrow() == Renewal::Exhausted {
            tracing::warn!(%id, %address, user, "closing a connection: too many different keys are declared");
        } else {
            tracing::info!(%id, %address, user, "renewing a connection to free the ids of its keys");
        }
        self.protection.renewals.fetch_add(1, Ordering::Relaxed);
        self.protection.await_return(u128::from_le_bytes(id.to_le_bytes()));
    }

    async fn outward(&self, mut local: ReadHalf<'_>, mut remote: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut share = self.protection.budget.share(&self.evicted);
        let mut output = Output {
            editor: Editor::new(self.party.format),
            state: Direction::default(),
            backlog: Backlog::new(self.party.format),
            sending: None,
        };
        let mut reader = BatchReader::default();
        let forwarding = self.forward(&mut reader, &mut local, &mut remote, &mut output, &mut share);
        if let Some(ended) = self.evicted.run_until_cancelled(forwarding).await {
            return ended;
        }
        let (format, farewell) = (self.party.format, || self.farewell.lock().unpoisoned());
        let sending = async {
            let backlog = tokio::task::spawn_blocking(move || output.backlog.into_farewell()).await??;
            farewell().adopt(backlog);
            drop(share);
            let next = || farewell().take(format);
            while let Some(batches) = next()? {
                send(&mut remote, &mut output.sending).await?;
                send(&mut remote, &mut Some(batches.into())).await?;
                sleep(WAIT_INTERVAL).await;
            }
            remote.shutdown().await
        };
        // zenoh still receives the client's messages, until the client has seen the end of the connection.
        let discarding = async {
            while let Some(batches) = reader.read(&mut local).await {
                farewell().discard(batches, format)?;
            }
            Ok(())
        };
        tokio::try_join!(sending, discarding).map(drop)
    }

    async fn forward(
        &self,
        reader: &mut BatchReader,
        local: &mut ReadHalf<'_>,
        remote: &mut (impl AsyncWrite + Unpin),
        output: &mut Output,
        share: &mut Share<'_>,
    ) -> io::Result<()> {
        let opened = Instant::now();
        let mut last_read = opened;
        let mut next_release = Duration::ZERO;
        let (mut is_open, mut closed) = (true, None);
        loop {
            let now = opened.elapsed();
            let holds = self.inspector.holds_withdrawals();
            if holds && now >= next_release {
                next_release = now + WAIT_INTERVAL;
                let released = output.editor.insert(|| self.inspector.release_withdrawals())?;
                output.backlog.push_all(&released, false, now)?;
            }
            if output.sending.is_none() {
                (output.sending, last_read) = (output.backlog.pop(now), opened + now);
            }
            if output.sending.is_none() && !is_open {
                return timeout(LINGER, remote.shutdown()).await?;
            }
            // Nodes always read, and one that stops is disconnected by the cluster.
            let bytes = output.backlog.bytes();
            let is_node = bytes > 0 && self.inspector.is_node();
            let has_room = share.update(if is_node { 0 } else { bytes }, last_read);
            let waits = if is_node { bytes > BURST_BYTES } else { output.backlog.makes_zenoh_wait(now) };
            let reads = is_open && has_room && !waits;
            if !reads && copy::has_closed(local) && now > *closed.get_or_insert(now) + LINGER {
                return Err(io::ErrorKind::TimedOut.into());
            }
            tokio::select! {
                biased;
                sent = send(remote, &mut output.sending), if output.sending.is_some() => sent?,
                read = reader.read(local), if reads => {
                    is_open = read.is_some();
                    self.note_activity(read.unwrap_or_default());
                    self.enqueue(read.unwrap_or_default(), output, is_node, opened.elapsed())?;
                }
                () = async { sleep(WAIT_INTERVAL).await }, if !reads || holds => {}
            }
        }
    }

    fn enqueue(
        &self,
        mut unread: &[u8],
        output: &mut Output,
        is_node: bool,
        now: Duration,
    ) -> io::Result<()> {
        let Output { editor, state, backlog, .. } = output;
        let bursts = self.protection.budget.allows_bursts();
        while let Some(batch) = Batch::take(&mut unread, self.party.format)? {
            if batch.fragment().is_some() {
                self.protection.sockets.note_fragment(self.party.id);
            }
            let drops = !is_node && backlog.is_congested(batch.priority, bursts, now);
            match editor.apply(&batch, &mut |message| self.inspector.sent(&message.body, state))? {
                Some(edited) => backlog.push_all(&edited, drops, now)?,
                None => backlog.push(&batch, drops, now)?,
            }
        }
        Ok(())
    }
}

/// The direction from zenoh to the socket.
struct Output {
    editor: Editor,
    state: Direction,
    backlog: Backlog,
    /// The rest of the batches that have left the backlog.
    sending: Option<Bytes>,
}

/// Sends the bytes, and sets them to `None`. If it is cancelled, they hold what remains to be sent.
async fn send(remote: &mut (impl AsyncWrite + Unpin), bytes: &mut Option<Bytes>) -> io::Result<()> {
    if let Some(bytes) = bytes {
        remote.write_all_buf(bytes).await?;
        remote.flush().await?;
    }
    *bytes = None;
    Ok(())
}
