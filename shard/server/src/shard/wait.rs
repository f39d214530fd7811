//! The commands that may wait after they are applied: locks and claims.

use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::protocol::{Code, Refusal};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::waiters::Awaited;
use crate::runtime::Runtime;
use crate::state::{self, Change, Command, Done, LockRequest, Operation, Outcome};

/// The time limits of a command.
#[derive(Debug)]
pub(super) struct TimeLimits<I> {
    /// How long each proposal may take.
    pub(super) timeout: Duration,
    /// When a lock or claim stops waiting.
    pub(super) until: I,
}

impl<R: Runtime> RequestHandler<R> {
    /// Requests a lock, and waits for the grant if the caller is queued.
    pub(super) async fn lock(
        &self,
        mut request: LockRequest,
        limits: TimeLimits<R::Instant>,
    ) -> Result<Outcome, Refusal> {
        let can_repeat = !request.ticket.is_empty();
        if !can_repeat {
            request.ticket = Uuid::new_v4().simple().to_string().into();
        }
        let command = |request: LockRequest| Command {
            rid: Some(request.ticket.clone()),
            operation: Operation::Lock(request),
        };
        let mut waiting =
            self.waiters.register(Awaited::Grant(request.object.clone(), request.ticket.clone()));
        let outcome = self.write_within(command(request.clone()), limits.timeout).await?;
        let Outcome::Refused(state::Refusal::Locked { position: Some(_), revision }) = outcome else {
            return Ok(outcome);
        };
        match R::timeout_at(limits.until, waiting.woken()).await {
            Ok(Some(grant)) if grant.revision > revision => Ok(Outcome::Done(granted(&grant))),
            // The change belongs to an earlier grant to the same request id.
            Ok(Some(_)) => Ok(outcome),
            Ok(None) => Err(stopped_serving()),
            Err(_) if can_repeat => Ok(outcome),
            // A caller without a request id could never learn of a later grant, so it leaves the queue.
            Err(_) => self.write_within(command(LockRequest { wait_ms: 0, ..request }), limits.timeout).await,
        }
    }

    /// Claims an object, and tries again whenever one may have become available.
    pub(super) async fn claim(
        &self,
        command: Command,
        limits: TimeLimits<R::Instant>,
    ) -> Result<Outcome, Refusal> {
        let ready_until = limits.until.max(R::Instant::now() + limits.timeout / 2);
        loop {
            let mut waiting = self.waiters.register(Awaited::Work);
            let outcome = self.write_within(command.clone(), limits.timeout).await?;
            let now = R::Instant::now();
            match outcome {
                Outcome::Refused(state::Refusal::QueueNotReady) if now < ready_until => {}
                Outcome::Refused(state::Refusal::NothingToClaim) if now < limits.until => {
                    match R::timeout_at(limits.until, waiting.woken()).await {
                        Ok(Some(_)) => {}
                        Ok(None) => return Err(stopped_serving()),
                        Err(_) => return Ok(outcome),
                    }
                }
                outcome => return Ok(outcome),
            }
        }
    }
}

fn granted(change: &Change) -> Done {
    let Change { revision, created_revision, version, expires_unix_ms, time, .. } = *change;
    let token = Bytes::from(created_revision.to_string());
    Done { revision, created_revision, version, expires_unix_ms, time, value: Some(token) }
}

fn stopped_serving() -> Refusal {
    Refusal::new(Code::Unavailable, "this replica stopped serving while the request was waiting")
}
