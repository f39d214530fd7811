//! A node: starts its components in order and stops them in reverse order. Each phase logs a line before it
//! begins, at the debug level unless it can take long.
//!
//! [`Node::start`] opens the storage, the cluster session and the client session, and verifies that no other
//! process runs with this node id. It then returns, and a background task waits until this node is a cluster
//! member, starts the system shard, and starts the shards that the records assign to this node. A node that
//! is waiting for its cluster is live but not ready.

mod handler;
mod probe;
mod restart;
mod synced;
mod syncs;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::runtime::{CoreRuntime, Runtime as _};
use odgm_storage::composite::is_damage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::cores::Cores;
use odgm_transport::link::{LinkOptions, Links, PeerId};
use odgm_transport::secrets::Secrets;
use odgm_transport::timer::BoxFuture;
use odgm_transport::zenoh::ZenohSession;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

pub use self::probe::Probe;
use self::restart::Inherited;
pub use self::restart::Restart;
use self::syncs::Syncs;
use crate::admin::{self, auto_join, configured_collections, meta};
use crate::clients::access::Access;
use crate::clients::port::{ClientPort, LoadAccess, discovery};
use crate::clients::watchdog;
use crate::config::{Configuration, NodeConfig, ReloadedAccess};
use crate::consistency::background;
use crate::context::NodeContext;
use crate::directory::identity::{Identity, Membership};
use crate::directory::installation;
use crate::directory::vote_promise::VotePromise;
use crate::disk::{salvage, space, storage_health};
use crate::fleet;
pub use crate::health::checks::Check;
use crate::health::snapshot::NodeSnapshot;
use crate::health::{checks, status};
use crate::health::{queries, sampling, tick};
pub use crate::member::Failure;
use crate::member::Member;
use crate::member::leadership;
use crate::member::system::{SYSTEM_GROUP, SystemShard};
use crate::membership::survey::presence::Presence;
use crate::membership::{bootstrap, names};
use crate::membership::{removal, survey};
use crate::peers::connections;
use crate::process::tasks::Tasks;
use crate::process::telemetry;
use crate::repartition;
use crate::shards::full_followers;
use crate::shards::{self, leader_balance, reconfigure, restore};
use crate::stopped::unattended;

/// How long a process that is about to exit waits for its sessions to close.
const CLOSE_BEFORE_EXIT: Duration = Duration::from_secs(1);

/// A running node.
#[derive(Debug)]
pub struct Node {
    context: Arc<NodeContext>,
    cluster: Arc<dyn Session>,
    port: Arc<ClientPort>,
    tasks: Tasks,
    syncs: Option<Syncs>,
    /// The configuration of the start, with the collections that were last accepted.
    accepted: Mutex<Configuration>,
    secrets: Secrets,
}

impl Node {
    /// Opens the storage and both sessions, and starts joining the cluster. Returns before the node is ready.
    ///
    /// # Errors
    /// Fails if the data directory is in use, damaged or a copy of a running node's directory, or if a port
    /// is in use.
    pub async fn start(config: NodeConfig) -> anyhow::Result<Node> {
        Node::start_with(config.into()).await
    }

    /// Like [`Node::start`], but accepts all settings. The syncs begin when the node is ready.
    ///
    /// # Errors
    /// Fails like [`Node::start`], or if a sync is invalid.
    pub async fn start_with(config: Configuration) -> anyhow::Result<Node> {
        Node::start_boxed(config, None).await
    }

    /// Starts the node that replaces a stopped one. Wait for [`Restart::released`] first.
    ///
    /// # Errors
    /// Fails like [`Node::start_with`].
    pub async fn start_again(restart: Restart) -> anyhow::Result<Node> {
        Node::start_boxed(restart.config, Some(restart.inherited)).await
    }

    /// A future is compiled in each crate that awaits it. The box keeps the tasks of the node in this crate.
    #[inline(never)]
    fn start_boxed(
        config: Configuration,
        inherited: Option<Inherited>,
    ) -> BoxFuture<'static, anyhow::Result<Node>> {
        Box::pin(Node::open(config, inherited))
    }

    async fn open(config: Configuration, inherited: Option<Inherited>) -> anyhow::Result<Node> {
        // The syncs of a restart have passed this, with the collections of the first start.
        if inherited.is_none() {
            syncs::validate(&config)?;
        }
        let cores = Cores::start().context("failed to start the core threads")?;
        config.zenoh_ports().iter().for_each(|port| port.log());
        let (secrets, access, tls) = match inherited {
            Some(Inherited { secrets, access, tls }) => (secrets, access, Some(tls)),
            None => {
                let secrets = config.read_secrets()?;
                let access = Access::read(&config, &secrets)?;
                (secrets, access, None)
            }
        };
        let count = secrets.all().count();
        if count > 1 {
            tracing::info!(
                count,
                "multiple cluster secrets configured: signing with the first, accepting all"
            );
        }

        tracing::info!(dir = %config.node.data_dir.display(), "opening the storage");
        let opening = config.clone();
        let stores = tokio::task::spawn_blocking(move || unattended::open_stores(&opening))
            .await
            .context("opening the storage")??;
        let stores = Arc::new(stores);
        let is_new = Identity::read(&stores.dir)?.is_none();
        let identity = Identity::open(&stores.disk, &stores.dir)?;
        if identity.membership.is_none() {
            installation::note(&stores.disk, &stores.dir, &config.node.installation)?;
        }
        let node = identity.node;
        let promise = VotePromise::open(&stores.disk, &stores.dir, config.raft.election.max.duration())?;

        tracing::debug!("opening the cluster session");
        let options = match &access {
            Some(access) => access.between_nodes(config.cluster_session())?,
            None => config.cluster_session(),
        };
        let options = if config.splices_peers() { options.marked_for_splicing() } else { options };
        let options = if is_new { options.without_waiting() } else { options };
        let nodes = ZenohSession::open(&options, "cluster")
            .await
            .context("failed to open the cluster session (cluster.listen)")?;
        tracing::debug!(endpoints = nodes.locators().join(" "), "listening for other nodes");
        let cluster: Arc<dyn Session> = nodes.clone();

        tracing::debug!(%node, "checking for other processes with this node id");
        let epoch = new_epoch();
        let mut presence = Presence::open(&cluster, &config.cluster.name, node, epoch, secrets.clone())?;
        // An id that was created just now has no duplicate.
        let listen =
            if is_new || config.cluster.peers.is_empty() { Duration::ZERO } else { survey::OBSERVATION };
        // The client port stays closed meanwhile, so that the clients of a duplicate try their next endpoint.
        presence.admit(listen).await?;

        tracing::debug!("opening the client session");
        let opening = Instant::now();
        let port = Arc::new(ClientPort::open(&config, access, tls, nodes.clone()).await?);
        // Opening waits for slow links, behind which an existing directory may have its original.
        let opened = if is_new { opening } else { Instant::now() };

        let mut options =
            LinkOptions::new(config.cluster.name.clone(), PeerId(node.0), config.node.name.clone(), epoch);
        options.secrets = secrets.clone();
        let links = Links::open(cluster.clone(), Arc::new(cores), options)?;
        let member = Arc::new(Member::new(config, links, nodes.id()));
        let context =
            Arc::new(NodeContext::new(member, stores, identity, port.endpoint(), promise.earlier())?);
        let router = Arc::downgrade(&context.disk.mst_router);
        nodes.hold_peers_while(move || {
            router.upgrade().is_some_and(|router| router.is_draining(odgm_transport::uptime::now()))
        });
        let member = Arc::downgrade(&context.member);
        nodes.probe_nodes_while(move || member.upgrade().is_some_and(|member| member.may_have_mute_peers()));
        watchdog::start(&context.member, &port).context("failed to start the watchdog")?;
        let tasks = Tasks::default();
        tasks.spawn(handler::serve(context.clone(), handler::receive(&context)));
        let is_announced = Arc::new(AtomicBool::new(false));
        tasks.spawn(tick::run(context.clone(), is_announced.clone()));
        spawn_monitors(&context, &tasks, presence);
        tasks.spawn(context.member.stop.clone().run_until_cancelled_owned(promise.lower_when_expired()));
        let reopening =
            connections::follow(context.member.links.clone(), context.member.liveness.clone(), nodes);
        tasks.spawn(context.member.stop.clone().run_until_cancelled_owned(reopening));
        tasks.spawn(context.member.stop.clone().run_until_cancelled_owned(port.clone().follow_routers()));
        let dialing = discovery::dial_peers(context.member.clone(), port.clone());
        tasks.spawn(context.member.stop.clone().run_until_cancelled_owned(dialing));
        tasks.spawn(join_cluster(context.clone(), port.clone(), tasks.clone(), is_announced, opened));
        let accepted = Mutex::new(context.member.config.clone());
        let mut node = Node { context, cluster, port, tasks, syncs: None, accepted, secrets };
        let activity = node.context.activity.clone();
        match Syncs::start(&node.context.member.config, node.probe(), node.local_session(), activity) {
            Ok(syncs) => node.syncs = syncs,
            Err(error) => {
                node.context.member.fail(Failure::Start(format!("failed to start the syncs: {error}")))
            }
        }
        Ok(node)
    }

    /// Completes when the node is ready and every shard with a replica on this node is being served.
    ///
    /// # Errors
    /// Fails if the node fails before it is ready.
    pub async fn ready(&self) -> Result<(), Failure> {
        tokio::select! {
            biased;
            () = self.probe().ready() => Ok(()),
            failure = self.failed() => Err(failure),
        }
    }

    /// Checks whether the node can serve requests. Never contacts a quorum.
    ///
    /// # Errors
    /// Returns one line for each reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), Vec<String>> {
        let reasons = checks::reasons(&NodeSnapshot::take(&self.context));
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Returns a session for a client inside this process, to which no access control applies.
    pub fn local_session(&self) -> Arc<dyn Session> {
        Arc::new(crate::clients::local_session::LocalSession(self.context.clients.clone()))
    }

    /// Returns the status of the node, its shards and its storage layers.
    pub fn status(&self) -> serde_json::Value {
        status::status(&self.context)
    }

    /// Reloads the `access` section from the result of `load`, along with the password and certificate files.
    /// When users, roles or passwords change, clients are disconnected and log in again. The rest of the
    /// configuration takes effect at the next start. Never completes; [`Node::status`] reports what could not
    /// be applied.
    pub async fn follow_access(&self, load: impl Fn() -> anyhow::Result<NodeConfig> + Send + Sync + 'static) {
        self.follow_access_with(move || load().map(Configuration::from)).await;
    }

    /// Like [`Node::follow_access`], but accepts all settings.
    pub async fn follow_access_with(
        &self,
        load: impl Fn() -> anyhow::Result<Configuration> + Send + Sync + 'static,
    ) {
        let invalid = |error: anyhow::Error| ReloadedAccess::invalid(None, vec![format!("{error:#}")]);
        self.reload_access(Arc::new(move || load().map_or_else(invalid, ReloadedAccess::valid))).await;
    }

    /// Like `follow_access`, but also applies the usable part of an invalid configuration.
    pub async fn reload_access(&self, load: LoadAccess) {
        self.port.follow(load, &self.context.access).await;
    }

    /// Applies what has changed in the `collections` of a configuration. Errors become a problem in the status.
    pub fn apply_collections(&self, config: Result<&Configuration, &crate::config::ConfigErrors>) {
        if let Ok(config) = config {
            self.accepted.lock().unpoisoned().adopt_collections(config);
        }
        let described = config.map(|config| config.descriptions().into());
        let _ = self
            .context
            .member
            .described
            .send_replace(described.map_err(|errors| errors.to_string().replace('\n', "; ")));
    }

    /// Makes [`Node::follow_access`] and the HTTP server read their files now instead of within seconds.
    pub fn request_reload(&self) {
        self.context.access.reloads.send_replace(());
    }

    /// Returns an owned handle to the node's state, for the HTTP server.
    pub fn probe(&self) -> Probe {
        Probe { context: self.context.clone() }
    }

    /// Returns the shared state, and the users and roles in effect.
    pub(crate) fn parts(&self) -> (Arc<NodeContext>, watch::Receiver<Option<Access>>) {
        (self.context.clone(), self.port.access())
    }

    /// Returns the number of file descriptors that the HTTP port may use.
    pub(crate) fn http_files(&self) -> u64 {
        self.port.http_files()
    }

    /// Completes when the node has failed and must stop.
    pub async fn failed(&self) -> Failure {
        let mut failure = self.context.member.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await.map(|failed| failed.clone());
        failed.ok().flatten().unwrap_or_else(|| Failure::Start("the node has stopped".into()))
    }

    /// Whether the node failed only because it must rebuild its copy of the cluster records, or salvage a replica.
    /// If so, call [`Node::prepare_restart`], stop it, and call [`Node::start_again`].
    pub fn needs_restart(&self) -> bool {
        let has_failed = matches!(*self.context.member.failure.borrow(), Some(Failure::Start(_)));
        let is_forked = self.context.host.volume.recovery().discard.contains(&SYSTEM_GROUP);
        has_failed && (is_forked || self.context.member.needs_restart.load(Ordering::Relaxed))
    }

    /// Keeps the settings in effect, including reloaded users, certificates and collections. Their files are no
    /// substitute: one may be half written, or hold an edit that the node has rejected.
    pub fn prepare_restart(&self) -> Restart {
        let (mut config, access) =
            (self.accepted.lock().unpoisoned().clone(), self.port.access().borrow().clone());
        if let Some(access) = &access {
            config.set_access_section(access.options().clone());
        }
        Restart {
            config,
            inherited: Inherited { secrets: self.secrets.clone(), access, tls: self.port.tls() },
        }
    }

    /// Transfers leadership, closes the shards, syncs and closes the log, and leaves the cluster.
    pub async fn stop(self) {
        self.stop_within(Duration::MAX).await;
    }

    /// Like `stop`, for a process that is about to exit, which closes its sockets anyway. zenoh closes a
    /// session only after its connection attempts have timed out, which takes seconds if other nodes have
    /// stopped at the same time.
    pub async fn stop_before_exit(self) {
        self.stop_within(CLOSE_BEFORE_EXIT).await;
    }

    /// `closing` limits only the wait for the sessions.
    #[inline(never)]
    fn stop_within(mut self, closing: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Some(syncs) = self.syncs.take() {
                syncs.stop().await;
            }
            self.context.host.stores.storage.stop_waiting();
            let failed = self.context.member.failure.borrow().is_some();
            if !failed {
                Box::pin(self.context.admin.fleet.flush()).await;
                tracing::info!("transferring leadership to other nodes");
                leadership::transfer_all_leadership(&self.context.member, &self.context.host.supervisor)
                    .await;
            }

            tracing::info!("closing the shards");
            self.context.member.stop.cancel();
            self.context.member.shards.close().await;
            self.tasks.wait().await;
            // These replicas were still starting.
            self.context.member.shards.close().await;
            if let Some(system) = self.context.member.system() {
                system.raft.close().await;
            }
            if !failed {
                self.context.host.volume.flush::<CoreRuntime>().await;
            }

            tracing::info!("closing the log and the sessions");
            let Node { context, cluster, port, .. } = self;
            let client = context.host.client.clone();
            let closed = tokio::task::spawn_blocking(move || {
                if !failed && let Err(error) = context.host.stores.log.close() {
                    tracing::error!(%error, "failed to close the log cleanly");
                }
                if failed
                    && let Err(error) = context.host.stores.storage.verify_failed_replicas_at_next_open()
                {
                    tracing::warn!(%error, "failed to mark the failed replicas for verification");
                }
                context.member.links.close();
            });
            if let Err(error) = closed.await {
                tracing::error!(%error, "shutdown task failed");
            }
            let close = |session: Arc<dyn Session>| {
                if let Err(error) = session.close() {
                    tracing::debug!(%error, "failed to close a session");
                }
            };
            let sessions = tokio::task::spawn_blocking(move || {
                close(client);
                port.close();
                close(cluster);
            });
            if tokio::time::timeout(closing, sessions).await.is_err() {
                tracing::info!("timed out closing the sessions; not waiting for them");
            }
            let _ = tokio::task::spawn_blocking(telemetry::flush_log).await;
        })
    }
}

/// Returns a unique number for this start of the node. Later starts have greater numbers, provided that the
/// clock is correct. Like node ids, it has 63 bits.
fn new_epoch() -> u64 {
    const RANDOM: u64 = (1 << 20) - 1;
    (CoreRuntime::wall_clock() >> 1) & !RANDOM | (Uuid::new_v4().as_u128() as u64) & RANDOM
}

/// Starts the monitoring tasks, which run whether or not the node is a member.
fn spawn_monitors(context: &Arc<NodeContext>, tasks: &Tasks, presence: Presence) {
    let NodeContext { member, host, .. } = &**context;
    tasks.spawn(removal::watch(member.clone(), host.stores.clone()));
    tasks.spawn(survey::watch(context.survey.clone(), presence));
    tasks.spawn(restore::watch(host.clone()));
    tasks.spawn(storage_health::watch(member.clone(), host.stores.clone()));
    tasks.spawn(salvage::watch(member.clone(), host.stores.clone(), host.supervisor.clone()));
    tasks.spawn(space::watch(context.disk.clone()));
    tasks.spawn(full_followers::follow(context.disk.clone()));
    let (supervisor, stop) = (host.supervisor.clone(), member.stop.clone());
    tasks.spawn(odgm_shard_server::start::supervision(supervisor, stop));
    let root = &member.config.cluster.root;
    let ticks = member.liveness.clone().measure_delays::<CoreRuntime>(host.client.clone(), root);
    tasks.spawn(member.stop.clone().run_until_cancelled_owned(ticks));
    tasks.spawn(sampling::watch(host.clone(), context.activity.clone()));
    tasks.spawn(queries::serve(context.clone()));
    let node = member.clone();
    let has_collection = move |name: &str| {
        CollectionName::parse(name).is_ok_and(|name| node.records().collections.contains_key(&name))
    };
    tasks.spawn(
        member.stop.clone().run_until_cancelled_owned(telemetry::keep_series(Arc::new(has_collection))),
    );
}

/// The second half of startup: from cluster membership to running shards.
async fn join_cluster(
    context: Arc<NodeContext>,
    port: Arc<ClientPort>,
    tasks: Tasks,
    is_announced: Arc<AtomicBool>,
    opened: Instant,
) {
    let NodeContext { member, host, .. } = &*context;
    let joining = member.stop.run_until_cancelled(start_system_shard(&context, &tasks, opened));
    let (membership, system) = match joining.await {
        None => return,
        Some(Ok(joined)) => joined,
        Some(Err(error)) => return fail_to_join(&context, &error).await,
    };
    let (following, stop) = (system.clone(), member.stop.clone());
    tasks.spawn(async move { stop.run_until_cancelled(following.follow()).await });
    tasks.spawn(reconfigure::follow(member.clone(), SYSTEM_GROUP, system.raft.clone(), member.stop.clone()));
    tasks.spawn(restore::watch_for_fork(host.clone(), system.raft.clone(), member.stop.clone()));
    let (node, records) = (context.clone(), system.map());
    tasks.spawn(async move {
        let following = async {
            tokio::join!(port.follow_captures(records, &node.access), port.follow_departure(&node.access))
        };
        node.member.stop.run_until_cancelled(Box::pin(following)).await
    });

    let initial = membership.initial_members.clone();
    tasks.spawn(bootstrap::write_first_records(system.clone(), initial, member.stop.clone()));

    tracing::debug!("checking for other clusters with the same root on the client network");
    let announced = survey::announce(&context.survey, membership.cluster, opened).await;
    tasks.spawn(survey::keep_announced(context.survey.clone(), announced));

    tracing::debug!("starting the shards and serving clients");
    tasks.spawn(shards::follow(host.clone()));
    tasks.spawn(repartition::follow(context.admin.repartitions.clone()));
    tasks.spawn(repartition::driver::follow(context.admin.repartitions.clone()));
    tasks.spawn(system.clone().keep_flushed(member.stop.clone()));
    tasks.spawn(leader_balance::follow(member.clone()));
    tasks.spawn(background::follow(host.consistency.clone()));
    tasks.spawn(background::expire_reports(host.consistency.clone()));
    tasks.spawn(
        member.stop.clone().run_until_cancelled_owned(configured_collections::follow(context.admin.clone())),
    );
    tasks.spawn(admin::serve(context.admin.clone()));
    let reports = fleet::serve(context.admin.fleet.clone(), context.clients.clone());
    tasks.spawn(member.stop.clone().run_until_cancelled_owned(reports));
    tasks.spawn(member.stop.clone().run_until_cancelled_owned(synced::serve(context.clone())));
    tasks.spawn(auto_join::follow(context.admin.clone()));
    tasks.spawn(member.stop.clone().run_until_cancelled_owned(admin::zones::follow(context.admin.clone())));
    tasks.spawn(meta::serve(member.clone(), host.volume.clone(), host.client.clone()));
    is_announced.store(true, Ordering::Relaxed);
    tasks.spawn(bootstrap::follow_new_members(member.clone(), system.clone(), membership.cluster));
    tasks.spawn(names::follow(member.clone(), system));
}

/// Stops a node whose system shard did not start.
async fn fail_to_join(context: &NodeContext, error: &anyhow::Error) {
    let (stores, mut reason) = (&context.host.stores, format!("{error:#}"));
    if context.host.supervisor.condition(SYSTEM_GROUP).needs_source()
        || error.downcast_ref().is_some_and(is_damage)
    {
        if salvage::request(&context.member, stores, vec![SYSTEM_GROUP]).await {
            return;
        }
        reason += &format!(": run `{}`", salvage::repair_command(&stores.dir));
    }
    context.member.fail(Failure::Start(reason));
}

async fn start_system_shard(
    context: &NodeContext,
    tasks: &Tasks,
    opened: Instant,
) -> anyhow::Result<(Membership, Arc<SystemShard>)> {
    let NodeContext { member, host, .. } = context;
    tracing::debug!("waiting until this node is a member of a cluster");
    bootstrap::wait_for_membership(&member.config, &member.links, &host.stores, &host.enrolment, opened)
        .await?;
    let membership =
        host.enrolment.membership().borrow().clone().context("membership is missing after it was granted")?;
    member.links.set_cluster(membership.cluster);
    let (member, founded) = (member.clone(), membership.clone());
    tasks.spawn(async move {
        let notifying = bootstrap::notify_initial_members(&member.links, member.node, &founded);
        member.stop.run_until_cancelled(notifying).await
    });

    tracing::debug!(cluster = %membership.cluster, "starting the system shard");
    restore::before_system_shard(host).await?;
    let system = restore::start_system_shard(host, &membership).await?;
    Ok((membership, system))
}
