//! The keys that a replica declares on the clients' session, depending on its role.
//!
//! | role | declared |
//! |---|---|
//! | serving | data, `@cmd` and `@ev` (queries, advanced subscribers' too), data (puts), the liveliness token |
//! | leaderless for two election timeouts | data, `@cmd` and `@ev`, to reply `UNAVAILABLE` |
//! | any, until it stops, unless it is quarantined | `@near` |
//!
//! A replica whose [mode](crate::state::Mode) hides it from clients declares nothing.
//!
//! Declaring may block on the network, so it never runs on zenoh's receiving threads or on the runtime's
//! threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odgm_transport::session::{Declaration, QueryHandler, SampleHandler};
use odgm_transport::{KeyExpr, Session};
use openraft_rt::{Instant as _, Select2};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::budget::{Budget, Limits, mode_changed};
use super::events::EventManager;
use super::intake::Intake;
use super::metrics::ShardMetrics;
use crate::protocol::{Plane, ReplyEncoder};
use crate::replication::{Role, ShardState};
use crate::runtime::Runtime;

type Declared = Vec<Box<dyn Declaration>>;

/// The keys that are declared in addition to `@near`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeclaredKeys {
    /// No keys: another replica is serving.
    None,
    /// All keys.
    Serving,
    /// Data, `@cmd` and `@ev`, to reply that no replica is serving.
    Refusing,
}

/// Declares and undeclares the keys of a replica as its role changes.
#[derive(Clone)]
pub(super) struct KeyDeclarations {
    pub(super) encoder: Arc<ReplyEncoder>,
    pub(super) session: Arc<dyn Session>,
    pub(super) state: Arc<dyn ShardState>,
    pub(super) intake: Arc<Intake>,
    pub(super) budget: Arc<Budget>,
    pub(super) limits: watch::Receiver<Limits>,
    pub(super) events: Arc<EventManager>,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) election_timeout: Duration,
    /// Whether data, `@cmd` and `@ev` are declared.
    pub(super) answers: Arc<AtomicBool>,
}

impl KeyDeclarations {
    /// Runs until `stop` is cancelled or the replica stops. All keys are undeclared on return.
    pub(super) async fn run<R: Runtime>(self, stop: CancellationToken) {
        let refusal_delay = self.election_timeout * 2;
        let (mut status, mut limits) = (self.state.status(), self.limits.clone());
        let (mut near, mut answering, mut serving) = (Declared::new(), Declared::new(), Declared::new());
        let mut leaderless_since: Option<R::Instant> = None;
        let mut may_refuse = false;
        loop {
            let role = status.borrow_and_update().role;
            let mode = limits.borrow().mode;
            let is_hidden = status.borrow().is_quarantined() || !mode.is_visible();
            if role == Role::Leaderless {
                leaderless_since.get_or_insert_with(R::Instant::now);
            } else {
                leaderless_since = None;
            }
            let waited = leaderless_since.map(|since| since.elapsed());
            let is_overdue = waited >= Some(refusal_delay);
            may_refuse = may_refuse
                || role != Role::Leaderless
                || (is_overdue && self.budget.admits_refuser(R::uptime()));
            let wanted = match role {
                Role::Serving if !is_hidden => DeclaredKeys::Serving,
                Role::Leaderless if is_overdue && may_refuse && !is_hidden => DeclaredKeys::Refusing,
                Role::Serving | Role::Following | Role::Leaderless => DeclaredKeys::None,
                Role::Stopped => break,
            };
            if is_hidden {
                undeclare::<R>(&mut near).await;
            } else if near.is_empty() {
                near = self.declare::<R>(Self::declare_near).await;
            }
            if wanted != DeclaredKeys::Serving {
                self.stop_serving::<R>(&mut serving).await;
            }
            match wanted {
                DeclaredKeys::None => undeclare::<R>(&mut answering).await,
                DeclaredKeys::Serving | DeclaredKeys::Refusing if answering.is_empty() => {
                    // Set before the first command is accepted, so that every acknowledged change has an
                    // event.
                    self.events.set_serving(wanted == DeclaredKeys::Serving);
                    answering = self.declare::<R>(Self::declare_answering).await;
                }
                DeclaredKeys::Serving | DeclaredKeys::Refusing => {}
            }
            if wanted == DeclaredKeys::Serving && serving.is_empty() {
                self.events.set_serving(true);
                serving = self.declare::<R>(Self::declare_serving).await;
                // An old and a new partition with the same number share the gauge.
                self.metrics.serving.increment(f64::from(!serving.is_empty()));
            }
            self.answers.store(!answering.is_empty(), Ordering::Relaxed);
            let failed = (near.is_empty() && !is_hidden)
                || (wanted != DeclaredKeys::None && answering.is_empty())
                || (wanted == DeclaredKeys::Serving && serving.is_empty());
            let retry_after = if failed || (is_overdue && !may_refuse) {
                Some(self.election_timeout)
            } else {
                waited.and_then(|waited| refusal_delay.checked_sub(waited)).filter(|left| !left.is_zero())
            };
            let changed = async {
                match retry_after {
                    Some(pause) => R::timeout(pause, status.changed()).await.unwrap_or(Ok(())),
                    None => status.changed().await,
                }
            };
            let changed = R::select2(changed, mode_changed(&mut limits, mode));
            if let None | Some(Select2::First(Err(_))) = stop.run_until_cancelled(changed).await {
                break;
            }
        }
        self.stop_serving::<R>(&mut serving).await;
        answering.append(&mut near);
        undeclare::<R>(&mut answering).await;
        self.answers.store(false, Ordering::Relaxed);
    }

    /// Declares a set of keys off the runtime's threads. If one declaration fails, none is kept.
    async fn declare<R: Runtime>(&self, what: fn(&Self) -> odgm_transport::Result<Declared>) -> Declared {
        let this = self.clone();
        match R::blocking(move || what(&this)).await {
            Ok(declared) => declared,
            Err(error) => {
                tracing::warn!(shard = ?self.encoder.shard(), %error, "failed to declare shard keys");
                Declared::new()
            }
        }
    }

    async fn stop_serving<R: Runtime>(&self, serving: &mut Declared) {
        self.events.set_serving(false);
        self.metrics.serving.decrement(f64::from(!serving.is_empty()));
        undeclare::<R>(serving).await;
    }

    fn declare_near(&self) -> odgm_transport::Result<Declared> {
        Ok(vec![self.session.serve(&self.all_keys(Plane::Near), true, self.queries(Plane::Near))?])
    }

    fn declare_answering(&self) -> odgm_transport::Result<Declared> {
        let serve = |plane| self.session.serve(&self.all_keys(plane), false, self.queries(plane));
        Ok(vec![serve(Plane::Command)?, serve(Plane::Data)?, serve(Plane::Event)?])
    }

    fn declare_serving(&self) -> odgm_transport::Result<Declared> {
        let intake = self.intake.clone();
        let samples: SampleHandler = Arc::new(move |sample| intake.offer_sample(sample));
        let shard = self.encoder.shard();
        let intake = self.intake.clone();
        let caches: QueryHandler = Arc::new(move |query| intake.offer_cache(query));
        let cache = self.encoder.keys().cache(&shard.collection, shard.partition, self.encoder.clock());
        Ok(vec![
            self.session.subscribe(&self.all_keys(Plane::Data), samples)?,
            self.session.serve(&cache, false, caches)?,
            self.session.announce(&self.encoder.keys().live_shard(&shard.collection, shard.partition))?,
        ])
    }

    fn all_keys(&self, plane: Plane) -> KeyExpr<'static> {
        let shard = self.encoder.shard();
        self.encoder.keys().shard(plane, &shard.collection, shard.partition)
    }

    fn queries(&self, plane: Plane) -> QueryHandler {
        let intake = self.intake.clone();
        Arc::new(move |query| intake.offer_query(plane, query))
    }
}

async fn undeclare<R: Runtime>(declared: &mut Declared) {
    let declared = std::mem::take(declared);
    if !declared.is_empty() {
        R::blocking(move || drop(declared)).await;
    }
}
