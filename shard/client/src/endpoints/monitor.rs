//! The task that runs the checks of a session, and moves it.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::redact::without_private_keys;
use odgm_transport::session::Call;
use odgm_transport::timer::BoxFuture;
use odgm_transport::{Result, Session};
use tokio::time::{MissedTickBehavior, sleep};

use super::dial::{self, Connection, Dial, RUNTIME};
use super::probe;
use super::session::MovingSession;
use crate::failover::{CHECK_TIMEOUT, Check, Failover, OVERDUE, PROBE_INTERVAL, Step};

/// Interval at which the connection, the pending requests and the checks are polled.
const TICK: Duration = Duration::from_millis(25);
/// Maximum number of partitions that are checked at a time.
const MAX_CHECKS: usize = 64;
/// The connections among which a client of a Service chooses, including its own.
const SERVICE_CONNECTIONS: usize = 5;

/// Returns whether a client runs in Kubernetes with one endpoint, at which each connection may reach another node.
pub(crate) fn may_be_service(options: &SessionOptions) -> bool {
    (options.mode, options.connect.len()) == (Mode::Client, 1)
        && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        && options.settings().get("id").is_none()
}

/// Connects to the first endpoint that responds. The session is monitored until it is closed or dropped.
#[inline(never)]
pub(crate) fn open<'a>(
    options: &'a SessionOptions,
    root: &'a str,
) -> BoxFuture<'a, Result<Arc<MovingSession>>> {
    Box::pin(async move {
        options.validate()?;
        let (endpoint, connection) = dial::first(options).await?;
        let session = Arc::new(MovingSession::new(connection));
        let connect = match options.connect.as_slice() {
            [service] => vec![service.clone(); SERVICE_CONNECTIONS],
            several => several.to_vec(),
        };
        let monitor = Monitor {
            session: Arc::downgrade(&session),
            options: SessionOptions { connect, ..options.clone() },
            root: root.to_owned(),
            started: Instant::now(),
            failover: Mutex::new(Failover::new(endpoint)),
            spares: Mutex::default(),
        };
        RUNTIME.spawn(monitor.run());
        Ok(session)
    })
}

struct Monitor {
    session: Weak<MovingSession>,
    options: SessionOptions,
    root: String,
    started: Instant,
    failover: Mutex<Failover>,
    /// One more connection to each endpoint, including the current one, and when they were last needed.
    spares: Mutex<Option<(Vec<Dial>, Instant)>>,
}

impl Monitor {
    async fn run(self) -> Option<()> {
        loop {
            let next = self.await_move().await?;
            *self.spares.lock().unpoisoned() = None;
            let endpoint = without_private_keys(&self.options.connect[self.endpoint()]);
            tracing::info!(endpoint, "moving to another endpoint");
            let session = self.session.upgrade()?;
            tokio::task::spawn_blocking(move || session.move_to(next)).await.ok()?;
        }
    }

    /// Returns the next connection, or `None` when the session is closed.
    async fn await_move(&self) -> Option<Arc<Connection>> {
        let (mut checks, mut subjects) = (FuturesUnordered::new(), HashSet::<String>::new());
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some((subject, next)) = checks.next() => {
                    if let Some(next) = next {
                        return Some(next);
                    }
                    subjects.remove::<String>(&subject);
                    continue;
                }
                _ = ticks.tick() => {}
            }
            let session = self.session.upgrade()?;
            let current = session.current().ok()?;
            if current.connections() == 0
                && let Some((endpoint, next)) = self.endpoints().find_map(|at| Some((at, self.spare(at)?)))
            {
                *self.failover.lock().unpoisoned() = Failover::new(endpoint);
                return Some(next);
            }
            self.spares.lock().unpoisoned().take_if(|(_, needed)| needed.elapsed() > CHECK_TIMEOUT);
            session.registry.offer_due(|key| {
                let subject = probe::subject(&self.root, key.as_str());
                let starts = subjects.len() < MAX_CHECKS && !subjects.contains(subject);
                if starts {
                    let check = self.check(current.clone(), probe::for_key(&self.root, key));
                    let subject = subject.to_owned();
                    subjects.insert(subject.clone());
                    checks.push(async move { (subject, check.await) });
                }
                starts
            });
        }
    }

    /// Returns the connection to move to, if any.
    async fn check(&self, current: Arc<Connection>, probe: Call) -> Option<Arc<Connection>> {
        let next = tokio::select! {
            next = self.compare(&current, probe) => next,
            () = self.congested(&current) => None,
        };
        if next.is_none() {
            // Limits the rate of checks when many requests are slow.
            sleep(OVERDUE).await;
        }
        next
    }

    /// Sends probes until the rule decides.
    async fn compare(&self, current: &Arc<Connection>, probe: Call) -> Option<Arc<Connection>> {
        let (own, mut check) = (self.endpoint(), Check::new(self.started.elapsed()));
        let mut probes = FuturesUnordered::new();
        // When and on which connection each endpoint was last probed.
        let mut probed: Vec<Option<(Duration, Arc<Connection>)>> = vec![None; self.endpoints().len()];
        loop {
            let now = self.started.elapsed();
            let endpoints = match self.failover.lock().unpoisoned().step(&check, now) {
                Step::Stay => return None,
                Step::Move(endpoint) => return probed.swap_remove(endpoint).map(|(_, next)| next),
                Step::ProbeCurrent => own..own + 1,
                Step::ProbeAll => self.endpoints(),
            };
            for endpoint in endpoints {
                if probed[endpoint].as_ref().is_none_or(|(sent, _)| now >= *sent + PROBE_INTERVAL)
                    && let Some(connection) =
                        if endpoint == own { Some(current.clone()) } else { self.spare(endpoint) }
                {
                    probed[endpoint] = Some((now, connection.clone()));
                    let served = probe::served(connection, probe.clone());
                    probes.push(async move { served.await.map(|()| (endpoint, now)) });
                }
            }
            tokio::select! {
                biased;
                Some(Some((endpoint, sent))) = probes.next() => check.served(endpoint, sent, self.started.elapsed()),
                () = sleep(TICK) => {}
            }
        }
    }

    /// Completes when the node replies on a second connection much sooner than on the current one. Probes then wait
    /// behind a large transfer, which a move would only start again.
    async fn congested(&self, current: &Arc<Connection>) {
        loop {
            sleep(TICK).await;
            let own = self.endpoint();
            let second =
                self.spares.lock().unpoisoned().as_ref().and_then(|(dials, _)| dials[own].connection());
            let Some(second) = second else { continue };
            let two_pings = async {
                for _ in 0..2 {
                    probe::ping(&second, &self.root).await?;
                    sleep(PROBE_INTERVAL / 2).await;
                }
                Some(())
            };
            tokio::select! {
                biased;
                _ = probe::ping(current, &self.root) => sleep(PROBE_INTERVAL).await,
                Some(()) = two_pings => return,
            }
        }
    }

    /// Returns the spare connection to an endpoint. The first call starts to connect to all.
    fn spare(&self, endpoint: usize) -> Option<Arc<Connection>> {
        let dial_all =
            || (self.endpoints().map(|at| Dial::start(&self.options, at)).collect(), Instant::now());
        let mut spares = self.spares.lock().unpoisoned();
        let (dials, needed) = spares.get_or_insert_with(dial_all);
        *needed = Instant::now();
        dials[endpoint].connection()
    }

    fn endpoint(&self) -> usize {
        self.failover.lock().unpoisoned().current()
    }

    fn endpoints(&self) -> std::ops::Range<usize> {
        0..self.options.connect.len()
    }
}
