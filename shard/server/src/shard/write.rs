//! Writes: commands, which get a reply, and plain puts and deletes, which do not.
//!
//! No command sees an expired key, however far the cleanup lags, because deletes of the expired keys that it
//! names are proposed ahead of it. The state machine cannot do this alone: only the serving replica knows the
//! steps of log time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::{Code, CommandRequest, Plane, Refusal};
use odgm_transport::KeyExpr;
use odgm_transport::session::Query;
use odgm_transport::timer::BoxFuture;
use openraft_rt::Instant as _;

use super::budget::Ticket;
use super::handler::{Finished, RequestHandler};
use super::repeats::Attempt;
use super::traffic::{Kind, Phase, Stopwatch};
use super::wait::TimeLimits;
use super::{quota, refusal};
use crate::replication::just_resumed;
use crate::runtime::Runtime;
use crate::state::{self, CheckKind, Command, Condition, Due, ObjectView, Operation, Outcome, Upkeep};
use crate::{Error, Result};

/// Maximum number of entries deleted ahead of a command that tests whether their objects exist.
const EXPIRED_ENTRIES: usize = 10_000;

/// An admitted command.
#[derive(Debug)]
pub(super) struct AdmittedWrite<R: Runtime> {
    pub(super) request: CommandRequest,
    pub(super) query: Query,
    pub(super) arrived: R::Instant,
    pub(super) deadline: R::Instant,
    pub(super) ticket: Ticket,
}

impl<R: Runtime> RequestHandler<R> {
    /// Runs a command and sends its reply.
    pub(super) async fn run_command(self: Arc<Self>, write: AdmittedWrite<R>) -> Finished {
        let AdmittedWrite { request, query, arrived, deadline, ticket } = write;
        let CommandRequest { target, command, wait, .. } = request;
        let limits = TimeLimits { timeout: deadline - arrived, until: arrived + wait };
        let is_peek = matches!(command.operation, Operation::Peek);
        if wait.is_zero() || is_peek {
            self.withdraw(&command);
        }
        // Boxed, to keep the futures of other commands small.
        let outcome = match command.operation {
            Operation::Lock(request) => Box::pin(self.lock(request, limits)).await,
            Operation::Claim { .. } | Operation::Peek => Box::pin(self.claim(command, limits)).await,
            _ => self.write_within(command, limits.timeout).await,
        };
        // The time that a caller chose to wait is no latency.
        if wait.is_zero() && !is_peek {
            self.record_write(&query.key, &ticket, outcome.is_ok());
        }
        let offers_work = is_peek && matches!(outcome, Ok(Outcome::Done(_)));
        match outcome.and_then(|outcome| {
            if offers_work { Ok(self.encoder.has_work()) } else { self.encoder.outcome(&target, outcome) }
        }) {
            Ok(sample) => {
                self.metrics.commands_ok.increment(1);
                if wait.is_zero() {
                    self.metrics.command_seconds.record(arrived.elapsed());
                }
                query.respond(Ok(sample));
            }
            Err(refused) => {
                let refused = as_asked(refused, &query.parameters);
                self.refuse(Plane::Command, query, refused)
            }
        }
        drop(ticket);
        if offers_work && !wait.is_zero() {
            Box::pin(self.offer_again()).await;
        }
        Finished::default()
    }

    /// Proposes a plain put or delete. No caller waits for it, so rejections are only counted.
    pub(super) async fn run_sample(
        self: Arc<Self>,
        key: KeyExpr<'static>,
        command: Command,
        deadline: R::Instant,
        ticket: Ticket,
    ) -> Finished {
        let outcome = R::timeout_at(deadline, self.write(command)).await;
        self.record_write(&key, &ticket, matches!(outcome, Ok(Ok(_))));
        let refused = match outcome {
            Ok(Ok(Outcome::Refused(refused))) => Some(Refusal::from(refused)),
            Ok(Ok(_)) => None,
            Ok(Err(refused)) => Some(refused),
            Err(_) => Some(Refusal::new(Code::Timeout, "the outcome is unknown")),
        };
        match refused {
            None => self.metrics.samples.increment(1),
            Some(refused) => self.metrics.sample_refused(&refused),
        }
        drop(ticket);
        Finished::default()
    }

    fn record_write(&self, key: &str, ticket: &Ticket, is_applied: bool) {
        let explain = |stopwatch: &mut Stopwatch| match self.state.timeline() {
            Some(timeline) => stopwatch.follow(timeline.of_command(stopwatch.last(), is_applied)),
            None => stopwatch.lap(Phase::Applying),
        };
        self.budget.traffic().record(Kind::Write, key, &ticket.stopwatch, explain);
    }

    /// Like [`RequestHandler::write`], with a timeout.
    pub(super) async fn write_within(&self, command: Command, timeout: Duration) -> Result<Outcome, Refusal> {
        let outcome = R::timeout(timeout, self.write(command)).await;
        outcome.unwrap_or_else(|_| Err(refusal::of(Error::Timeout(timeout))))
    }

    /// Returns the outcome of a command, or a refusal if it failed or exceeds a quota.
    pub(super) async fn write(&self, command: Command) -> Result<Outcome, Refusal> {
        let arrived = R::uptime();
        self.order.admit(&command.operation)?;
        let _in_flight = self.order.enter(&command.operation).await.map_err(refusal::of)?;
        self.write_now(command, arrived).await
    }

    /// Like [`RequestHandler::write`], ahead of the commands that wait for captured samples. `arrived` is an uptime.
    pub(super) async fn write_now(
        &self,
        mut command: Command,
        arrived: Duration,
    ) -> Result<Outcome, Refusal> {
        let _claim = self.claim_disk_space(&command).await?;
        // The replica checks this too, but does not know how long the command has waited here.
        if self.state.is_stale(arrived) {
            return Err(refusal::of(just_resumed()));
        }
        self.check_writer(&command.operation)?;
        let has_rate = self.limits.borrow().quota.writes_per_second.is_some();
        let writes = if has_rate { quota::writes(&command.operation) } else { 0 };
        let samples = self.series.admit::<R>(&*self.state, &mut command.operation);
        let attempt = command.rid.as_ref().map(|rid| Attempt::begin(&self.attempts, &self.status, rid));
        let outcome = self.propose(command).await.map_err(refusal::of)?;
        attempt.into_iter().for_each(Attempt::finish);
        match outcome {
            Outcome::Refused(state::Refusal::Quota(exceeded)) => {
                self.write_rate.give_back(writes);
                Err(self.limits.borrow().quota.refusal(exceeded))
            }
            Outcome::Refused(closed @ state::Refusal::Closed) => {
                self.write_rate.give_back(writes);
                Err(closed.into())
            }
            mut outcome => {
                if let Some(samples) = samples {
                    self.series.complete(samples, &mut outcome);
                }
                Ok(outcome)
            }
        }
    }

    /// Proposes a command after the commands that must precede it. Does not wait in between, so commands keep
    /// their order.
    async fn propose(&self, command: Command) -> Result<Outcome> {
        let due = self.expired_keys(&command.operation)?;
        let share = pending(self.share.propose())?;
        let expiry = pending((!due.is_empty()).then(|| {
            self.state.write(Command { rid: None, operation: Operation::Upkeep(Upkeep::Expire(due)) })
        }))?;
        let outcome = self.state.write(command);
        // These are awaited only because a command is not proposed once its caller has given up.
        if let Some(share) = share {
            let _ = share.await;
        }
        if let Some(expiry) = expiry {
            let _ = expiry.await;
        }
        outcome.await
    }

    /// Returns the expired keys that an operation would see. Reads nothing if no deadline has passed.
    fn expired_keys(&self, operation: &Operation) -> Result<Vec<Due>> {
        let Some(earliest) = self.deadlines.earliest() else { return Ok(Vec::new()) };
        let now = self.state.log_time().horizon(0);
        if now.unix_ms() < earliest {
            return Ok(Vec::new());
        }
        expired_keys(&self.series.hiding_expired(self.state.view(), Some(now)), operation)
    }
}

/// Polls a proposal once, so that an immediate rejection also rejects the command that follows it.
fn pending<T>(
    proposal: Option<BoxFuture<'static, Result<T>>>,
) -> Result<Option<BoxFuture<'static, Result<T>>>> {
    let Some(mut proposal) = proposal else { return Ok(None) };
    match proposal.as_mut().now_or_never() {
        Some(outcome) => outcome.map(|_| None),
        None => Ok(Some(proposal)),
    }
}

/// Words a conflict for the condition of the request, if the command has a revision in its place.
fn as_asked(refused: Refusal, parameters: &str) -> Refusal {
    let has = |name| parameters.split(';').any(|pair| pair.starts_with(name));
    match refused.facts.get("revision").and_then(|it| it.as_u64()).filter(|_| refused.code == Code::Conflict)
    {
        Some(revision) if has("if_absent=1") => state::Refusal::Exists { revision }.into(),
        Some(revision) if has("if_claim=") && !refused.facts.contains_key("replaced") => {
            Refusal::new(Code::Conflict, "the claim has ended").with("revision", revision)
        }
        _ => refused,
    }
}

fn expired_keys(view: &ObjectView, operation: &Operation) -> Result<Vec<Due>> {
    let mut keys = operation.keys();
    // The objects whose existence the operation tests. A claim skips expired objects by itself.
    let tested: Vec<&ObjectId> = match operation {
        Operation::Put { key, condition: Condition::Revision(_) | Condition::Created(_), .. }
        | Operation::Delete { key, if_revision: Some(_) } => vec![&key.object],
        Operation::Conditional { step, condition: Condition::Revision(_) | Condition::Created(_) } => {
            vec![&step.key().object]
        }
        Operation::Lock(request) => vec![&request.object],
        Operation::Txn { checks, .. } => {
            let of_objects = checks.iter().filter(|check| match check.kind {
                CheckKind::Revision(_) | CheckKind::Created(_) => true,
                CheckKind::Absent | CheckKind::Present => check.key.entry.is_none(),
                CheckKind::Value(_) => false,
            });
            of_objects.map(|check| &check.key.object).collect()
        }
        _ => Vec::new(),
    };
    if let Operation::Fail { key, .. } = operation {
        keys.push(state::claim_key(&key.object));
    }
    let mut due = Vec::new();
    for object in tested {
        due.extend(view.expired_entries(object)?);
        if due.len() > EXPIRED_ENTRIES {
            return Err(Error::Busy("the expired entries of the objects are being deleted"));
        }
    }
    for key in &keys {
        due.extend(view.expired(key)?);
    }
    Ok(due)
}
