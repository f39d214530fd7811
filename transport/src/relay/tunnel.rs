//! The dialing side of the relay. Each remote endpoint gets a local socket, which zenoh dials instead.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};

use super::backend::IdTest;
use super::connect::{Connected, connect};
use super::handshake::{self, Frame, Outcome};
use super::origins::Origins;
use super::protection::{self, Format, Party, Protection};
use super::refusal::{self, TlsFailure};
use super::route::{Route, single_stream};
use super::{certificate, runtime, settings, splice, tls, wait_for};
use crate::endpoint::LOCAL_PROTOCOL;
use crate::options::{Mode, SessionOptions};
use crate::relay::local::{LocalSocket, SocketDirectory};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Delay after a failed accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long connections may take to deliver their last bytes when the session closes.
const DRAIN: Duration = Duration::from_secs(1);

/// The tunnels of one session.
pub(crate) struct Tunnels {
    shared: Arc<Shared>,
    /// Local sockets by remote endpoint.
    sockets: Mutex<BTreeMap<String, Arc<Tunnel>>>,
}

/// Accepts zenoh's connections until it is dropped. Those that are open stay open.
pub(crate) struct Tunnel {
    socket: LocalSocket,
    _stop: DropGuard,
}

impl Tunnel {
    fn endpoint(&self) -> String {
        format!("{LOCAL_PROTOCOL}/{}", self.socket.path())
    }
}

struct Shared {
    options: SessionOptions,
    protection: Option<Arc<Protection>>,
    is_node: IdTest,
    origins: Arc<Origins>,
    /// The cause of the last connection failure, by remote endpoint.
    failures: Mutex<BTreeMap<String, Failure>>,
    connections: TaskTracker,
    /// Cancelled to stop dialing.
    closing: CancellationToken,
    closed: CancellationToken,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Failure {
    Refused(String),
    Unreachable(String),
}

impl Tunnels {
    /// # Errors
    /// [`Error::Credentials`] when a tunnel is needed, and a certificate file is unusable.
    pub(crate) fn new(
        options: &SessionOptions,
        protection: Option<Arc<Protection>>,
        is_node: IdTest,
    ) -> Result<Self> {
        if options.connect.iter().any(|endpoint| Route::dialed(options, endpoint).is_some()) {
            tls::client(options)?;
        }
        let shared = Shared {
            options: options.clone(),
            protection,
            is_node,
            origins: Arc::default(),
            failures: Mutex::default(),
            connections: TaskTracker::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        };
        Ok(Tunnels { shared: Arc::new(shared), sockets: Mutex::default() })
    }

    pub(crate) fn options(&self) -> &SessionOptions {
        &self.shared.options
    }

    pub(crate) fn protection(&self) -> Option<&Arc<Protection>> {
        self.shared.protection.as_ref()
    }

    /// Returns the endpoint that zenoh must dial to reach `remote`.
    pub(crate) fn endpoint(&self, remote: &str) -> Result<String> {
        match Route::with_options(remote).filter(|route| self.needs_tunnel(route, false)) {
            Some(route) => self.open(route),
            None => Ok(single_stream(remote)),
        }
    }

    /// Returns the route of an endpoint, unless it has options that only zenoh would apply.
    pub(crate) fn route(&self, remote: &str) -> Option<Route> {
        Route::with_options(remote).filter(|route| route.options.is_none() || self.needs_tunnel(route, false))
    }

    /// Returns the locator of a route, which can be dialed while the tunnel exists.
    pub(crate) fn locator(
        &self,
        route: &Route,
        is_node: bool,
    ) -> zenoh::Result<(Locator, Option<Arc<Tunnel>>)> {
        if !self.needs_tunnel(route, is_node) {
            return Ok((single_stream(&route.to_string()).parse()?, None));
        }
        let existing = self.sockets.lock().unpoisoned().get(&route.to_string()).cloned();
        let tunnel = existing.map_or_else(|| self.bind(route.clone()), Ok)?;
        Ok((tunnel.endpoint().parse()?, Some(tunnel)))
    }

    /// Between two nodes in `peer` mode, the relay of the one that accepts protects both. A locator has no options.
    fn needs_tunnel(&self, route: &Route, is_node: bool) -> bool {
        let options = self.options();
        let may_bypass = is_node
            && options.mode != Mode::Router
            && !route.protocol.is_encrypted()
            && route.options.is_none();
        let is_protected = self.protection().is_some_and(|it| !(may_bypass && it.allows_unrelayed_links()))
            && options.can_tunnel(&route.to_string());
        is_protected || Route::dialed(options, &route.to_string()).is_some()
    }

    pub(crate) fn origins(&self) -> &Arc<Origins> {
        &self.shared.origins
    }

    /// Returns the id and the mode of the session that answers at a route, without opening a transport.
    pub(crate) async fn identify(&self, route: &Route) -> Option<(ZenohIdProto, WhatAmI)> {
        let (shared, to) = (self.shared.clone(), route.clone());
        let asking = async move {
            let (mut stream, _) = connect(&shared.options, &to).await?;
            splice::describe(
                &mut stream,
                shared.options.settings().get("transport/auth/usrpwd/user").is_some(),
            )
            .await
        };
        let asking = AbortOnDropHandle::new(runtime().ok()?.spawn(asking));
        let answer = tokio::time::timeout(self.options().open_timeout(), asking).await.ok()?.ok()?;
        let ack = answer.inspect_err(|error| self.shared.note(route, Some(Failure::of(error)))).ok()?;
        Some((ack.zid, ack.whatami))
    }

    /// Returns the local endpoint of the tunnel for a route, opening the tunnel if necessary.
    pub(crate) fn open(&self, route: Route) -> Result<String> {
        let (mut sockets, remote) = (self.sockets.lock().unpoisoned(), route.to_string());
        if !sockets.contains_key(&remote) {
            sockets.insert(remote.clone(), self.bind(route)?);
        }
        Ok(sockets[&remote].endpoint())
    }

    fn bind(&self, route: Route) -> Result<Arc<Tunnel>> {
        let runtime = runtime()?;
        let _context = runtime.enter();
        let bind =
            |directory: SocketDirectory| Ok((UnixListener::bind(directory.path())?, directory.into_socket()));
        let failed = |error| Error::Session(format!("failed to create a local socket: {error}"));
        let (listener, socket) = SocketDirectory::create().and_then(bind).map_err(failed)?;
        let stop = self.shared.closing.child_token();
        runtime.spawn(stop.clone().run_until_cancelled_owned(self.shared.clone().accept(listener, route)));
        Ok(Arc::new(Tunnel { socket, _stop: stop.drop_guard() }))
    }

    /// Forgets the failures of a route that is no longer dialed.
    pub(crate) fn forget(&self, route: &Route) {
        self.shared.note(route, None);
    }

    /// Returns the reason why an endpoint refused its last connection, if any did.
    pub(crate) fn refusal(&self) -> Option<Error> {
        self.shared.failures.lock().unpoisoned().iter().find_map(|(remote, failure)| match failure {
            Failure::Refused(cause) => Some(Error::Rejected(format!("{remote}: {cause}"))),
            Failure::Unreachable(_) => None,
        })
    }

    /// Returns the reason why the last connection to an endpoint failed.
    pub(crate) fn failure(&self, remote: &str) -> Option<String> {
        let failure =
            self.shared.failures.lock().unpoisoned().get(&Route::parse(remote)?.to_string())?.clone();
        let (Failure::Refused(cause) | Failure::Unreachable(cause)) = failure;
        Some(cause)
    }

    /// Aborts connection attempts in progress, which zenoh would otherwise wait for before closing.
    pub(crate) fn stop_dialing(&self) {
        self.shared.closing.cancel();
    }

    /// Blocks until the data that zenoh wrote before closing is delivered, for at most [`DRAIN`].
    pub(crate) fn drain(&self) {
        let connections = self.shared.connections.clone();
        connections.close();
        if !connections.is_empty() {
            wait_for(async move { connections.wait().await }, DRAIN);
        }
    }
}

impl Drop for Tunnels {
    fn drop(&mut self) {
        self.shared.closing.cancel();
        self.shared.closed.cancel();
    }
}

impl Shared {
    async fn accept(self: Arc<Self>, listener: UnixListener, route: Route) {
        loop {
            match listener.accept().await {
                Ok((local, _)) => {
                    let serving = self.clone().serve(local, route.clone());
                    self.connections.spawn(self.closed.clone().run_until_cancelled_owned(serving));
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, mut local: UnixStream, route: Route) {
        match self.closing.run_until_cancelled(Box::pin(self.open(&mut local, &route))).await {
            Some(Ok(((remote, expiry), party))) => {
                let _origin = party.as_ref().map(|party| self.origins.add(party, None));
                let closes = settings::flag(&self.options, "close_link_on_expiration") == Some(true);
                tokio::select! {
                    () = protection::serve((self.protection.as_deref(), party.as_ref()), &*self.is_node, remote, local) => {}
                    () = certificate::expired(expiry.filter(|_| closes)) => {}
                }
            }
            Some(Err(error)) => self.note(&route, Some(Failure::of(&error))),
            None => {}
        }
    }

    /// Connects and forwards the zenoh handshake.
    async fn open(&self, local: &mut UnixStream, route: &Route) -> io::Result<(Connected, Option<Party>)> {
        let init = Frame::read(local).await?;
        // zenoh sends nothing more until it gets a reply, and closes its socket when its own timeout expires.
        let (mut remote, expiry) = tokio::select! {
            connected = connect(&self.options, route) => connected?,
            _ = local.read_u8() => return Err(io::ErrorKind::TimedOut.into()),
        };
        let report = |outcome: &Outcome| self.note(route, refusal::of_login(outcome).map(Failure::Refused));
        let handshake = handshake::relay(init, local, &mut remote, |_| None, report);
        let party = match tokio::time::timeout(self.options.open_timeout(), handshake).await?? {
            Outcome::Opened { ack, initial_sns: [_, initial_sn], .. } => {
                let (address, format) = (route.clone(), Format::of(&ack));
                Some(Party { id: ack.zid, mode: ack.whatami, address, user: None, format, initial_sn })
            }
            _ => None,
        };
        Ok(((remote, expiry), party))
    }

    /// Records how a connection ended, and logs a refusal unless it repeats the last one.
    fn note(&self, route: &Route, failure: Option<Failure>) {
        let (mut failures, endpoint) = (self.failures.lock().unpoisoned(), route.to_string());
        let Some(failure) = failure else { return drop(failures.remove(&endpoint)) };
        if let Failure::Refused(cause) = &failure
            && failures.get(&endpoint) != Some(&failure)
        {
            tracing::warn!(endpoint, cause, "failed to connect");
        }
        failures.insert(endpoint, failure);
    }
}

impl Failure {
    fn of(error: &io::Error) -> Failure {
        let refused = TlsFailure::of(error).map(|failure| Failure::Refused(failure.for_client()));
        refused.unwrap_or_else(|| match error.kind() {
            io::ErrorKind::PermissionDenied if error.raw_os_error().is_none() => {
                Failure::Refused(error.to_string())
            }
            _ => Failure::Unreachable(error.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_dialed_through_the_relay_after_many_connections_without_it() {
        let options = SessionOptions::default();
        let protection = Arc::new(Protection::new(&options, 1 << 20, true));
        let tunnels = Tunnels::new(&options, Some(protection.clone()), Box::new(|_| true)).unwrap();
        let route = Route::parse("tcp/127.0.0.1:7447").unwrap();
        let has_tunnel = || tunnels.locator(&route, true).unwrap().1.is_some();
        for _ in 0..256 {
            assert!(!has_tunnel());
            drop(protection.note_unrelayed_link());
        }
        assert!(has_tunnel());
    }
}
