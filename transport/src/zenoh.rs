//! The zenoh implementation of a session.
//!
//! Handlers run on zenoh's receiving threads. Because zenoh blocks a sender whose receiver is not reading,
//! replies and the end of each query are sent by other threads, through a queue bounded in bytes. Payloads
//! above 16 KiB share zenoh's buffers; smaller ones are copied, so that a long-lived small value does not pin
//! a whole receive buffer.

mod announcer;
mod clients;
mod connected;
mod convert;
mod delivery;
mod error;
mod opening;
mod ping;
mod publisher;
mod replies;
mod workarounds;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::sync::mpsc::unbounded_channel;
use zenoh::Wait;
use zenoh::config::WhatAmI;
use zenoh::internal::runtime::{Runtime, ZRuntime};
use zenoh::qos::CongestionControl;
use zenoh::query::{ConsolidationMode, QueryTarget, ReplyKeyExpr, Selector};
use zenoh::sample::Locality;

use self::clients::{ClientWatch, ConnectionLimits};
use self::delivery::Delivery;
use self::error::session_error;
use self::opening::Started;
use self::publisher::ZenohPublisher;
use self::replies::ReplyQueue;
pub use self::replies::ReplyStats;
use self::workarounds::dialing::{Dialer, is_dialed_by_zenoh};
use self::workarounds::follower::{Follower, is_same, replacement, sibling};
use self::workarounds::large::LargeSamples;
use self::workarounds::links::{TransportGuard, was_accepted};
use self::workarounds::presence;
pub use self::workarounds::runtime::{RUNTIME_VALUE, RUNTIME_VARIABLE, prepare_runtime};
pub(crate) use self::workarounds::time_range::parse as parse_time_range;
use crate::cores::Cores;
use crate::endpoint::LOCAL_PROTOCOL;
pub use crate::key_expr::{canonize, intersects};
use crate::login::{CERTIFICATE_USER, certificate_holder};
use crate::options::{Mode, SessionOptions};
use crate::relay::protection::Protection;
use crate::relay::{Admission, Aliases, Backend, Gateway, LocalSocket, Tunnels};
use crate::session::{
    Call, Congestion, ConnectedClient, Declaration, LivenessHandler, Priority, Publisher, QueryHandler,
    Replies, Sample, SampleHandler, Session, SourcedHandler,
};
use crate::timer::BoxFuture;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, KeyExpr, Result, splicing, wire};

/// Reference count with a single call in flight: one for the session and one for the call.
///
/// A message that zenoh may batch can wait for a full timer tick, one millisecond, if the sending task finds
/// the batch still locked by the writer (zenoh-transport, pipeline.rs). A message with nothing to be batched
/// with is therefore sent immediately.
const ALONE: usize = 2;

/// Directives for a log filter. zenoh's routing for peers logs an error whenever one withdraws a declaration that access
/// control has denied, as each ROS node does many times. So does its routing for clients, for a withdrawn interest.
pub const LOG_FILTER: &str = "zenoh::net::routing::hat::peer::token=off,zenoh::net::routing::hat::peer::queries=off,\
     zenoh::net::routing::hat::peer::pubsub=off,zenoh::net::routing::hat::peer::interests=off,\
     zenoh::net::routing::hat::broker::interests=off";

/// Number of replies delivered together to a caller that expects many.
const GROUP: usize = 64;

/// A zenoh session. Requires a multi-threaded tokio runtime. Close it before the process exits.
pub struct ZenohSession {
    name: String,
    runtime: Runtime,
    session: zenoh::Session,
    replies: Arc<ReplyQueue>,
    /// Cloned for each call in flight.
    calls: Arc<()>,
    large: LargeSamples,
    pub(crate) links: Arc<TransportGuard>,
    mode: Mode,
    has_login: bool,
    tunnels: Arc<Tunnels>,
    /// The socket through which a gateway reaches this session.
    socket: Option<Arc<LocalSocket>>,
    /// The gateway, if it closes with this session.
    gateway: Option<Gateway>,
    _clients: Option<ClientWatch>,
    dialer: Arc<Dialer>,
    /// The sessions that close with this one; `None` once it is closed.
    companions: Mutex<Option<Vec<Arc<ZenohSession>>>>,
}

impl ZenohSession {
    /// Opens a session; `name` is for logs and thread names.
    ///
    /// # Errors
    /// [`Error::Configuration`] for options that zenoh rejects; [`Error::Session`] if it cannot listen, or no
    /// endpoint responds within `connect_timeout`; [`Error::Credentials`] for an unusable certificate file;
    /// [`Error::Rejected`] if a client's login or a certificate is not accepted.
    pub async fn open(options: &SessionOptions, name: &str) -> Result<Arc<ZenohSession>> {
        options.validate()?;
        let gateway = Gateway::bind(options).await?;
        let protection = gateway.as_ref().and_then(Gateway::protection);
        let session = match (
            ZenohSession::start(options, name, gateway, protection).await,
            options.without_certificate_user(),
        ) {
            // A node that requires certificates, but has no access control, accepts no login.
            (Err(refused @ Error::Rejected(_)), Some(anonymous)) if options.mode == Mode::Client => {
                ZenohSession::start(&anonymous, name, None, None).await.map_err(|_| refused)?
            }
            (started, _) => started?,
        };
        if let Some(gateway) = &session.gateway {
            session.attach(gateway, Aliases::new());
        }
        session.await_peers().await;
        Ok(session)
    }

    /// Opens a session behind a [`Gateway`] that was bound with the same endpoints and outlives the session.
    /// Connections arrive after [`ZenohSession::attach`].
    ///
    /// # Errors
    /// As [`ZenohSession::open`].
    pub async fn open_detached(options: &SessionOptions, name: &str) -> Result<Arc<ZenohSession>> {
        let session = ZenohSession::start(options, name, None, None).await?;
        session.await_peers().await;
        Ok(session)
    }

    /// Like [`ZenohSession::open_detached`], for a gateway that may be [protecting](Gateway::protecting). It does not
    /// [wait for the peers](ZenohSession::await_peers).
    ///
    /// # Errors
    /// As [`ZenohSession::open`].
    pub async fn open_behind(
        gateway: Option<&Gateway>,
        options: &SessionOptions,
        name: &str,
    ) -> Result<Arc<ZenohSession>> {
        ZenohSession::start(options, name, None, gateway.and_then(Gateway::protection)).await
    }

    /// Makes a gateway forward its new connections to this session.
    pub fn attach(&self, gateway: &Gateway, aliases: Aliases) {
        self.attach_with(gateway, Admission { certificates: aliases, ..Admission::default() });
    }

    /// Like [`ZenohSession::attach`], for a gateway that has further endpoints.
    pub fn attach_with(&self, gateway: &Gateway, admission: Admission) {
        let Some(socket) = self.socket.clone() else { return };
        let lease_ms = *self.runtime.config().lock().transport().link().tx().lease();
        let own = u128::from_le_bytes(self.session.zid().to_le_bytes());
        let [links, nodes, closing, accepted, lost] = [&self.links; 5].map(Arc::clone);
        let listens = Arc::new(self.runtime.get_locators());
        gateway.forward_to(Backend {
            socket,
            admission,
            origins: self.tunnels.origins().clone(),
            lease: Duration::from_millis(lease_ms),
            is_connected: Box::new(move |id| links.is_connected(u128::from_le_bytes(id.to_le_bytes()))),
            has_room: Box::new(move |id| {
                let (closing, listens) = (closing.clone(), listens.clone());
                Box::pin(async move { closing.await_room(id, |link| was_accepted(&listens, link)).await })
            }),
            note_accepted: Box::new(move |id| accepted.expect(id)),
            has_just_lost: Box::new(move |id| lost.has_just_lost(id)),
            is_node: Box::new(move |id| {
                let id = u128::from_le_bytes(id.to_le_bytes());
                [id, sibling(id)].into_iter().any(|id| is_same(id, own) || nodes.leader_has(id) == Some(true))
            }),
        });
    }

    /// A future is compiled in each crate that awaits it. The box keeps zenoh's large ones in this crate.
    #[inline(never)]
    fn start<'a>(
        options: &'a SessionOptions,
        name: &'a str,
        gateway: Option<Gateway>,
        protection: Option<Arc<Protection>>,
    ) -> BoxFuture<'a, Result<Arc<ZenohSession>>> {
        Box::pin(ZenohSession::assemble(options, name, gateway, protection))
    }

    async fn assemble(
        options: &SessionOptions,
        name: &str,
        gateway: Option<Gateway>,
        protection: Option<Arc<Protection>>,
    ) -> Result<Arc<ZenohSession>> {
        let config = options.to_zenoh()?;
        let (tell, opened) = unbounded_channel();
        let links = Arc::new(TransportGuard::new((options.mode != Mode::Client).then_some(tell), options));
        let sessions =
            config.get_json("transport/unicast/max_sessions").ok().and_then(|most| most.parse().ok());
        let limits = (!options.listen.is_empty()).then(|| ConnectionLimits {
            sessions: sessions.unwrap_or(usize::MAX),
            nodes: options.connect.iter().filter(|to| !options.listen.contains(to)).count(),
        });
        let Started { runtime, session, tunnels, socket, discovery } =
            Box::pin(opening::start(options, links.clone(), protection.clone())).await?;
        let tunnels = Arc::new(tunnels);
        // The session between the nodes has no clients, whose messages it would forward.
        let forwards = name != "cluster";
        let dialer =
            Dialer::start(runtime.clone(), links.clone(), tunnels.clone(), opened, discovery, forwards);
        for endpoint in options.others().filter(|endpoint| !is_dialed_by_zenoh(&tunnels, endpoint)) {
            dialer.add(endpoint.clone()).await;
        }
        if let Some(protection) = protection {
            dialer.spawn(announcer::repeat(runtime.clone(), links.clone(), protection)).detach();
        }
        Ok(Arc::new(ZenohSession {
            name: name.to_owned(),
            dialer,
            runtime,
            session,
            replies: Arc::default(),
            calls: Arc::default(),
            large: LargeSamples::new(),
            _clients: limits.map(|limits| ClientWatch::start(links.clone(), limits, name)).transpose()?,
            links,
            mode: options.mode,
            has_login: options.mode == Mode::Client
                && options.settings().get("transport/auth/usrpwd/user").is_some(),
            tunnels,
            socket,
            gateway,
            companions: Mutex::new(Some(Vec::new())),
        }))
    }

    /// Returns the bound endpoints, with the ports that the system assigned.
    pub fn locators(&self) -> Vec<String> {
        let own = self.session.info().locators().wait().into_iter().map(|locator| locator.to_string());
        let relayed = self.gateway.iter().flat_map(|gateway| gateway.locators().iter().cloned());
        relayed.chain(own.filter(|locator| !locator.starts_with(LOCAL_PROTOCOL))).collect()
    }

    /// Returns the zenoh id of this session, in hexadecimal.
    pub fn id(&self) -> String {
        self.session.zid().to_string()
    }

    /// Returns the underlying zenoh session, for features that this crate does not wrap.
    pub fn zenoh(&self) -> &zenoh::Session {
        &self.session
    }

    /// Returns the `id` that another session of this process must have to be passed to
    /// [`ZenohSession::lead`].
    pub fn follower_id(&self) -> String {
        self.id_of(Follower::Clients)
    }

    /// Like [`ZenohSession::follower_id`], but different each time. A router must not reuse an id: while any router
    /// remembers its predecessor, the others ignore its link states as outdated (zenoh, net/protocol/network.rs).
    pub fn replacement_id(&self) -> String {
        let follower = Follower::Clients.of(u128::from_le_bytes(self.session.zid().to_le_bytes()));
        format!("{:x}", replacement(follower, uuid::Uuid::new_v4().as_u128()))
    }

    /// Returns the `id` that the second session passed to [`ZenohSession::lead_both`] must have.
    pub fn dialer_id(&self) -> String {
        self.id_of(Follower::Dialer)
    }

    fn id_of(&self, follower: Follower) -> String {
        let id = u128::from_le_bytes(self.session.zid().to_le_bytes());
        format!("{:x}", follower.of(id))
    }

    /// Links `follower` to this session: when this session loses a peer, `follower` drops that peer
    /// immediately. `follower` can therefore use a longer lease; with a short one, a client that briefly
    /// stops reading would lose its connection.
    pub fn lead(&self, follower: &ZenohSession) {
        self.links.lead(follower.links.clone(), Follower::Clients);
    }

    /// Links both sessions of a process whose `clients` session makes no outbound connections; `dialer`
    /// connects to the client sessions of the other processes.
    pub fn lead_both(&self, clients: &ZenohSession, dialer: Option<&ZenohSession>) {
        let splices = splicing::is_marked(u128::from_le_bytes(clients.session.zid().to_le_bytes()));
        self.links.lead(clients.links.clone(), if splices { Follower::Either } else { Follower::Dialer });
        if let Some(dialer) = dialer {
            self.links.lead(dialer.links.clone(), Follower::Clients);
        }
    }

    /// While `condition` is true, new connections of this session and its followers with peers and routers carry
    /// nothing, each for up to 3 s. Those of the followers are then closed unread, and dialed again.
    /// Only the first call has an effect.
    pub fn hold_peers_while(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.links.hold_while(condition);
    }

    /// While `condition` is true, the followers of this session probe their new connections with other nodes, and reopen
    /// those that answer nothing, as can happen with a node of 0.1.0. Only the first call has an effect.
    pub fn probe_nodes_while(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.links.suspects_mute.get_or_init(|| Box::new(condition));
    }

    /// Notifies whenever a router connects. Only the first call has an effect.
    pub fn notify_of_routers(&self, connected: Arc<Notify>) {
        self.links.new_router.get_or_init(|| connected);
    }

    /// Releases the [held](ZenohSession::hold_peers_while) connections if the condition has become false.
    pub fn check_held_peers(&self) {
        self.links.check_held();
    }

    /// Connects to an additional endpoint as soon as it is listening, and reconnects whenever the connection
    /// is lost.
    pub async fn dial(&self, endpoint: String) {
        self.dialer.add(endpoint).await;
    }

    /// Makes no further connection to an endpoint that was passed to [`ZenohSession::dial`]. An open connection
    /// stays open.
    pub async fn stop_dialing(&self, endpoint: &str) {
        self.dialer.remove(endpoint).await;
    }

    /// Waits for the endpoints in `connect`, as zenoh does when a peer opens: for up to `scouting/delay`.
    pub async fn await_peers(&self) {
        let settings = self.tunnels.options().settings();
        if settings.flag("open/return_conditions/connect_scouted") == Some(false) {
            return;
        }
        let delay = settings.get("scouting/delay").and_then(serde_json::Value::as_u64).unwrap_or(500);
        let began = Instant::now();
        while !self.dialer.is_complete() && began.elapsed() < Duration::from_millis(delay) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Blocks until each kind of thread that serves this session has run a task, and zenoh has routed a message.
    pub fn ping(&self) {
        ping::ping(&self.session, self.socket.is_some());
    }

    /// Returns how long blocked connections can delay a [ping](ZenohSession::ping). A declaration waits in turn for each
    /// peer or router that has no backlog in the relay.
    pub fn longest_wait(&self) -> Duration {
        ping::longest_wait(&self.runtime, &self.links)
    }

    /// Closes `other` when this session closes, or now if it is closed.
    pub fn close_together(&self, other: Arc<ZenohSession>) {
        match &mut *self.companions.lock().unpoisoned() {
            Some(companions) => companions.push(other),
            None => drop(other.close()),
        }
    }

    /// Returns whether this session has a connection to the session with this [id](ZenohSession::id).
    pub fn is_connected_to(&self, id: &str) -> bool {
        u128::from_str_radix(id, 16).is_ok_and(|id| self.links.is_connected(id))
    }

    /// Closes the connection to the session with this [id](ZenohSession::id). The side that dialed then dials again.
    pub async fn reconnect(&self, id: &str) {
        if let Ok(id) = u128::from_str_radix(id, 16) {
            self.links.end_with(id).await;
        }
    }

    /// Returns the endpoints that this session dials when a connection is lost. The other peers dial this session.
    pub fn redialed(&self) -> Vec<String> {
        self.dialer.endpoints()
    }

    /// Returns the reply statistics.
    pub fn stats(&self) -> ReplyStats {
        self.replies.stats()
    }

    /// Begins to close zenoh's session, on a separate thread: zenoh blocks in place, which some runtimes do not allow.
    fn begin_close(&self) -> std::thread::JoinHandle<zenoh::Result<()>> {
        let companions = self.companions.lock().unpoisoned().take();
        companions.iter().flatten().for_each(|other| drop(other.close()));
        self.dialer.close();
        self.tunnels.stop_dialing();
        let (session, runtime) = (self.session.clone(), self.runtime.clone());
        std::thread::spawn(move || session.close().wait().and_then(|()| runtime.close().wait()))
    }
}

/// Returns whether this is one of zenoh's receiving threads, which run the callbacks.
fn is_receiving_thread() -> bool {
    tokio::runtime::Handle::try_current().is_ok_and(|current| current.id() == ZRuntime::RX.id())
}

impl Drop for ZenohSession {
    fn drop(&mut self) {
        if self.runtime.is_closed() {
            self.replies.close();
        } else if is_receiving_thread() {
            // A callback held the last reference. Closing waits for that callback, so the callback must not wait.
            drop(self.begin_close());
            self.replies.close();
        } else if let Err(error) = self.close() {
            tracing::warn!(%error, session = self.name, "failed to close a session that was dropped while open");
        }
    }
}

impl fmt::Debug for ZenohSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZenohSession")
            .field("name", &self.name)
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl Session for ZenohSession {
    fn call(&self, call: Call) -> Result<Replies> {
        wire::check_key(&call.key)?;
        wire::check_encoding(&call.encoding)?;
        let (delivery, groups) = Delivery::new(if call.many { GROUP } else { 1 });
        let in_flight = self.calls.clone();
        // The replies inherit the express flag from the query.
        let alone = Arc::strong_count(&self.calls) <= ALONE && !call.many;
        let mut get = self
            .session
            .get(Selector::owned(call.key, call.parameters))
            .target(if call.all { QueryTarget::All } else { QueryTarget::BestMatching })
            .consolidation(ConsolidationMode::None)
            .priority(convert::priority(call.priority))
            .express(alone || call.priority == Priority::RealTime)
            .timeout(call.timeout);
        if let Some(payload) = call.payload {
            get = get.payload(payload);
        }
        if !call.encoding.is_empty() {
            get = get.encoding(wire::sent_encoding(&call.encoding));
        }
        if let Some(attachment) = call.attachment {
            get = get.attachment(attachment);
        }
        get.callback(move |reply| {
            let _ = &in_flight;
            if let Some(reply) = convert::reply(reply) {
                delivery.take(reply);
            }
        })
        .wait()
        .map_err(session_error)?;
        Ok(Replies::new(groups))
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        // Replies are sent from these threads.
        Cores::for_session()?;
        let queue = self.replies.clone();
        let queryable = self
            .session
            .declare_queryable(wire::carried(key)?)
            .complete(complete)
            .callback(move |query| handler(replies::query(query, &queue)))
            .wait()
            .map_err(session_error)?;
        Ok(declared(queryable))
    }

    fn publish(&self, mut sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        wire::check_key(&sample.key)?;
        let timestamp = sample.timestamp.map(convert::to_timestamp).transpose()?;
        let (urgent, mut priority) = (priority == Priority::RealTime, convert::priority(priority));
        let mut turn = None;
        if congestion == Congestion::Drop {
            turn = self.large.turn(&mut sample);
        }
        let mut congestion = convert::congestion(congestion);
        if turn.is_some() {
            (priority, congestion) = (zenoh::qos::Priority::Data, CongestionControl::BlockFirst);
        }
        let sent = match sample.payload {
            Some(payload) => {
                let mut put = self
                    .session
                    .put(sample.key, payload)
                    .priority(priority)
                    .congestion_control(congestion)
                    .express(urgent)
                    .timestamp(timestamp)
                    .attachment(sample.attachment);
                if !sample.encoding.is_empty() {
                    put = put.encoding(wire::sent_encoding(&sample.encoding));
                }
                put.wait()
            }
            None => self
                .session
                .delete(sample.key)
                .priority(priority)
                .congestion_control(congestion)
                .express(urgent)
                .timestamp(timestamp)
                .attachment(sample.attachment)
                .wait(),
        };
        if let Some(turn) = turn {
            turn.end();
        }
        sent.map_err(session_error)
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        let publisher = self
            .session
            .declare_publisher(wire::carried(key)?)
            .priority(convert::priority(priority))
            .congestion_control(convert::congestion(congestion))
            // Users of a publisher send frames that are already batched; see [`ALONE`].
            .express(true)
            .allowed_destination(Locality::Remote)
            .wait()
            .map_err(session_error)?;
        let subscriptions = self.tunnels.protection().map(|protection| protection.subscriptions.clone());
        Ok(Box::new(ZenohPublisher::new(publisher, subscriptions)))
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        self.subscribe_with_sources(key, Arc::new(move |sample, _| handler(sample)))
    }

    fn subscribe_with_sources(
        &self,
        key: &KeyExpr<'static>,
        handler: SourcedHandler,
    ) -> Result<Box<dyn Declaration>> {
        let subscriber = self
            .session
            .declare_subscriber(wire::carried(key)?)
            .allowed_origin(Locality::Remote)
            .callback(move |sample| handler(convert::sample(&sample), convert::source(&sample)))
            .wait()
            .map_err(session_error)?;
        Ok(declared(subscriber))
    }

    fn query_cache(&self, call: Call, handler: SourcedHandler) -> Result<()> {
        wire::check_key(&call.key)?;
        self.session
            .get(Selector::owned(call.key, call.parameters))
            .target(QueryTarget::All)
            .allowed_destination(Locality::Remote)
            .consolidation(ConsolidationMode::None)
            .accept_replies(ReplyKeyExpr::Any)
            .timeout(call.timeout)
            .callback(move |reply| {
                if let Ok(sample) = reply.result() {
                    handler(convert::sample(sample), convert::source(sample));
                }
            })
            .wait()
            .map_err(session_error)
    }

    fn has_router(&self) -> bool {
        self.links.transports().iter().any(|(_, it)| {
            it.get_whatami().is_ok_and(|kind| kind == WhatAmI::Router)
                && it.get_links().is_ok_and(|links| !links.is_empty())
        })
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        let token =
            self.session.liveliness().declare_token(wire::carried(key)?).wait().map_err(session_error)?;
        Ok(declared(token))
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        presence::watch(&self.session, Arc::downgrade(&self.links), &wire::carried(key)?, handler)
    }

    fn has_login(&self) -> bool {
        self.has_login
    }

    fn user(&self) -> Option<String> {
        let options = self.tunnels.options();
        let settings = options.settings();
        match settings.get("transport/auth/usrpwd/user")?.as_str().filter(|_| self.has_login)? {
            // The file may have been replaced since the session was opened.
            CERTIFICATE_USER => crate::relay::client_name(options).as_deref().map(certificate_holder),
            user => Some(user.to_owned()),
        }
    }

    fn admits_only_nodes(&self) -> bool {
        self.tunnels.options().admits_only_nodes()
    }

    fn is_client(&self) -> bool {
        self.mode == Mode::Client
    }

    fn connections(&self) -> usize {
        let transports = self.links.transports();
        transports.iter().filter(|(_, it)| it.get_links().is_ok_and(|links| !links.is_empty())).count()
    }

    fn probe_routers(&self) -> Vec<crate::session::Probe> {
        connected::probe_routers(&self.links, self.tunnels.origins())
    }

    fn clients(&self) -> Vec<ConnectedClient> {
        connected::clients(&self.links, self.tunnels.origins())
    }

    fn unrouted_clients(&self) -> Vec<ConnectedClient> {
        let mut clients = if self.mode == Mode::Peer { self.clients() } else { Vec::new() };
        clients.retain(|client| client.mode != Mode::Client);
        clients
    }

    fn close(&self) -> Result<()> {
        let closed = self.begin_close().join();
        self.replies.close();
        self.tunnels.drain();
        self.gateway.iter().for_each(Gateway::close);
        match closed {
            Ok(result) => result.map_err(session_error),
            Err(_) => Err(Error::Session("panicked while closing the session".into())),
        }
    }
}

/// An entity that zenoh undeclares when it is dropped.
struct Declared<T>(#[allow(dead_code, reason = "held for its drop")] T);

impl<T> fmt::Debug for Declared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Declared")
    }
}

impl<T: Send + Sync> Declaration for Declared<T> {}

fn declared<T: Send + Sync + 'static>(entity: T) -> Box<dyn Declaration> {
    Box::new(Declared(entity))
}
