//! Opens and closes sessions in the background, so that a silent endpoint delays no other.

use std::ops::Deref;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::options::SessionOptions;
use odgm_transport::redact::without_private_keys;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{Error, Result, Session};
use tokio::runtime::{Builder, Runtime};

/// Delay after which a new client also tries its next endpoint, as in RFC 8305.
const STAGGER: Duration = Duration::from_millis(250);
/// How long the other endpoints may take after one has rejected the client, and the delay before it is tried again.
const AFTER_REJECTION: Duration = Duration::from_secs(2);
/// Maximum duration of one attempt, which cannot be cancelled.
const ATTEMPT: Duration = Duration::from_secs(10);
/// Interval at which a new client polls its attempts.
const POLL: Duration = Duration::from_millis(1);

/// Runs the failover of all clients. Requests to a frozen node can block every thread of the program's own runtime.
pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(4096)
        .thread_name("failover")
        .enable_all()
        .build();
    runtime.expect("the process can start a thread")
});

/// A session with one endpoint. Dropping it never blocks.
#[derive(Debug)]
pub(super) struct Connection(Arc<ZenohSession>);

impl Deref for Connection {
    type Target = ZenohSession;

    fn deref(&self) -> &ZenohSession {
        &self.0
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Closing waits for the node, which may be frozen.
        let session = self.0.clone();
        RUNTIME.spawn_blocking(move || drop(session.close()));
    }
}

/// Connects to one endpoint until that succeeds or this is dropped.
pub(super) struct Dial(Arc<Mutex<Option<Result<Arc<Connection>>>>>);

impl Dial {
    pub(super) fn start(options: &SessionOptions, endpoint: usize) -> Self {
        let connect_timeout = Some(options.connect_timeout.unwrap_or(ATTEMPT).clamp(STAGGER, ATTEMPT));
        let connect = vec![options.connect[endpoint].clone()];
        let options = SessionOptions { connect, connect_timeout, ..options.clone() };
        let dial = Dial(Arc::default());
        let outcome = Arc::downgrade(&dial.0);
        RUNTIME.spawn(async move {
            while outcome.strong_count() > 0 {
                let opened = ZenohSession::open(&options, "client").await.map(|it| Arc::new(Connection(it)));
                let pause =
                    opened.as_ref().err().map(|it| if is_final(it) { AFTER_REJECTION } else { STAGGER });
                *outcome.upgrade()?.lock().unpoisoned() = Some(opened);
                tokio::time::sleep(pause?).await;
            }
            Some(())
        });
        dial
    }

    /// Returns the connection while it is established.
    pub(super) fn connection(&self) -> Option<Arc<Connection>> {
        self.0.lock().unpoisoned().clone()?.ok().filter(|connection| connection.connections() > 0)
    }

    fn error(&self) -> Option<Error> {
        self.0.lock().unpoisoned().clone()?.err()
    }
}

/// Returns the first endpoint that accepts a session, with that session.
pub(super) async fn first(options: &SessionOptions) -> Result<(usize, Arc<Connection>)> {
    let (started, count) = (Instant::now(), options.connect.len());
    if count == 1 {
        return Ok((0, Arc::new(Connection(ZenohSession::open(options, "client").await?))));
    }
    let mut timeout = options.connect_timeout.unwrap_or(ATTEMPT);
    let (stagger, mut dials) = (STAGGER.min(timeout / count as u32), Vec::new());
    loop {
        let elapsed = started.elapsed();
        if dials.len() < count && elapsed >= stagger * dials.len() as u32 {
            dials.push(Dial::start(options, dials.len()));
        }
        if let Some(opened) = (0..).zip(&dials).find_map(|(at, dial)| Some((at, dial.connection()?))) {
            return Ok(opened);
        }
        let rejections = Vec::from_iter(dials.iter().filter_map(Dial::error).filter(is_final));
        if !rejections.is_empty() {
            timeout = timeout.min(elapsed + AFTER_REJECTION);
        }
        if rejections.len() == count || elapsed >= timeout {
            let endpoints = Vec::from_iter(options.connect.iter().map(|it| without_private_keys(it)));
            let unreachable =
                Error::Session(format!("Unable to connect to any of [{}].", endpoints.join(", ")));
            return Err(rejections.into_iter().next().unwrap_or(unreachable));
        }
        tokio::time::sleep(POLL).await;
    }
}

fn is_final(error: &Error) -> bool {
    matches!(error, Error::Rejected(_) | Error::Credentials(_) | Error::Configuration(_))
}
