//! Runs the `sync` and `mirror` sections of the configuration. No problem ends one of them, or the node.

mod sessions;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use odgm_node_mirror::driver::Driver;
use odgm_node_mirror::mirror::{self, Options, Plan};
use odgm_node_mirror::presence::Presence;
use odgm_node_mirror::problem::{Problem, Side};
use odgm_node_mirror::status::{State, Status};
use odgm_node_mirror::stored::MIRROR_STATE;
use odgm_node_mirror::sync::{Job, Rules};
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::fleet;
use odgm_transport::Session;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::sessions::Sessions;
use super::probe::Probe;
use crate::config::remote::Remote;
use crate::config::{Configuration, MirrorOptions, SyncOptions};
use crate::context::activity::Activity;
use crate::reports::mirrors::Mirror;

/// The time between the checks of a mirror for missed changes, and the delay after a failure.
const INTERVAL: Duration = Duration::from_secs(10);
const LOCK_TTL: Duration = Duration::from_secs(20);
/// The time to live of the lock of a subset's mirror, and the time between its renewals, which cross a robot's link.
const ROBOT_LOCK: (Duration, Duration) = (Duration::from_secs(45), Duration::from_secs(30));
/// Interval at which the status is published.
const REPORT: Duration = Duration::from_secs(1);
/// Time for a sync to release its lock, which otherwise expires.
const GRACE: Duration = Duration::from_secs(1);

/// The thread of the syncs, whose futures are not `Send`. It has its own runtime, which may outlive the caller's.
#[derive(Debug)]
pub(super) struct Syncs {
    thread: JoinHandle<()>,
    stop: DropGuard,
}

/// A configuration that a program has built may never have been validated.
pub(super) fn validate(config: &Configuration) -> anyhow::Result<()> {
    if let Some((key, problem)) = config.problems_of_copies().first() {
        anyhow::bail!("{key} {problem}");
    }
    Ok(())
}

impl Syncs {
    /// Runs the syncs, if any, once the node is ready. They must have passed [`validate`].
    pub(super) fn start(
        config: &Configuration,
        node: Probe,
        session: Arc<dyn Session>,
        activity: Arc<Activity>,
    ) -> anyhow::Result<Option<Self>> {
        if config.sync.is_empty() && config.mirror.is_empty() {
            return Ok(None);
        }
        let local = GridClient::new(session, ClientOptions::under(&config.cluster.root)?);
        let config = config.clone();
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("sync")
            .enable_all()
            .build()?;
        let thread =
            std::thread::Builder::new().name("sync".to_owned()).stack_size(8 << 20).spawn(move || {
                if runtime.block_on(stop.run_until_cancelled(node.ready())).is_some() {
                    let host = Host {
                        name: &config.node.name,
                        local,
                        sessions: Sessions::default(),
                        activity,
                        stop,
                    };
                    let syncs = join_all(config.sync.iter().map(|options| Box::pin(host.sync(options))));
                    let mirrors =
                        join_all(config.mirror.iter().map(|options| Box::pin(host.mirror(options))));
                    runtime.block_on(join(syncs, mirrors));
                }
                // Closing a session can block while the site is unreachable.
                runtime.shutdown_background();
            })?;
        Ok(Some(Syncs { thread, stop: guard }))
    }

    pub(super) async fn stop(self) {
        drop(self.stop);
        // The panic hook has already reported a panic.
        let _ = tokio::task::spawn_blocking(|| self.thread.join()).await;
    }
}

/// The node, as its syncs and mirrors see it.
struct Host<'a> {
    name: &'a str,
    local: GridClient,
    sessions: Sessions,
    activity: Arc<Activity>,
    stop: CancellationToken,
}

impl Host<'_> {
    async fn sync(&self, options: &SyncOptions) {
        let driver = Driver {
            interval: fleet::INTERVAL,
            lock_ttl: LOCK_TTL,
            stop: self.stop.clone(),
            node: Some(self.name.to_owned()),
            ..Driver::default()
        };
        let rules = Rules { prefer: options.prefer, direction: options.direction };
        let job = Job::new(&name(&options.collection), Some(&options.objects), rules, &driver, None);
        let shown =
            Mirror { is_sync: true, ..described(&options.collection, &options.objects, &options.connect) };
        let attempt = async |site: &GridClient| job.attempt(&self.local, site).await;
        tokio::select! {
            () = self.run(&driver, (options.remote(), Side::Site), shown, attempt) => {}
            () = job.attend(&self.local) => {}
        }
    }

    async fn mirror(&self, options: &MirrorOptions) {
        let mut shown = described(&options.collection, options.prefix(), &options.connect);
        let target = format!("{} at {}", options.target(), shown.peer.unwrap_or_default());
        shown.peer = Some(target.clone());
        let is_robot = !options.prefix().is_empty();
        // The lock lasts two request timeouts, so that one slow transfer cannot lose it.
        let longest_transfer = (options.timeout.duration() * 2).min(Duration::from_secs(1200));
        let lock_ttl = longest_transfer.max(if is_robot { ROBOT_LOCK.0 } else { LOCK_TTL });
        let driver = Driver {
            interval: INTERVAL,
            lock_ttl,
            lock_renewal: is_robot.then(|| ROBOT_LOCK.1.max(lock_ttl / 3)),
            stop: self.stop.clone(),
            node: Some(self.name.to_owned()),
            presence: Presence::of_mirror(target),
            ..Driver::default()
        };
        let mirrored = Options {
            collection: name(&options.collection),
            target: name(options.target()),
            positions: name(MIRROR_STATE),
            objects: options.objects.clone(),
            keep_deleted: options.keep_deleted,
            overwrite: false,
            standby: options.standby,
        };
        let plan = Plan::new(&format!("node {}", self.name), &mirrored, &driver);
        let attempt = async |target: &GridClient| mirror::attempt(&self.local, target, &plan).await;
        tokio::select! {
            () = self.run(&driver, (options.remote(), Side::Target), shown, attempt) => {}
            () = plan.attend(&self.local) => {}
        }
    }

    async fn run(
        &self,
        driver: &Driver,
        (remote, side): (Remote, Side),
        shown: Mirror,
        work: impl AsyncFn(&GridClient) -> Result<(), Problem>,
    ) {
        let attempt = async || {
            let Some(other) = self.stop.run_until_cancelled(self.sessions.join(&remote)).await else {
                return Ok(());
            };
            let other = other.map_err(|error| side.not_connected(error))?;
            let ended = work(&other.client).await;
            other.leave().await;
            ended
        };
        let persist = async {
            while let Err(error) = driver.persist(&attempt).await {
                driver.status.wait_because(error.to_string());
                self.stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
            }
        };
        tokio::select! {
            () = persist => {}
            () = publish(shown, &driver.status, &self.activity) => {}
            () = async { self.stop.cancelled().await; tokio::time::sleep(GRACE).await } => {}
        }
    }
}

fn name(collection: &str) -> CollectionName {
    CollectionName::parse(collection).expect("the configuration was validated")
}

fn described(collection: &str, objects: &str, connect: &[String]) -> Mirror {
    // The settings after the address may include keys.
    let addresses = Vec::from_iter(connect.iter().filter_map(|text| text.split(['#', '?']).next()));
    Mirror {
        collection: collection.to_owned(),
        objects: Some(objects.to_owned()),
        peer: Some(addresses.join(", ")),
        ..Mirror::default()
    }
}

/// Shows the status in the log, the metrics and the console. Never returns.
async fn publish(described: Mirror, status: &Status, activity: &Activity) {
    let collection = &described.collection;
    let objects = &described.objects.clone().unwrap_or_default();
    let kind = if described.is_sync { "sync" } else { "mirror" };
    let mut labels = vec![("collection", collection.clone()), ("objects", objects.clone())];
    labels.extend(described.peer.clone().filter(|_| !described.is_sync).map(|target| ("target", target)));
    let started = Instant::now();
    let mut shown = (State::Connecting, None);
    loop {
        let summary = status.summary();
        let lag = summary.lag_ms.map_or_else(|| started.elapsed(), Duration::from_millis);
        if described.is_sync {
            metrics::gauge!("odgm_sync_lag_seconds", &labels).set(lag);
            metrics::counter!("odgm_sync_conflicts_total", &labels).absolute(summary.conflicts.unwrap_or(0));
        } else {
            metrics::gauge!("odgm_outgoing_mirror_lag_seconds", &labels).set(lag);
        }
        activity.report_sync(Mirror {
            problem: summary.problem.clone(),
            state: summary.state.name().to_owned(),
            lag_ms: summary.lag_ms,
            changes_behind: summary.changes_behind,
            ..described.clone()
        });
        for note in status.take_notes() {
            tracing::info!(collection, objects, "{kind}: {note}");
        }
        let now = (summary.state, summary.problem);
        match &now {
            _ if now == shown => {}
            (_, Some(problem)) => tracing::warn!(collection, objects, problem, "{kind} is waiting"),
            (state, None) => tracing::info!(collection, objects, ?state, "{kind} is running"),
        }
        shown = now;
        odgm_transport::uptime::pause(REPORT).await;
    }
}
