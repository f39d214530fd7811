//! One port of a gateway. It accepts connections, decides who they are, and passes them to the session.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use zenoh_protocol::transport::TransportBody;

use super::shared::Shared;
use crate::login::CERTIFICATE_USER;
use crate::relay::account::Account;
use crate::relay::backend::Aliases;
use crate::relay::backend::Backend;
use crate::relay::datagrams::DatagramListener;
use crate::relay::handshake::{self, Frame, Outcome};
use crate::relay::pending::Slot;
use crate::relay::protection::{Format, Party};
use crate::relay::refusal::TlsFailure;
use crate::relay::route::{Protocol, Route};
use crate::relay::stream::{self, Stream};
use crate::relay::{certificate, settings};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Delay after a failed accept, for example at the open file limit.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a port that turns clients away keeps a silent connection. Clients test a port with one, and take a longer
/// wait for a sign that their login was rejected.
const FIRST_BYTE: Duration = Duration::from_millis(50);

/// A connection whose TLS handshake is done, with the client's certificates.
type Accepted = (Stream, Vec<CertificateDer<'static>>);

#[derive(Clone)]
pub(super) struct Listener {
    pub(super) shared: Arc<Shared>,
    pub(super) protocol: Protocol,
    /// The name under which all its clients are admitted. Without one, each client identifies itself.
    pub(super) name: Option<String>,
    /// Closes the port.
    pub(super) stop: CancellationToken,
}

impl Listener {
    /// Listens on the first usable address of a route. Call it on the relay's runtime.
    pub(super) async fn bind(&self, route: &Route) -> Result<SocketAddr> {
        let bound =
            stream::at_any_address(route, |at| std::future::ready(self.clone().bind_at(route, at))).await;
        bound.map_err(|error| Error::Session(format!("failed to listen on {route}: {error}")))
    }

    pub(super) fn bind_at(self, route: &Route, at: SocketAddr) -> io::Result<SocketAddr> {
        let tasks = self.shared.listeners.clone();
        let stop = self.stop.clone();
        let bound;
        match self.protocol {
            Protocol::Quic => {
                let endpoint = quinn::Endpoint::server((*self.shared.configs()?.quic).clone(), at)?;
                bound = endpoint.local_addr()?;
                tasks.spawn(self.accept_quic(endpoint));
            }
            Protocol::Udp => {
                let listener = DatagramListener::bind(at)?;
                bound = listener.local_addr()?;
                tasks.spawn(stop.run_until_cancelled_owned(self.accept_udp(listener)));
            }
            Protocol::Tcp | Protocol::Tls => {
                let options = settings::socket(&self.shared.options.read().unpoisoned(), route);
                let listener = stream::listen_tcp(at, &options)?;
                bound = listener.local_addr()?;
                tasks.spawn(stop.run_until_cancelled_owned(self.accept_tcp(listener)));
            }
        }
        Ok(bound)
    }

    async fn accept_tcp(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((socket, address)) => {
                    self.spawn(self.shared.pending.admit().await, address, self.clone().secure_tcp(socket));
                }
                Err(error) => pause_after(error).await,
            }
        }
    }

    async fn secure_tcp(self, socket: TcpStream) -> io::Result<Accepted> {
        if let Some(protection) = &self.shared.protection {
            stream::limit_unsent(&socket);
            if *protection.turns_away.borrow() {
                tokio::time::timeout(FIRST_BYTE, socket.readable()).await??;
            }
        }
        if self.protocol == Protocol::Tcp {
            return Ok((Box::new(socket), Vec::new()));
        }
        let secured = TlsAcceptor::from(self.shared.configs()?.tcp).accept(socket).await?;
        let chain = secured.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Box::new(secured), chain))
    }

    async fn accept_udp(self, mut listener: DatagramListener) {
        loop {
            match listener.accept().await {
                // Waiting for a slot would delay the datagrams of all other clients.
                Ok((stream, address)) => {
                    if let Ok(slot) = self.shared.pending.try_admit() {
                        self.spawn(slot, address, std::future::ready(Ok((stream, Vec::new()))));
                    }
                }
                Err(error) => pause_after(error).await,
            }
        }
    }

    async fn accept_quic(self, endpoint: quinn::Endpoint) {
        let accepting = async {
            while let Some(incoming) = endpoint.accept().await {
                let address = incoming.remote_address();
                self.spawn(self.shared.pending.admit().await, address, self.clone().secure_quic(incoming));
            }
        };
        self.stop.run_until_cancelled(accepting).await;
        if self.shared.closing.is_cancelled() {
            self.shared.closed.cancelled().await;
        }
        endpoint.close(0_u8.into(), &[]);
        endpoint.wait_idle().await;
    }

    async fn secure_quic(self, incoming: quinn::Incoming) -> io::Result<Accepted> {
        let connecting = incoming.accept_with(self.shared.configs()?.quic).map_err(io::Error::other)?;
        let connection = connecting.await.map_err(io::Error::other)?;
        let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
        let streams = connection.accept_bi().await.map_err(io::Error::other)?;
        Ok((stream::quic_stream(streams), chain.map_or_else(Vec::new, |chain| *chain)))
    }

    /// Serves one connection in its own task.
    fn spawn(
        &self,
        slot: Slot,
        address: SocketAddr,
        accepted: impl Future<Output = io::Result<Accepted>> + Send + 'static,
    ) {
        let this = self.clone();
        let serving = async move {
            let opening = Box::pin(async {
                let (mut remote, chain) = accepted.await?;
                let init = Frame::read(&mut remote).await?;
                let backend = this.shared.backend().await?;
                let (local, party) = this.open(&backend, init, &mut remote, &chain, address).await?;
                io::Result::Ok((backend, party, remote, local, chain))
            });
            match slot.run(opening).await {
                Some(Ok((backend, party, remote, local, chain))) => {
                    let (certificate, expiry) =
                        (certificate::common_name(&chain), certificate::expiry(&chain));
                    let _origin = party.as_ref().map(|party| backend.origins.add(party, certificate));
                    this.shared.copy(&backend, party, remote, local, expiry).await;
                }
                Some(Err(error)) => match TlsFailure::of(&error) {
                    Some(failure) => this.shared.failures.handshake(address, failure.for_server()),
                    None => tracing::debug!(%address, %error, "connection closed during handshake"),
                },
                None => tracing::debug!(%address, "handshake timed out"),
            }
        };
        self.shared.connections.spawn(self.shared.closed.clone().run_until_cancelled_owned(serving));
    }

    /// Forwards the zenoh handshake that begins with `init` to the session. Returns the client if the session accepts it.
    async fn open(
        &self,
        backend: &Backend,
        init: Frame,
        remote: &mut Stream,
        chain: &[CertificateDer<'_>],
        address: SocketAddr,
    ) -> io::Result<(UnixStream, Option<Party>)> {
        let failures = &self.shared.failures;
        let certificate = certificate::common_name(chain);
        let alias = |aliases: &Aliases| certificate.as_ref().and_then(|name| aliases.get(name)).cloned();
        let of_users = alias(&backend.admission.certificates);
        let suffix = match &self.name {
            Some(name) => backend.admission.listeners.get(name).cloned(),
            None => alias(&backend.admission.holders).or_else(|| of_users.clone()),
        };
        let syn = if let Some(TransportBody::InitSyn(syn)) = init.decode() { Some(syn) } else { None };
        let opener = syn.as_ref().map(|syn| (syn.zid, syn.whatami));
        if let Some((protection, (id, mode))) = self.shared.protection.as_ref().zip(opener)
            && *protection.turns_away.borrow()
            && protection.is_dependent(id, mode)
        {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let admitted =
            syn.zip(suffix.as_ref()).filter(|(syn, _)| self.name.is_some() || syn.ext_auth.is_none());
        // The session would refuse the node itself while this connection lasts.
        if admitted.as_ref().is_some_and(|(syn, _)| (backend.is_node)(syn.zid)) {
            failures.refusal(address, "the client has the zenoh id of a node");
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if let Some((id, _)) = opener
            && !(backend.has_room)(id).await
        {
            handshake::refuse_as_connected(remote).await?;
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let mut local = backend.connect().await?;
        // Nodes also dial, and zenoh refuses a link for a transport that is closing as it does a wrong password.
        let is_returning = |(id, _)| (backend.is_node)(id) && (backend.has_just_lost)(id);
        let report = |outcome: &Outcome| match outcome {
            Outcome::Opened { .. } => opener.into_iter().for_each(|(id, _)| (backend.note_accepted)(id)),
            Outcome::LoginRejected { .. } if opener.is_some_and(is_returning) => {}
            Outcome::LoginRejected { user } => failures.login(address, user),
            Outcome::LoginMissing if chain.is_empty() => {
                failures.refusal(address, "the client has no user and password");
            }
            Outcome::LoginMissing => {
                failures.refusal(
                    address,
                    "the client has no user and password, and its certificate has no roles",
                );
            }
            _ => {}
        };
        let outcome = match admitted {
            Some((syn, suffix)) => {
                if syn.ext_auth.is_some() {
                    failures.refusal(address, "a listener with fixed roles accepts no user and password");
                }
                let account = Account::of_suffix(suffix);
                handshake::log_in_for(syn, remote, &mut local, &account, self.protocol, report).await?
            }
            None if self.name.is_some() => return Err(io::ErrorKind::PermissionDenied.into()),
            None => {
                let suffix_of = |user: &[u8]| {
                    if user == CERTIFICATE_USER.as_bytes() { suffix.clone() } else { of_users.clone() }
                };
                handshake::relay(init, remote, &mut local, suffix_of, report).await?
            }
        };
        let host = address.ip().to_canonical().to_string();
        let (Outcome::Opened { ack, user, initial_sns: [initial_sn, _] }, Some((id, mode))) =
            (outcome, opener)
        else {
            return Ok((local, None));
        };
        let address = Route { protocol: self.protocol, host, port: address.port(), options: None };
        Ok((
            local,
            Some(Party {
                id,
                mode,
                address,
                user: user.or(certificate),
                format: Format::of(&ack),
                initial_sn,
            }),
        ))
    }
}

async fn pause_after(error: io::Error) {
    tracing::debug!(%error, "failed to accept a connection");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}
