//! Carries the batches of one open connection between its socket and zenoh.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zenoh_protocol::core::{WhatAmI, ZenohIdProto};
use zenoh_protocol::network::{NetworkBody, NetworkMessage};

use super::backlog::{BURST_BYTES, Backlog};
use super::batch::{Batch, BatchReader, Format};
use super::editor::Editor;
use super::key_ids::{KeyIds, Renewal};
use super::state::Protection;
use super::{declarations, gossip};
use crate::relay::copy::{self, LINGER};
use crate::relay::route::Route;
use crate::relay::stream::Stream;

/// Interval at which a connection that makes zenoh wait checks whether it still should.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);
/// The time without a message after which a connection is idle.
const IDLE: Duration = Duration::from_millis(200);

/// The session at the other end of a connection.
#[derive(Debug)]
pub(in crate::relay) struct Party {
    pub(in crate::relay) id: ZenohIdProto,
    pub(in crate::relay) mode: WhatAmI,
    pub(in crate::relay) address: Route,
    pub(in crate::relay) user: Option<String>,
    pub(in crate::relay) format: Format,
}

struct Connection<'a> {
    protection: &'a Protection,
    party: &'a Party,
    is_running_node: &'a (dyn Fn(ZenohIdProto) -> bool + Send + Sync),
    is_node: AtomicBool,
    is_active: AtomicBool,
    renewal: watch::Sender<Renewal>,
    evicted: CancellationToken,
}

/// Serves a connection until either side closes it, or its protection does. Without one, the bytes are only copied.
pub(in crate::relay) async fn serve(
    protected: Option<(&Protection, &Party)>,
    is_running_node: &(dyn Fn(ZenohIdProto) -> bool + Send + Sync),
    remote: Stream,
    mut local: UnixStream,
) {
    let Some((protection, party)) = protected else { return copy::both_ways(remote, local).await };
    let (is_node, is_active, evicted) = Default::default();
    let renewal = watch::Sender::new(Renewal::NotNeeded);
    let this = Connection { protection, party, is_running_node, is_node, is_active, renewal, evicted };
    let (from_remote, to_remote) = tokio::io::split(remote);
    let (from_local, to_local) = local.split();
    let mut turns_away = protection.turns_away.subscribe();
    let Party { id, address, user, .. } = party;
    tokio::select! {
        biased;
        () = copy::until_closed(this.inward(from_remote, to_local), this.outward(from_local, to_remote)) => return,
        _ = turns_away.wait_for(|is_on| *is_on), if protection.is_dependent(*id, party.mode) => return,
        () = this.evicted.cancelled() => {
            protection.slow_clients.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%id, %address, user, "disconnecting a slow client: zenoh.backlog_bytes is used up");
        }
        () = this.await_renewal() => {
            protection.renewals.fetch_add(1, Ordering::Relaxed);
            tracing::info!(%id, %address, user, "renewing a connection to free the ids of its keys");
        }
    }
    if party.mode == WhatAmI::Peer && !this.is_node() {
        protection.peer_closed.notify_one();
    }
}

impl Connection<'_> {
    /// A node may connect to the client port before the cluster port, and outlast its connection there.
    fn is_node(&self) -> bool {
        let is_node = self.is_node.load(Ordering::Relaxed)
            || self.party.mode != WhatAmI::Client && (self.is_running_node)(self.party.id);
        self.is_node.store(is_node, Ordering::Relaxed);
        is_node
    }

    async fn inward(&self, mut remote: impl AsyncRead + Unpin, mut local: WriteHalf<'_>) -> io::Result<()> {
        let (mut reader, mut editor) = (BatchReader::default(), Editor::new(self.party.format));
        let mut ids = KeyIds::default();
        let copying = async {
            while let Some(read) = reader.read(&mut remote).await {
                self.is_active.store(true, Ordering::Relaxed);
                let (mut unread, mut edited) = (read, None);
                while let Some(batch) = Batch::take(&mut unread, self.party.format)? {
                    let replacement =
                        editor.apply(&batch, &mut |message| self.received(message, &mut ids))?;
                    if replacement.is_some() || edited.is_some() {
                        let before = || read[..read.len() - unread.len() - batch.bytes.len()].to_vec();
                        edited
                            .get_or_insert_with(before)
                            .extend(replacement.as_deref().unwrap_or(batch.bytes));
                    }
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

    fn received(&self, message: &NetworkMessage, ids: &mut KeyIds) -> Option<Vec<NetworkMessage>> {
        self.count(&message.body, ids, true);
        let NetworkBody::Declare(declare) = &message.body else { return None };
        let corrected =
            self.protection.is_router.then(|| declarations::corrected(declare, self.party.mode))??;
        Some(corrected.into_iter().map(|declare| NetworkBody::Declare(declare).into()).collect())
    }

    fn sent(&self, message: &NetworkMessage, ids: &mut KeyIds) -> Option<Vec<NetworkMessage>> {
        self.count(&message.body, ids, false);
        let NetworkBody::OAM(states) = &message.body else { return None };
        Some(vec![gossip::corrected(states, self.protection.announced.get()?)?])
    }

    fn count(&self, message: &NetworkBody, ids: &mut KeyIds, is_received: bool) {
        if ids.record(message) && is_received {
            self.protection.withdrawals.fetch_add(1, Ordering::Relaxed);
        }
        if ids.renewal(true) == Renewal::NotNeeded {
            return;
        }
        let renewal = match self.is_node() {
            // Applications also assign ids to their publishers, which look unused.
            false if is_received && self.party.mode != WhatAmI::Router => ids.renewal_if_exhausted(),
            is_node => ids.renewal(is_node),
        };
        self.renewal.send_if_modified(|due| std::mem::replace(due, renewal.max(*due)) < renewal);
    }

    async fn await_renewal(&self) {
        let mut renewal = self.renewal.subscribe();
        // Waiting cannot fail, because this connection has the sender.
        let _ = renewal.wait_for(|due| *due != Renewal::NotNeeded).await;
        while self.is_active.swap(false, Ordering::Relaxed)
            && timeout(IDLE, renewal.wait_for(|due| *due == Renewal::Now)).await.is_err()
        {}
    }

    async fn outward(&self, mut local: ReadHalf<'_>, mut remote: impl AsyncWrite + Unpin) -> io::Result<()> {
        let format = self.party.format;
        let (mut reader, mut editor, mut ids) =
            (BatchReader::default(), Editor::new(format), KeyIds::default());
        let (mut backlog, mut share) = (Backlog::new(format), self.protection.budget.share(&self.evicted));
        let opened = Instant::now();
        let (mut sending, mut last_read, mut closed, mut is_open) = (None, opened, None, true);
        loop {
            let now = opened.elapsed();
            if sending.is_none() {
                (sending, last_read) = (backlog.pop(now).map(Bytes::from), opened + now);
            }
            if sending.is_none() && !is_open {
                return timeout(LINGER, remote.shutdown()).await?;
            }
            // Nodes always read, and one that stops is disconnected by the cluster.
            let is_node = backlog.bytes() > 0 && self.is_node();
            let has_room = share.update(if is_node { 0 } else { backlog.bytes() }, last_read);
            let waits = if is_node { backlog.bytes() > BURST_BYTES } else { backlog.makes_zenoh_wait(now) };
            let reads = is_open && has_room && !waits;
            if !reads && copy::has_closed(&local) && now > *closed.get_or_insert(now) + LINGER {
                return Err(io::ErrorKind::TimedOut.into());
            }
            tokio::select! {
                biased;
                sent = send(&mut remote, &mut sending), if sending.is_some() => sent?,
                read = reader.read(&mut local), if reads => {
                    is_open = read.is_some();
                    self.is_active.store(true, Ordering::Relaxed);
                    let (mut unread, now) = (read.unwrap_or_default(), opened.elapsed());
                    let bursts = self.protection.budget.allows_bursts();
                    while let Some(batch) = Batch::take(&mut unread, format)? {
                        let drops = !is_node && backlog.is_congested(batch.priority, bursts, now);
                        let Some(edited) = editor.apply(&batch, &mut |message| self.sent(message, &mut ids))? else {
                            backlog.push(&batch, drops, now)?;
                            continue;
                        };
                        let mut edited = edited.as_slice();
                        while let Some(batch) = Batch::take(&mut edited, format)? {
                            backlog.push(&batch, drops, now)?;
                        }
                    }
                }
                () = async { sleep(WAIT_INTERVAL).await }, if !reads => {}
            }
        }
    }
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
