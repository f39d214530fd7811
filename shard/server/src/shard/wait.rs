//! The commands that may wait: locks, claims and peeks.

use std::time::Duration;

use odgm_shard_protocol::protocol::{Code, Refusal};
use openraft_rt::Instant as _;
use uuid::Uuid;

use super::handler::RequestHandler;
use super::refusal;
use super::waiters::{Awaited, Wake};
use crate::Error;
use crate::replication::MaintainedBy;
use crate::runtime::Runtime;
use crate::state::{self, Command, Done, LockRequest, Mode, Operation, Outcome};

/// Time in which a worker that was told of an object is expected to claim it.
const OFFER: Duration = Duration::from_millis(50);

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
        let mut waiting = self.waiters.register(
            Awaited::Grant(request.object.clone(), request.ticket.clone()),
            Some(request.ticket.clone()),
        );
        let outcome = self.write_within(command(request.clone()), limits.timeout).await?;
        let Outcome::Refused(state::Refusal::Locked { position: Some(_), revision }) = outcome else {
            return Ok(outcome);
        };
        match R::timeout_at(limits.until, waiting.woken()).await {
            Ok(Some(Wake::Granted(grant))) if grant.revision > revision => Ok(Outcome::Done(grant)),
            // The request was withdrawn, or the change belongs to an earlier grant to the same request id.
            Ok(Some(_)) => Ok(outcome),
            Ok(None) => Err(stopped_serving()),
            Err(_) if can_repeat => Ok(outcome),
            // A caller without a request id could never learn of a later grant, so it leaves the queue.
            Err(_) => self.write_within(command(LockRequest { wait_ms: 0, ..request }), limits.timeout).await,
        }
    }

    /// Waits until a claim may succeed, and only then proposes it. A peek ends there, with [`Outcome::Done`].
    pub(super) async fn claim(
        &self,
        command: Command,
        limits: TimeLimits<R::Instant>,
    ) -> Result<Outcome, Refusal> {
        if self.state.capabilities().maintained_by == MaintainedBy::EachReplica {
            // The replica explains why it has no work queues.
            return self.write_within(command, limits.timeout).await;
        }
        let (is_peek, nothing) =
            (matches!(command.operation, Operation::Peek), Outcome::Refused(state::Refusal::NothingToClaim));
        let ready_until = limits.until.max(R::Instant::now() + limits.timeout / 2);
        // A claim that does not wait must see the commands that arrived before it.
        let mut follows_writes = !is_peek && R::Instant::now() >= limits.until && self.order.may_bring_work();
        loop {
            let mut waiting = self.waiters.register(Awaited::Work, command.rid.clone());
            let is_last = R::Instant::now() >= limits.until;
            let mut has_work =
                std::mem::take(&mut follows_writes) || self.has_work(command.rid.as_deref())?;
            if is_last && !has_work && !is_peek {
                let barrier = R::timeout(limits.timeout, self.state.read_barrier()).await;
                barrier.unwrap_or(Err(Error::Timeout(limits.timeout))).map_err(refusal::of)?;
                has_work = self.has_work(command.rid.as_deref())?;
            }
            if has_work && is_peek {
                return Ok(Outcome::Done(Done::default()));
            }
            if has_work {
                match self.write_within(command.clone(), limits.timeout).await? {
                    Outcome::Refused(state::Refusal::QueueNotReady) if R::Instant::now() < ready_until => {
                        continue;
                    }
                    Outcome::Refused(state::Refusal::NothingToClaim) => {}
                    outcome => return Ok(outcome),
                }
            }
            if is_last {
                return Ok(nothing);
            }
            match R::timeout_at(limits.until, waiting.woken()).await {
                Ok(Some(Wake::Withdrawn)) => return Ok(nothing),
                Ok(None) => return Err(stopped_serving()),
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    /// Ends the waiting requests that a command repeats.
    pub(super) fn withdraw(&self, command: &Command) {
        let Some(rid) = &command.rid else { return };
        match &command.operation {
            Operation::Lock(request) => {
                self.waiters.withdraw(&Awaited::Grant(request.object.clone(), rid.clone()), rid)
            }
            Operation::Claim { .. } | Operation::Peek => self.waiters.withdraw(&Awaited::Work, rid),
            _ => {}
        }
    }

    /// Wakes another request if the caller of a peek does not claim, because it has left or found other work.
    pub(super) async fn offer_again(&self) {
        R::sleep(OFFER).await;
        self.waiters.offer_work();
    }

    /// A closed partition counts as having work, so that the claim is refused with that cause.
    fn has_work(&self, rid: Option<&[u8]>) -> Result<bool, Refusal> {
        let view = self.state.view();
        Ok(view.gate().mode != Mode::Open
            || view.has_work(rid, self.state.log_time().unix_ms).map_err(refusal::of)?)
    }
}

fn stopped_serving() -> Refusal {
    Refusal::new(Code::Unavailable, "this replica stopped serving while the request was waiting")
}
