//! The connections that a gateway dials. They reach its session as if they were inbound, so its rules apply to them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UnixStream;
use zenoh_protocol::core::{WhatAmI, ZenohIdProto};
use zenoh_protocol::transport::InitAck;

use super::shared::Shared;
use crate::options::Mode;
use crate::relay::account::Account;
use crate::relay::backend::Backend;
use crate::relay::connect::{Connected, connect};
use crate::relay::protection::{Format, Party};
use crate::relay::refusal::TlsFailure;
use crate::relay::route::Route;
use crate::relay::splice::{self, Side, refused};
use crate::splicing;
use crate::unpoisoned::Unpoisoned;

/// Timeout for connecting, including all handshakes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest delay between attempts. A router computes its routes at most every 100 ms, and repeats its declarations
/// only if a computation has seen the connection missing (zenoh, net/routing/hat/router).
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The first delay between two peers, which then doubles up to half of that.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);
/// How long the node with the higher id waits for the other one to dial. Longer than the delay between attempts.
const YIELD_TIME: Duration = Duration::from_millis(1_500);

/// What is expected at a dialed endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Remote {
    /// The client port of another node. Each side is logged in at the other as a node.
    Node,
    /// A router without logins, which has its suffix in [`Admission::routers`](crate::relay::Admission::routers).
    Router,
}

pub(super) struct Outbound {
    pub(super) shared: Arc<Shared>,
    pub(super) remote: Remote,
    pub(super) endpoint: String,
    pub(super) route: Route,
}

enum Attempt {
    Opened(Connected, UnixStream, Party),
    /// The two sessions have a connection already. zenoh accepts only one.
    Redundant(ZenohIdProto),
    /// The second session of this node [connects there](crate::splicing).
    Unspliced(ZenohIdProto),
    /// The endpoint leads to this session.
    Own,
    /// The session has closed, or gives the endpoint no permissions.
    Unwanted,
}

impl Outbound {
    /// Keeps the endpoint connected with each session of the gateway in turn.
    pub(super) async fn run(self) {
        let endpoint = self.endpoint.as_str();
        let mut logged = None;
        let is_quick =
            self.remote == Remote::Node && self.shared.options.read().unpoisoned().mode == Mode::Peer;
        let (first, longest) =
            if is_quick { (FIRST_INTERVAL, RETRY_INTERVAL / 2) } else { (RETRY_INTERVAL, RETRY_INTERVAL) };
        let mut delay = first;
        while let Ok(backend) = self.shared.backend().await {
            let attempt = tokio::time::timeout(OPEN_TIMEOUT, Box::pin(self.attempt(&backend))).await;
            match attempt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(Attempt::Opened((remote, expiry), local, party)) => {
                    let _origin = backend.origins.add(&party, None);
                    tracing::info!(endpoint, remote = ?self.remote, "connected");
                    logged = None;
                    let opened = Instant::now();
                    self.shared.copy(&backend, Some(party), remote, local, expiry).await;
                    delay = if opened.elapsed() > RETRY_INTERVAL { first } else { delay };
                }
                Ok(Attempt::Redundant(id)) => {
                    while (backend.is_connected)(id) {
                        pause(longest).await;
                    }
                    delay = first;
                }
                Ok(Attempt::Unspliced(id)) => {
                    while (backend.is_node)(id) {
                        pause(longest).await;
                    }
                }
                Ok(Attempt::Own) => return,
                Ok(Attempt::Unwanted) => {}
                Err(error) => {
                    if let Some(cause) = self.cause(&error).filter(|cause| logged.as_ref() != Some(cause)) {
                        tracing::warn!(endpoint, cause, "failed to connect");
                        logged = Some(cause);
                    }
                }
            }
            pause(delay).await;
            delay = longest.min(2 * delay);
        }
    }

    async fn attempt(&self, backend: &Backend) -> io::Result<Attempt> {
        let mut options = self.shared.options.read().unpoisoned().clone();
        let account = match self.remote {
            Remote::Node => options.identities.first().map(Account::of_node),
            Remote::Router => {
                // A router is shown the configured certificate, not that of the nodes.
                options.identities.clear();
                backend.admission.routers.get(&self.endpoint).map(|suffix| Account::of_suffix(suffix))
            }
        };
        let own = async { splice::describe(&mut backend.connect().await?, true).await }.await;
        let (Some(account), Ok(own)) = (account, own) else { return Ok(Attempt::Unwanted) };

        let (mut stream, expiry) = connect(&options, &self.route).await?;
        let login = (self.remote == Remote::Node).then_some(&account);
        let remote = Side::begin(&mut stream, login, &own).await?;
        if let Some(cause) = self.mismatch(backend, &own, &remote.ack) {
            return Err(refused(cause));
        }
        if remote.ack.zid == own.zid {
            return Ok(Attempt::Own);
        }
        let [one, other] = [own.zid, remote.ack.zid].map(|id| u128::from_le_bytes(id.to_le_bytes()));
        if self.remote == Remote::Node && own.whatami == WhatAmI::Peer && !splicing::joins(one, other) {
            return Ok(Attempt::Unspliced(remote.ack.zid));
        }
        if self.remote == Remote::Node && own.zid > remote.ack.zid {
            tokio::time::sleep(YIELD_TIME).await;
        }
        if !(backend.has_room)(remote.ack.zid).await || (backend.is_connected)(remote.ack.zid) {
            return Ok(Attempt::Redundant(remote.ack.zid));
        }
        let mut socket = backend.connect().await?;
        let local = Side::begin(&mut socket, Some(&account), &remote.ack).await?;
        let InitAck { zid: id, whatami: mode, .. } = remote.ack;
        let format = Format::of(&local.ack);
        let initial_sn = Some(splice::join(local, remote, backend.lease).await?);
        let party = Party { id, mode, address: self.route.clone(), user: None, format, initial_sn };
        Ok(Attempt::Opened((stream, expiry), socket, party))
    }

    /// Returns why the session that has answered is not of the expected kind.
    fn mismatch(&self, backend: &Backend, own: &InitAck, other: &InitAck) -> Option<&'static str> {
        match self.remote {
            Remote::Node if other.ext_auth.is_none() => Some(
                "the server accepts no login, so it is no node of this cluster; list a router in access.routers",
            ),
            Remote::Node => {
                (other.whatami != own.whatami).then_some("all nodes must have the same zenoh.mode")
            }
            Remote::Router => (backend.is_node)(other.zid).then_some("the server has the id of a node"),
        }
    }

    /// Returns the cause to log. Unreachable nodes are reported by the cluster.
    fn cause(&self, error: &io::Error) -> Option<String> {
        let is_logged = self.remote == Remote::Router || error.kind() == io::ErrorKind::PermissionDenied;
        TlsFailure::of(error)
            .map(|failure| failure.for_client())
            .or_else(|| is_logged.then(|| error.to_string()))
    }
}

/// The delay is random, because two sessions that dial each other at the same moment refuse each other.
async fn pause(delay: Duration) {
    tokio::time::sleep(delay + delay * u32::from(uuid::Uuid::new_v4().as_bytes()[0]) / 512).await;
}
