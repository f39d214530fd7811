//! The port that clients connect to. zenoh reads users and rules only when a session opens, so the session is replaced when
//! they change: clients lose their connections, and log in again. The gateway keeps the ports open meanwhile.

mod credentials;
pub(crate) mod discovery;
mod endpoints;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::Context;
use odgm_shard_server::cluster::ClusterMap;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::relay::{self, Gateway, Remote, ServerTls};
use odgm_transport::session::Declaration;
use odgm_transport::timer::BoxFuture;
use odgm_transport::zenoh::ZenohSession;
use serde_json::json;
use tokio::sync::{Notify, watch};

use self::credentials::Credentials;
use self::endpoints::Endpoints;
use crate::clients::access::{Access, CapturedKeys, Guard};
use crate::clients::access_status::{AccessReport, AccessStatus};
use crate::clients::endpoint::{ClientEndpoint, deny_forwarding};
use crate::clients::reload_schedule::ReloadSchedule;
use crate::config::{Configuration, MemoryLimit, ReloadedAccess, ZenohMode};
use crate::process::open_files;

/// Routers that connect within this time share one repetition of the queryables.
const ROUTER_DELAY: Duration = Duration::from_millis(250);
/// Delay between attempts to open the next session.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Reloads the `access` section.
pub(crate) type LoadAccess = Arc<dyn Fn() -> ReloadedAccess + Send + Sync>;

#[derive(Debug)]
pub(crate) struct ClientPort {
    opener: Opener,
    endpoint: Arc<ClientEndpoint>,
    dialer: Option<Arc<ZenohSession>>,
    /// The endpoints of other nodes that are dialed in addition to `zenoh.connect`. Locked after `installed`.
    dialed: tokio::sync::Mutex<BTreeSet<String>>,
    /// Locked after `installed`.
    endpoints: tokio::sync::Mutex<Endpoints>,
    installed: tokio::sync::Mutex<(Credentials, Option<Opened>)>,
    /// The users and roles in effect.
    access: watch::Sender<Option<Access>>,
    /// A copy from `installed`, which stays locked while a session fails to open.
    tls: Mutex<ServerTls>,
}

/// State shared by all sessions of the port.
#[derive(Debug)]
struct Opener {
    config: Configuration,
    /// Whether the relay serves plain TCP even in `peer` mode without access control.
    relays_tcp: bool,
    /// The session between the nodes.
    nodes: Arc<ZenohSession>,
    files: open_files::Shares,
    gateway: Option<Arc<Gateway>>,
    /// The session that was opened last.
    latest: Mutex<Weak<ZenohSession>>,
    /// The captured keys that the rules of the next session cover.
    captured: Mutex<CapturedKeys>,
    new_router: Arc<Notify>,
}

/// A session and the resources that must live as long as it is open.
#[derive(Debug)]
struct Opened {
    session: Arc<ZenohSession>,
    guard: Option<Guard>,
    _roles: Option<Box<dyn Declaration>>,
}

/// A node without neighbors does not give up sessions for the relay, unless it is told to.
fn lacks_files_for_relay(config: &Configuration) -> bool {
    let configured =
        config.zenoh_settings().get("transport/unicast/max_sessions").and_then(|most| most.as_u64());
    config.client_port.relay_tcp.is_none()
        && !config.has_neighbors()
        && !open_files::suffice_for_relay(configured, &config.http)
}

impl ClientPort {
    /// Opens the port; `nodes` is the session between the nodes. `inherited` is the certificate of the node that this one
    /// replaces. A listener that fails is then tried again later, as after a reload.
    pub(crate) async fn open(
        config: &Configuration,
        access: Option<Access>,
        inherited: Option<ServerTls>,
        nodes: Arc<ZenohSession>,
    ) -> anyhow::Result<Self> {
        let is_restart = inherited.is_some();
        let tls = match inherited {
            Some(tls) => tls,
            None => ServerTls::read(&config.client_session_with(config.fixed_roles.listeners.keys()))?,
        };
        let credentials = Credentials { access, tls };
        let captured = Mutex::new(CapturedKeys::of(config, &ClusterMap::default()));
        let lacks_files = lacks_files_for_relay(config);
        let mut opener = Opener {
            config: config.clone(),
            relays_tcp: config.relays_tcp() && !lacks_files,
            nodes,
            files: Default::default(),
            gateway: None,
            latest: Mutex::default(),
            captured,
            new_router: Arc::default(),
        };
        let options = opener.options(&credentials);
        let unrelayed = options.unrelayed_listeners(opener.relays_tcp);
        let is_relayed = !config.fixed_roles.listeners.is_empty() || unrelayed.len() < options.listen.len();
        if !unrelayed.is_empty() && config.needs_relay() && config.client_port.relay_tcp != Some(false) {
            let cause = match (relay::is_available(), lacks_files) {
                (false, _) => "no local socket can be created",
                (true, true) => {
                    "it would lower the session limit; raise the open file limit, or set zenoh.relay_tcp"
                }
                (true, false) => "their zenoh settings",
            };
            let ports: Vec<_> = unrelayed.iter().filter_map(|endpoint| endpoint.split('#').next()).collect();
            tracing::warn!(
                ?ports,
                cause,
                "client ports bypass the relay, so a slow client can delay the others, and the puts of a peer can reach \
                 another collection after an outage"
            );
        }
        opener.files = open_files::raise_limit(is_relayed, &config.http);
        let options = opener.options(&credentials);
        if is_relayed || credentials.access.is_some() || options.mode == Mode::Router {
            let backlog_bytes = config.backlog_budget(MemoryLimit::of_this_process().as_ref());
            let gateway = Gateway::protecting(&options, backlog_bytes, opener.relays_tcp).await;
            opener.gateway =
                Some(Arc::new(gateway.context("failed to open the client session (zenoh.listen)")?));
        }
        let mut endpoints = Endpoints::default();
        let problems = opener.apply(&mut endpoints, &credentials).await;
        anyhow::ensure!(is_restart || problems.is_empty(), problems.join("; "));
        let opened = opener
            .open(options, &credentials, None)
            .await
            .context("failed to open the client session (zenoh.listen)")?;
        let dialer = opener.open_dialer(&credentials).await?;
        let endpoint = ClientEndpoint::new(opened.session.clone(), dialer.clone().map(|dialer| dialer as _));
        endpoint.set_delegated(credentials.delegated_collections());
        endpoint.set_gateway(opener.gateway.as_ref());
        endpoint.set_locators(opener.attach(&opened));
        opened.session.await_peers().await;
        let (access, tls) =
            (watch::Sender::new(credentials.access.clone()), Mutex::new(credentials.tls.clone()));
        let installed = tokio::sync::Mutex::new((credentials, Some(opened)));
        let endpoints = tokio::sync::Mutex::new(endpoints);
        let port = ClientPort {
            opener,
            endpoint,
            dialer,
            dialed: Default::default(),
            endpoints,
            installed,
            access,
            tls,
        };
        port.set_dialed(BTreeSet::new()).await;
        Ok(port)
    }

    /// Returns the users and roles, which are `None` without access control.
    pub(crate) fn access(&self) -> watch::Receiver<Option<Access>> {
        self.access.subscribe()
    }

    /// Returns the certificates in effect.
    pub(crate) fn tls(&self) -> ServerTls {
        self.tls.lock().unpoisoned().clone()
    }

    /// Returns the number of file descriptors that are left for the HTTP port.
    pub(crate) fn http_files(&self) -> u64 {
        self.opener.files.http
    }

    pub(crate) fn endpoint(&self) -> Arc<ClientEndpoint> {
        self.endpoint.clone()
    }

    /// Returns the zenoh sessions that serve clients. Never waits for one of them.
    pub(crate) fn sessions(&self) -> Vec<Arc<ZenohSession>> {
        self.opener.latest.lock().unpoisoned().upgrade().into_iter().chain(self.dialer.clone()).collect()
    }

    /// Sets the client ports of other nodes to which this node connects, and reconnects whenever a connection is
    /// lost.
    async fn set_dialed(&self, wanted: BTreeSet<String>) {
        if let Some(gateway) = self.opener.gateway_to_nodes() {
            let mut all = BTreeSet::from_iter(self.opener.config.client_session().connect);
            all.extend(wanted.iter().cloned());
            if self.endpoint.closed().is_some() && !self.endpoint.is_only_routing() {
                all.clear();
            }
            self.endpoints.lock().await.dial(gateway, Remote::Node, all);
        }
        let installed = self.installed.lock().await;
        let session = match &*installed {
            (Credentials { access: Some(_), .. }, _) => self.dialer.as_ref(),
            (_, opened) => opened.as_ref().map(|opened| &opened.session),
        };
        let Some(session) = session.filter(|_| self.endpoint.closed().is_none()) else { return };
        let mut dialed = self.dialed.lock().await;
        for endpoint in dialed.difference(&wanted) {
            tracing::info!(endpoint, "no longer connecting to the former client port of another node");
            session.stop_dialing(endpoint).await;
        }
        for endpoint in wanted.difference(&dialed) {
            tracing::info!(endpoint, "connecting to the client port of another node");
            session.dial(endpoint.clone()).await;
        }
        *dialed = wanted;
    }

    /// Closes the ports of the gateway, after the session has closed. Blocks for less than a second.
    pub(crate) fn close(&self) {
        self.opener.gateway.iter().for_each(|gateway| gateway.close());
    }

    /// Applies changes to the settings returned by `load`, and to the files that they reference. Never
    /// completes.
    ///
    /// A change takes effect once two consecutive polls see it, because a file may be read while it is being
    /// written.
    #[inline(never)]
    pub(crate) fn follow<'a>(&'a self, load: LoadAccess, status: &'a AccessStatus) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (mut previous, mut problems) = (None, Vec::new());
            let mut schedule = ReloadSchedule::new(&status.reloads);
            loop {
                let installed = self.installed.lock().await.0.clone();
                let unopened = self.opener.apply(&mut *self.endpoints.lock().await, &installed).await;
                status.publish(self.report(&installed, [problems.clone(), unopened].concat()));
                schedule.tick().await;
                let (load, config) = (load.clone(), self.opener.config.clone());
                let seen = tokio::task::spawn_blocking(move || installed.reload(load(), &config)).await.ok();
                if let Some((credentials, found)) = seen.clone().filter(|_| seen == previous) {
                    problems = found;
                    if let Err(error) = self.install(credentials, status).await {
                        problems.push(format!("not installed: {error:#}"));
                    }
                }
                previous = seen;
            }
        })
    }

    /// Keeps the access rules in line with the captures in the records, until the system shard stops.
    pub(crate) async fn follow_captures(
        &self,
        mut records: watch::Receiver<Arc<ClusterMap>>,
        status: &AccessStatus,
    ) {
        loop {
            let captured = CapturedKeys::of(&self.opener.config, &records.borrow_and_update());
            {
                let (installed, opened) = &mut *self.installed.lock().await;
                let before =
                    std::mem::replace(&mut *self.opener.captured.lock().unpoisoned(), captured.clone());
                if installed.access.is_some() && before != captured {
                    self.replace_session(opened, installed, "captured keys", status).await;
                }
            }
            if records.changed().await.is_err() {
                return;
            }
        }
    }

    /// Opens the next session once the node has left the client network, if it goes on routing.
    pub(crate) async fn follow_departure(&self, status: &AccessStatus) {
        self.endpoint.began_routing.notified().await;
        let (installed, opened) = &mut *self.installed.lock().await;
        self.replace_session(opened, installed, "the served keys", status).await;
    }

    /// In router mode, repeats the queryables whenever another router has connected.
    pub(crate) async fn follow_routers(self: Arc<Self>) {
        if !self.opener.is_router() {
            return;
        }
        loop {
            self.opener.new_router.notified().await;
            tokio::time::sleep(ROUTER_DELAY).await;
            let _not_replaced = self.installed.lock().await;
            let endpoint = self.endpoint.clone();
            // An error means that the runtime is shutting down.
            let _ = tokio::task::spawn_blocking(move || endpoint.repeat_queryables()).await;
        }
    }

    fn report(&self, credentials: &Credentials, problems: Vec<String>) -> AccessReport {
        let failures = self.opener.gateway.as_deref().map(Gateway::failures).unwrap_or_default();
        AccessReport { problems, certificate_expires: credentials.tls.expires(), failures }
    }

    /// Installs new credentials. On error, nothing has changed.
    async fn install(&self, next: Credentials, status: &AccessStatus) -> anyhow::Result<()> {
        let (installed, opened) = &mut *self.installed.lock().await;
        if next == *installed {
            return Ok(());
        }
        let options = self.opener.options(&next);
        if let Some(gateway) = &self.opener.gateway {
            gateway.configure(&options)?;
        }
        self.tls.lock().unpoisoned().clone_from(&next.tls);
        if next.access != installed.access {
            self.access.send_replace(next.access.clone());
            let ports =
                next.access.iter().flat_map(|access| self.opener.config.fixed_role_ports(access.options()));
            ports.for_each(|port| port.log());
        }
        let is_encrypted = |endpoint: &&String| endpoint.starts_with("tls/") || endpoint.starts_with("quic/");
        let zenoh_has_certificate =
            options.unrelayed_listeners(self.opener.relays_tcp).iter().any(is_encrypted);
        if next.access == installed.access
            && next.tls.has_authorities_of(&installed.tls)
            && !zenoh_has_certificate
        {
            tracing::info!("installed a new certificate");
        } else {
            self.replace_session(opened, &next, "users, roles or certificates", status).await;
        }
        *installed = next;
        Ok(())
    }

    /// Closes the old session first, even if the new one fails to open: a revoked user must not stay
    /// connected.
    async fn replace_session(
        &self,
        opened: &mut Option<Opened>,
        next: &Credentials,
        changed: &str,
        status: &AccessStatus,
    ) {
        self.opener.gateway.iter().for_each(|gateway| gateway.detach());
        let session = self.endpoint.clone();
        if !tokio::task::spawn_blocking(move || session.pause()).await.unwrap_or(false) {
            // The node is shutting down, or has left the client network.
            return;
        }
        *opened = None;
        self.endpoint.set_delegated(next.delegated_collections());
        tracing::info!("{changed} changed; clients must reconnect");
        while opened.is_none() {
            match self.resume(next).await {
                Ok(resumed) => *opened = Some(resumed),
                Err(error) => {
                    status.publish(
                        self.report(next, vec![format!("failed to open the client session: {error:#}")]),
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn resume(&self, credentials: &Credentials) -> anyhow::Result<Opened> {
        let mut options = self.opener.options(credentials);
        if options.mode == Mode::Router && !self.opener.config.zenoh.config.contains_key("id") {
            options.set("id", self.opener.nodes.replacement_id().into());
        }
        // The connections of the old session may hold one of zenoh's own ports for some seconds.
        let retry = json!({"period_init_ms": 50, "period_max_ms": 200, "period_increase_factor": 2});
        options.set("listen", json!({"timeout_ms": -1, "exit_on_failure": false, "retry": retry}));
        let opened = self.opener.open(options, credentials, self.endpoint.closed()).await?;
        let (session, next) = (self.endpoint.clone(), opened.session.clone());
        tokio::task::spawn_blocking(move || session.resume(next)).await??;
        self.endpoint.set_locators(self.opener.attach(&opened));
        // With access control, the dialer or the gateway makes these connections, and is never replaced.
        if credentials.access.is_none() {
            for endpoint in self.dialed.lock().await.iter() {
                opened.session.dial(endpoint.clone()).await;
            }
        }
        Ok(opened)
    }
}

impl Opener {
    /// Returns the gateway, if it dials other nodes.
    fn gateway_to_nodes(&self) -> Option<&Gateway> {
        let is_wanted = self.config.access.is_some() && self.is_router() || self.config.splices_peers();
        self.gateway.as_deref().filter(|_| is_wanted)
    }

    fn is_router(&self) -> bool {
        self.config.zenoh.mode == ZenohMode::Router
    }

    /// Opens and closes the endpoints with fixed roles, and returns the problems.
    async fn apply(&self, endpoints: &mut Endpoints, credentials: &Credentials) -> Vec<String> {
        match (&self.gateway, &credentials.access) {
            (Some(gateway), Some(access)) => endpoints.apply(gateway, access.options()).await,
            _ => Vec::new(),
        }
    }

    fn options(&self, credentials: &Credentials) -> SessionOptions {
        let mut options = SessionOptions { sessions: self.files.sessions, ..self.config.client_session() };
        options.config.entry("id").or_insert_with(|| self.nodes.follower_id().into());
        options.identities = credentials.access.iter().flat_map(Access::identities).cloned().collect();
        credentials.tls.apply_to(&mut options);
        options
    }

    /// `left` is the reason why the node has left the client network, if it has.
    async fn open(
        &self,
        mut options: SessionOptions,
        credentials: &Credentials,
        left: Option<&str>,
    ) -> anyhow::Result<Opened> {
        let access = credentials.access.as_ref();
        let captured = self.captured.lock().unpoisoned().clone();
        let guard = access.map(|access| access.guard(&mut options, &self.config, &captured)).transpose()?;
        if let Some(rules) = options.config.get_mut("access_control").filter(|_| left.is_some()) {
            deny_forwarding(rules, &self.config.cluster.root);
        }
        let session = ZenohSession::open_behind(self.gateway.as_deref(), &options, "client").await?;
        *self.latest.lock().unpoisoned() = Arc::downgrade(&session);
        session.notify_of_routers(self.new_router.clone());
        match access {
            Some(_) if !self.is_router() => self.nodes.lead_both(&session, None),
            _ => self.nodes.lead(&session),
        }
        let roles = access
            .map(|access| access.serve_roles(&*session as &dyn Session, &self.config, &captured))
            .transpose()?;
        Ok(Opened { session, guard, _roles: roles })
    }

    async fn open_dialer(&self, credentials: &Credentials) -> anyhow::Result<Option<Arc<ZenohSession>>> {
        let options = credentials.access.as_ref().and_then(|access| access.dialer(&self.config));
        let Some(mut options) = options.filter(|_| !self.is_router()) else {
            return Ok(None);
        };
        options.set("id", self.nodes.dialer_id().into());
        let dialer = ZenohSession::open(&options, "others")
            .await
            .context("failed to open the session to other nodes")?;
        anyhow::ensure!(
            dialer.locators().is_empty(),
            "the session to other nodes must not listen: it enforces no rules"
        );
        self.nodes.lead(&dialer);
        Ok(Some(dialer))
    }

    /// Starts to accept clients, and returns the bound endpoints.
    fn attach(&self, opened: &Opened) -> Vec<String> {
        let mut endpoints = opened.session.locators();
        if let Some(gateway) = &self.gateway {
            opened
                .session
                .attach_with(gateway, opened.guard.as_ref().map(Guard::admission).unwrap_or_default());
            endpoints.extend_from_slice(gateway.locators());
        }
        tracing::info!(endpoints = endpoints.join(" "), "listening for clients");
        endpoints
    }
}
