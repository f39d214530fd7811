//! The keys that a replica declares on the clients' session, depending on its role.
//!
//! | role | declared |
//! |---|---|
//! | serving | data, `@cmd` and `@ev` (queries, advanced subscribers' too), data (puts), the liveliness token |
//! | [standing by](super::handover) to serve | data, `@cmd` and `@ev`, data (puts) |
//! | [yielding](ShardState::is_yielding) | data (puts) |
//! | leaderless for two election timeouts | data, `@cmd` and `@ev`, to reply `UNAVAILABLE` |
//! | any, until it stops, unless it is [withdrawn](ShardState::is_withdrawn) | [`@near`](super::near) |
//!
//! The queryables of its captures accompany data, `@cmd` and `@ev`. A replica whose [mode](crate::state::Mode) hides it from clients declares nothing.
//!
//! Declaring may block on the network, so it never runs on zenoh's receiving threads or on the runtime's
//! threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odgm_shard_protocol::protocol::{Plane, ReplyEncoder};
use odgm_transport::session::{Declaration, QueryHandler, SampleHandler};
use odgm_transport::{KeyExpr, Session};
use openraft_rt::{Instant as _, Select2};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::budget::{Budget, Limits, mode_changed};
use super::events::EventManager;

use super::intake::Intake;
use super::metrics::ShardMetrics;
use crate::replication::{MaintainedBy, Role, ShardState};
use crate::runtime::Runtime;

type Declared = Vec<Box<dyn Declaration>>;
/// The queryables of a replica's captures, each key before its cache.
pub(super) type CapturedKeys = Vec<(KeyExpr<'static>, QueryHandler)>;

/// The keys that are declared in addition to `@near`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeclaredKeys {
    /// No keys: another replica is serving.
    None,
    /// All keys.
    Serving,
    /// Data, `@cmd` and `@ev`, to reply that no replica is serving.
    Refusing,
    /// Data, `@cmd`, `@ev` and the subscriber, to hold the requests during a transfer.
    Standby,
    /// The subscriber alone.
    Yielding,
}

/// The declarations of a replica.
#[derive(Default)]
struct Declarations {
    near: Declared,
    answering: Declared,
    captured: Declared,
    samples: Declared,
    serving: Declared,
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
    pub(super) captured: watch::Receiver<CapturedKeys>,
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
        let mut captured = self.captured.clone();
        let mut declared = Declarations::default();
        let mut leaderless_since: Option<R::Instant> = None;
        let mut may_refuse = false;
        loop {
            let (role, term) = {
                let status = status.borrow_and_update();
                (status.role, status.term)
            };
            let mode = limits.borrow().mode;
            let is_hidden = self.state.is_withdrawn() || !mode.is_visible();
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
            // Held requests are released only below, once their changes get events.
            if role != Role::Serving {
                self.intake.observe(term, false, R::uptime());
            }
            let stands_by = self.intake.handover().stands_by();
            let wanted = match role {
                Role::Serving if !is_hidden => DeclaredKeys::Serving,
                Role::Following | Role::Leaderless if stands_by && !is_hidden => DeclaredKeys::Standby,
                Role::Following if self.state.is_yielding() && !is_hidden => DeclaredKeys::Yielding,
                Role::Leaderless if is_overdue && may_refuse && !is_hidden => DeclaredKeys::Refusing,
                Role::Serving | Role::Following | Role::Leaderless => DeclaredKeys::None,
                Role::Stopped => break,
            };
            if captured.borrow_and_update().has_changed() {
                undeclare::<R>(&mut declared.captured).await;
            }
            let failed = !self.update::<R>(&mut declared, wanted, is_hidden).await;
            if role == Role::Serving {
                // Without terms, no other replica can have served between the predecessor and this one.
                let begins_term =
                    stands_by && self.state.capabilities().maintained_by == MaintainedBy::EachReplica;
                self.intake.observe(term + u64::from(begins_term), true, R::uptime());
            }
            let retry_after = if failed || (is_overdue && !may_refuse) {
                Some(self.election_timeout)
            } else {
                waited.and_then(|waited| refusal_delay.checked_sub(waited)).filter(|left| !left.is_zero())
            };
            let handover_left =
                self.intake.handover().deadline().map(|until| until.saturating_sub(R::uptime()));
            let retry_after = retry_after.into_iter().chain(handover_left).min();
            let changed = async {
                match retry_after {
                    Some(pause) => R::timeout(pause, status.changed()).await.unwrap_or(Ok(())),
                    None => status.changed().await,
                }
            };
            let captures_changed = async {
                match captured.changed().await {
                    Ok(()) => captured.mark_changed(),
                    Err(_) => std::future::pending().await,
                }
            };
            let keys_changed = R::select2(self.intake.handover_changed.notified(), captures_changed);
            let changed = R::select2(changed, R::select2(mode_changed(&mut limits, mode), keys_changed));
            if let None | Some(Select2::First(Err(_))) = stop.run_until_cancelled(changed).await {
                break;
            }
        }
        self.update::<R>(&mut declared, DeclaredKeys::None, true).await;
    }

    /// Returns `false` if a declaration failed.
    async fn update<R: Runtime>(
        &self,
        declared: &mut Declarations,
        wanted: DeclaredKeys,
        is_hidden: bool,
    ) -> bool {
        let serves = wanted == DeclaredKeys::Serving;
        // Set before the first command is accepted, so that every acknowledged change has an event.
        self.events.set_serving(serves);
        let was_serving = !declared.serving.is_empty();
        // The cache goes first. A zenoh 1.10 router panics if a key that it never received is withdrawn while it knows a
        // longer one (`res_hat` in net/routing/hat/router).
        if !serves {
            undeclare::<R>(&mut declared.serving).await;
        }
        let answers = !matches!(wanted, DeclaredKeys::None | DeclaredKeys::Yielding);
        let takes_puts = !matches!(wanted, DeclaredKeys::None | DeclaredKeys::Refusing);
        let captures = !self.captured.borrow().is_empty();
        let sets: [(_, _, fn(&Self) -> _); 5] = [
            (&mut declared.answering, answers, Self::declare_answering),
            (&mut declared.captured, answers && captures, Self::declare_captured),
            (&mut declared.samples, takes_puts, Self::declare_samples),
            (&mut declared.serving, serves, Self::declare_serving),
            (&mut declared.near, !is_hidden, Self::declare_near),
        ];
        let mut is_complete = true;
        for (set, is_wanted, declare) in sets {
            if !is_wanted {
                undeclare::<R>(set).await;
            } else if set.is_empty() {
                *set = self.declare::<R>(declare).await;
                is_complete &= !set.is_empty();
            }
        }
        // An old and a new partition with the same number share the gauge.
        self.metrics.serving.increment(f64::from(!declared.serving.is_empty()) - f64::from(was_serving));
        self.answers.store(!declared.answering.is_empty(), Ordering::Relaxed);
        is_complete
    }

    /// Declares a set of keys off the runtime's threads. If one declaration fails, none is kept.
    async fn declare<R: Runtime>(&self, what: fn(&Self) -> odgm_transport::Result<Declared>) -> Declared {
        let this = self.clone();
        match R::blocking_on_network(move || what(&this)).await {
            Ok(declared) => declared,
            Err(error) => {
                tracing::warn!(shard = ?self.encoder.shard(), %error, "failed to declare shard keys");
                Declared::new()
            }
        }
    }

    fn declare_near(&self) -> odgm_transport::Result<Declared> {
        let (keys, shard) = (self.encoder.keys(), self.encoder.shard());
        Ok(vec![self.budget.near.serve(&self.session, keys, shard, self.queries(Plane::Near))?])
    }

    fn declare_answering(&self) -> odgm_transport::Result<Declared> {
        let serve = |plane| self.session.serve(&self.all_keys(plane), false, self.queries(plane));
        Ok(vec![serve(Plane::Command)?, serve(Plane::Data)?, serve(Plane::Event)?])
    }

    fn declare_captured(&self) -> odgm_transport::Result<Declared> {
        let captured = self.captured.borrow().clone();
        // Not complete: each partition has only some of the keys.
        let declared = captured.into_iter().map(|(keys, handler)| self.session.serve(&keys, false, handler));
        // The caches are withdrawn first, as in `update`.
        Ok(declared.collect::<odgm_transport::Result<Declared>>()?.into_iter().rev().collect())
    }

    fn declare_samples(&self) -> odgm_transport::Result<Declared> {
        let intake = self.intake.clone();
        let samples: SampleHandler = Arc::new(move |sample| intake.offer_sample(sample));
        Ok(vec![self.session.subscribe(&self.all_keys(Plane::Data), samples)?])
    }

    fn declare_serving(&self) -> odgm_transport::Result<Declared> {
        let shard = self.encoder.shard();
        let intake = self.intake.clone();
        let caches: QueryHandler = Arc::new(move |query| intake.offer_cache(query));
        let cache = self.encoder.keys().cache(&shard.collection, shard.partition, self.encoder.clock());
        let intake = self.intake.clone();
        Ok(vec![
            self.budget.serving.add(shard, Arc::new(move |plane, parts| intake.offer_parts(plane, parts))),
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
        R::blocking_on_network(move || drop(declared)).await;
    }
}
