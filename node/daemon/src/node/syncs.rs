//! Runs the `sync` section of the configuration. No problem of a sync ends it, or the node.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_node_mirror::driver::{Driver, close};
use odgm_node_mirror::problem::{Error, Side};
use odgm_node_mirror::status::{State, Status};
use odgm_node_mirror::sync::Job;
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::{Session, endpoint};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::probe::Probe;
use crate::config::{Configuration, SyncOptions};
use crate::context::activity::Activity;
use crate::reports::mirrors::Mirror;

/// The time between checks for missed changes, which is also the delay after a failure.
const INTERVAL: Duration = Duration::from_secs(10);
const LOCK_TTL: Duration = Duration::from_secs(20);
/// Interval at which the status is published.
const REPORT: Duration = Duration::from_secs(1);
/// Time for a sync to release its lock, which otherwise expires, and for zenoh to report its own timeout.
const GRACE: Duration = Duration::from_secs(1);

/// The thread of the syncs, whose futures are not `Send`. It has its own runtime, which may outlive the caller's.
#[derive(Debug)]
pub(super) struct Syncs {
    thread: JoinHandle<()>,
    stop: DropGuard,
}

/// A configuration that a program has built may never have been validated.
pub(super) fn validate(config: &Configuration) -> anyhow::Result<()> {
    for (n, sync) in config.sync.iter().enumerate() {
        if let Some((key, problem)) = sync.problems(&config.sync[..n], &config.collections).next() {
            anyhow::bail!("sync.{n}.{key} {problem}");
        }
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
        if config.sync.is_empty() {
            return Ok(None);
        }
        let local = GridClient::new(session, ClientOptions::under(&config.cluster.root)?);
        let syncs = config.sync.clone();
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
                    runtime.block_on(join_all(syncs.iter().map(|sync| run(sync, &local, &activity, &stop))));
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

async fn run(options: &SyncOptions, local: &GridClient, activity: &Activity, stop: &CancellationToken) {
    let collection = CollectionName::parse(&options.collection).expect("the name is valid");
    let driver = Driver { interval: INTERVAL, lock_ttl: LOCK_TTL, stop: stop.clone(), ..Driver::default() };
    let job = Job::new(&collection, Some(&options.objects), options.prefer, &driver, None);
    let attempt = async || {
        let Some(site) = stop.run_until_cancelled(connect(options)).await else { return Ok(()) };
        let site = site.map_err(|error| Side::Site.not_connected(error))?;
        let ended = job.attempt(local, &site).await;
        close(site).await;
        ended
    };
    let persist = async {
        while let Err(error) = driver.persist(&attempt).await {
            driver.status.wait_because(error.to_string());
            stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
        }
    };
    tokio::select! {
        () = persist => {}
        () = publish(options, &driver.status, activity) => {}
        () = async { stop.cancelled().await; tokio::time::sleep(GRACE).await } => {}
    }
}

/// Reads the files of the login each time, because they may be installed or replaced while the node runs.
async fn connect(options: &SyncOptions) -> Result<GridClient, Error> {
    let SyncOptions { connect, root, user, password_file, cacert, cert, key, .. } = options.clone();
    let password = password_file.map(|file| match std::fs::read_to_string(&file) {
        Ok(text) => Ok(text.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) => Err(Error::Settings(format!("password_file {}: {error}", file.display()))),
    });
    let login =
        Login { user: user.zip(password.transpose()?), authorities: cacert, certificate: cert.zip(key) };
    let deadline = options.timeout.duration();
    let endpoints = connect.iter().flat_map(|text| endpoint::complete(text)).collect();
    let session =
        SessionOptions { connect_timeout: Some(deadline), ..SessionOptions::client(endpoints).login(&login) };
    session.validate().map_err(|error| Error::Settings(error.to_string()))?;
    let client = ClientOptions { deadline, ..ClientOptions::under(&root).expect("the root is valid") };
    let opened = tokio::time::timeout(deadline + GRACE, GridClient::open(&session, client)).await;
    opened.unwrap_or(Err(odgm_transport::Error::Timeout(deadline))).map_err(|error| match error {
        odgm_transport::Error::Credentials(problem) => Error::Settings(problem),
        odgm_transport::Error::Rejected(cause) => Error::Stopped(cause),
        error => Error::Unreachable(error.to_string()),
    })
}

/// Shows the status in the log, the metrics and the console. Never returns.
async fn publish(options: &SyncOptions, status: &Status, activity: &Activity) {
    let SyncOptions { collection, objects, connect, .. } = options;
    // The settings after the address may include keys.
    let addresses = Vec::from_iter(connect.iter().filter_map(|text| text.split(['#', '?']).next()));
    let labels = [("collection", collection.clone()), ("objects", objects.clone())];
    let started = Instant::now();
    let mut shown = (State::Connecting, None);
    loop {
        let summary = status.summary();
        let lag = summary.lag_ms.map_or_else(|| started.elapsed(), Duration::from_millis);
        metrics::gauge!("odgm_sync_lag_seconds", &labels).set(lag);
        metrics::counter!("odgm_sync_conflicts_total", &labels).absolute(summary.conflicts.unwrap_or(0));
        activity.report_sync(Mirror {
            is_sync: true,
            collection: collection.clone(),
            objects: Some(objects.clone()),
            peer: Some(addresses.join(", ")),
            problem: summary.problem.clone(),
            state: serde_json::json!(summary.state).as_str().unwrap_or_default().to_owned(),
            lag_ms: summary.lag_ms,
            changes_behind: summary.changes_behind,
            age_ms: 0,
        });
        for note in status.take_notes() {
            tracing::info!(collection, objects, "sync: {note}");
        }
        let now = (summary.state, summary.problem);
        match &now {
            _ if now == shown => {}
            (_, Some(problem)) => tracing::warn!(collection, objects, problem, "sync is waiting"),
            (state, None) => tracing::info!(collection, objects, ?state, "sync is running"),
        }
        shown = now;
        tokio::time::sleep(REPORT).await;
    }
}
