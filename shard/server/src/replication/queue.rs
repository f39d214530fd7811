//! The command queue in front of a replica's writer, shared by all kinds. It preserves order and is bounded
//! in bytes, so that neither a slow disk nor a lost quorum can exhaust memory.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::Value;
use odgm_storage::data::Durability;
use tokio::sync::{mpsc, oneshot};

use crate::state::{Command, Operation, Outcome, Step, Upkeep};
use crate::{Error, Result};

/// Fixed overhead charged per command.
const COMMAND_BYTES: usize = 128;
/// Fixed overhead charged per part of a command: a transaction step or check, or an expired key.
const PART_BYTES: usize = 512;

/// Write options for a replica without a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteOptions {
    /// When a write becomes durable against power loss: `storage.data.sync`.
    pub durability: Durability,
    /// Write timeout; the outcome of a write that times out is unknown.
    pub deadline: Duration,
    /// Maximum bytes of queued commands; further commands are rejected as busy.
    pub inflight_bytes: u64,
    /// Maximum number of commands per batch.
    pub batch_commands: usize,
    /// How long replies are cached by request id.
    pub rid_window: Duration,
}

impl Default for WriteOptions {
    fn default() -> Self {
        WriteOptions {
            durability: Durability::Now,
            deadline: Duration::from_secs(10),
            inflight_bytes: 64 << 20,
            batch_commands: 1024,
            rid_window: Duration::from_secs(60),
        }
    }
}

/// A command, and the caller that waits for its outcome.
pub(super) struct Pending {
    pub(super) command: Command,
    pub(super) waiter: Waiter,
}

/// The caller that waits for a command's outcome.
pub(super) struct Waiter {
    reply: oneshot::Sender<Result<Outcome>>,
    share: BudgetShare,
}

impl Waiter {
    /// Returns the command's share of the budget.
    pub(super) fn bytes(&self) -> u64 {
        self.share.bytes
    }

    /// Returns whether the caller has given up. The caller was told that the outcome is unknown and retries
    /// if needed; applying both attempts would only lengthen the queue.
    pub(super) fn is_gone(&self) -> bool {
        self.reply.is_closed()
    }

    /// Sends the outcome. Releases the budget first, so that the caller can submit its next command
    /// immediately.
    pub(super) fn answer(self, outcome: Result<Outcome>) {
        drop(self.share);
        // The caller may have stopped waiting.
        let _ = self.reply.send(outcome);
    }
}

/// A share of the budget, released on drop.
struct BudgetShare {
    bytes: u64,
    budget: Arc<AtomicU64>,
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

/// The sending end of the command queue.
#[derive(Debug)]
pub(super) struct Queue {
    sender: mpsc::UnboundedSender<Pending>,
    /// The free bytes. This bounds the channel, because every command has a nonzero cost.
    budget: Arc<AtomicU64>,
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

/// Creates a queue and its receiver.
pub(super) fn channel(inflight_bytes: u64) -> (Queue, mpsc::UnboundedReceiver<Pending>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Queue { sender, budget: Arc::new(AtomicU64::new(inflight_bytes)) }, receiver)
}

impl Queue {
    /// Queues a command, preserving call order.
    ///
    /// # Errors
    /// [`Error::Busy`] if the budget is exceeded, [`Error::NotLeader`] if the writer has finished; neither
    /// has any effect.
    pub(super) fn submit(&self, command: Command) -> Result<oneshot::Receiver<Result<Outcome>>> {
        let bytes = size(&command) as u64;
        let taken =
            self.budget.try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes));
        if taken.is_err() {
            return Err(Error::Busy("too many bytes of commands are in flight in this shard"));
        }
        let share = BudgetShare { bytes, budget: self.budget.clone() };
        let (reply, outcome) = oneshot::channel();
        let pending = Pending { command, waiter: Waiter { reply, share } };
        self.sender.send(pending).map_err(|_| Error::NotLeader { serving: None })?;
        Ok(outcome)
    }
}

/// Returns the maximum time to transfer a command to another replica; it is added to the write's deadline.
pub(super) fn longest_way(command: &Command) -> Duration {
    odgm_transport::link::longest_way(size(command))
}

pub(super) fn stopped() -> Error {
    Error::Unavailable("the shard is stopping".to_owned())
}

/// Returns the approximate size of a command in bytes.
pub(crate) fn size(command: &Command) -> usize {
    let bytes = |value: &Value| value.payload.len() + value.attachment.as_ref().map_or(0, Bytes::len);
    let step = |step: &Step| match step {
        Step::Put { value, .. } => bytes(value) + PART_BYTES,
        Step::Merge { patch, .. } => patch.len() + PART_BYTES,
        Step::Delete { .. } | Step::Increment { .. } | Step::Touch { .. } => PART_BYTES,
    };
    let body = match &command.operation {
        Operation::Put { value, .. } | Operation::Claim { worker: value, .. } => bytes(value),
        Operation::Conditional { step: only, .. } => step(only),
        Operation::Fail { reason, .. } => reason.len() + PART_BYTES,
        Operation::Load(steps)
        | Operation::Capture(steps)
        | Operation::CaptureWildcard(steps)
        | Operation::Mirror { steps, .. } => steps.iter().map(step).sum(),
        Operation::Lock(request) => request.payload.len() + PART_BYTES,
        Operation::Txn { then, otherwise, checks } => {
            then.iter().chain(otherwise).map(step).sum::<usize>() + checks.len() * PART_BYTES
        }
        Operation::Upkeep(Upkeep::Expire(due)) => due.len() * PART_BYTES,
        Operation::Upkeep(Upkeep::RemoveSamples(keys)) => keys.len() * PART_BYTES,
        Operation::Upkeep(Upkeep::KeepSamples(marks)) => marks.len() * PART_BYTES,
        Operation::Upkeep(Upkeep::Adopt(handoff)) => handoff.size(),
        _ => 0,
    };
    body + COMMAND_BYTES
}

/// Answers the waiters of a batch. Its first outcomes may be those of clock steps, for which nobody waits.
pub(super) fn answer_all(waiters: Vec<Waiter>, outcomes: Vec<Outcome>) {
    let steps = outcomes.len().checked_sub(waiters.len()).expect("each command has an outcome");
    for (waiter, outcome) in waiters.into_iter().zip(outcomes.into_iter().skip(steps)) {
        waiter.answer(Ok(outcome));
    }
}
