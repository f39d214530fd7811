//! Proposes commands as log entries: immediately when few are in flight, and in larger batches when many are.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::pace::Depth;
use odgm_transport::timer::BoxFuture;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::mpsc;

use super::RaftShardOptions;
use super::election::liveness::Liveness;
use super::heartbeats::clocks::VoterClocks;
use super::heartbeats::group::renew_write_lease;
use super::store::state_machine::Raft;
use super::types::Types;
use super::wire::encode::encode_batch;
use crate::Error;
use crate::replication::queue::{Pending, Waiter, answer_all, stopped};
use crate::replication::rid_window::RidWindow;
use crate::runtime::Runtime;
use crate::state::{Batch, Command};

/// How long the first command of a new batch may wait for others. Clients that receive their responses
/// together send their next commands together.
const LINGER: Duration = Duration::from_millis(1);

/// Polling interval while waiting for the clocks of the other voters.
const CLOCKS_INTERVAL: Duration = Duration::from_millis(2);

/// Interval between leadership checks. A former leader soon learns the outcome of its last batches from the
/// new leader, unless it has left the group. After two intervals, their callers are notified that the outcome
/// is unknown.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(200);

/// Size of an entry beyond which a larger one saves little.
const LARGE_ENTRY_BYTES: u64 = 64 << 10;

/// Decides when to propose the queued commands. Beyond what the [`Depth`] admits, a large batch overlaps with others
/// once it has as many commands as are in flight. One or two clients never wait.
#[derive(Debug, Default)]
struct Pace {
    /// The recent number of concurrently in-flight commands.
    usual: usize,
    depth: Depth,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Propose,
    /// Waits for more commands or for a batch to complete.
    Wait,
    /// Like `Wait`, but only briefly, because nothing is in flight.
    Linger,
}

impl Pace {
    fn decide(&self, waiting: usize, in_flight: usize, is_large: impl FnOnce() -> bool) -> Decision {
        match (waiting, in_flight) {
            (0, _) => Decision::Wait,
            (_, 0) if waiting * 2 < self.usual && self.depth.batches() == 1 => Decision::Linger,
            _ if self.depth.admits(waiting, in_flight) => Decision::Propose,
            _ if waiting < in_flight => Decision::Wait,
            _ if self.usual <= 2 || is_large() => Decision::Propose,
            _ => Decision::Wait,
        }
    }

    /// Records a proposed batch, given the number of commands now in flight.
    fn proposed(&mut self, in_flight: usize) {
        self.usual = in_flight.max(self.usual * 3 / 4);
    }
}

type Done<R> = (Vec<Waiter>, Option<ClientWriteResult<Types<R>>>, Duration);

/// An event of the proposer loop.
enum Event<R: Runtime> {
    Command(Option<Pending>),
    Done(Option<Done<R>>),
    Lingered,
    CheckLeadership,
}

/// Proposes the queued commands until the queue is closed and all commands have completed.
pub(crate) async fn propose<R: Runtime>(
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
    mut queue: mpsc::UnboundedReceiver<Pending>,
) {
    let (raft, options) = (&raft, &liveness.options);
    let mut waiting = VecDeque::new();
    let mut batches: FuturesUnordered<BoxFuture<'static, Done<R>>> = FuturesUnordered::new();
    let mut in_flight = 0;
    let mut pace = Pace::default();
    let mut window = RidWindow::<R::Instant>::new(options.rid_window);
    let mut linger: Option<Pin<Box<R::Sleep>>> = None;
    let mut check: Option<Pin<Box<R::Sleep>>> = None;
    let mut led = true;
    let mut open = true;
    while open || !waiting.is_empty() || !batches.is_empty() {
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        let decision = match pace.decide(waiting.len(), in_flight, || is_large(&waiting)) {
            _ if batches.len() >= options.batches_inflight.min(pace.depth.batches() + 1) => Decision::Wait,
            _ if !open && !waiting.is_empty() => Decision::Propose,
            decision => decision,
        };
        if decision == Decision::Propose {
            renew_write_lease(raft, &liveness).await;
        }
        match decision {
            Decision::Propose => match now(raft, &liveness.clocks) {
                None if open => linger = Some(Box::pin(R::sleep(CLOCKS_INTERVAL))),
                stamp => {
                    let (time, steps) = stamp.unwrap_or_default();
                    linger = None;
                    let window_ms = window.ms(R::Instant::now(), time);
                    let (mut commands, waiters) = gather(&mut waiting, options);
                    if commands.is_empty() {
                        continue;
                    }
                    commands.splice(..0, steps);
                    let payload = encode_batch(&Batch { time, rid_window_ms: window_ms, commands });
                    let (responder, result) = OneshotResponder::new_pair();
                    match raft.client_write_ff(payload, Some(responder)).await {
                        Ok(()) => {
                            in_flight += waiters.len();
                            pace.proposed(in_flight);
                            let proposed = R::Instant::now();
                            batches.push(Box::pin(async move {
                                (waiters, result.await.ok(), proposed.elapsed())
                            }));
                        }
                        Err(fatal) => fail(waiters, &Error::Unavailable(fatal.to_string())),
                    }
                    continue;
                }
            },
            Decision::Wait => linger = None,
            Decision::Linger => {
                linger.get_or_insert_with(|| Box::pin(R::sleep(LINGER)));
            }
        }
        if !batches.is_empty() {
            check.get_or_insert_with(|| Box::pin(R::sleep(LEADERSHIP_CHECK)));
        }
        match next(&mut queue, open, &mut batches, &mut linger, &mut check).await {
            Event::Command(Some(pending)) => waiting.push_back(pending),
            Event::Command(None) => open = false,
            Event::Done(done) => {
                if let Some((waiters, _, took)) = &done {
                    pace.depth.completed(*took, in_flight);
                    in_flight -= waiters.len();
                }
                answer(done);
            }
            Event::Lingered => pace.usual = 0,
            Event::CheckLeadership => {
                check = None;
                let leads = raft.metrics().borrow_watched().state.is_leader();
                if !leads && !led {
                    // Dropping a batch reports to its callers that the shard is stopping.
                    batches.clear();
                    in_flight = 0;
                }
                led = leads;
            }
        }
    }
}

/// Waits for the next command, completed batch, linger timeout or leadership check.
async fn next<R: Runtime>(
    queue: &mut mpsc::UnboundedReceiver<Pending>,
    open: bool,
    batches: &mut FuturesUnordered<BoxFuture<'static, Done<R>>>,
    linger: &mut Option<Pin<Box<R::Sleep>>>,
    check: &mut Option<Pin<Box<R::Sleep>>>,
) -> Event<R> {
    poll_fn(|context| {
        if !batches.is_empty()
            && let Poll::Ready(done) = batches.poll_next_unpin(context)
        {
            return Poll::Ready(Event::Done(done));
        }
        if open && let Poll::Ready(command) = queue.poll_recv(context) {
            return Poll::Ready(Event::Command(command));
        }
        let mut is_over = |sleep: &mut Option<Pin<Box<R::Sleep>>>| {
            sleep.as_mut().is_some_and(|sleep| sleep.as_mut().poll(context).is_ready())
        };
        if is_over(linger) {
            return Poll::Ready(Event::Lingered);
        }
        if is_over(check) {
            return Poll::Ready(Event::CheckLeadership);
        }
        Poll::Pending
    })
    .await
}

/// Returns the time and the first commands of the next batch, or `None` while a leader waits for the replies to its
/// first entry. Without them a command would get the previous command's time, and a ttl could expire before it began.
/// Any other replica gets the time 0, and openraft refuses its batch.
fn now<R: Runtime>(raft: &Raft<R>, clocks: &VoterClocks<R>) -> Option<(u64, Vec<Command>)> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state.is_leader() { clocks.stamp(&metrics) } else { Some((0, Vec::new())) }
}

fn is_large(waiting: &VecDeque<Pending>) -> bool {
    let mut bytes = 0;
    waiting.iter().any(|pending| {
        bytes += pending.waiter.bytes();
        bytes >= LARGE_ENTRY_BYTES
    })
}

/// Dequeues as many commands as fit in one entry.
fn gather(waiting: &mut VecDeque<Pending>, options: &RaftShardOptions) -> (Vec<Command>, Vec<Waiter>) {
    let mut bytes = 0;
    let (mut commands, mut waiters) = (Vec::new(), Vec::new());
    while let Some(Pending { command, waiter }) = waiting.pop_front() {
        if waiter.is_gone() {
            continue;
        }
        bytes += waiter.bytes() as usize;
        commands.push(command);
        waiters.push(waiter);
        if waiters.len() >= options.batch_commands || bytes >= options.batch_bytes {
            break;
        }
    }
    (commands, waiters)
}

fn answer<R: Runtime>(done: Option<Done<R>>) {
    let Some((waiting, result, _)) = done else { return };
    match result {
        Some(Ok(response)) => answer_all(waiting, response.data.0),
        Some(Err(error)) => fail(waiting, &refusal(error)),
        None => fail(waiting, &stopped()),
    }
}

fn fail(waiting: Vec<Waiter>, error: &Error) {
    for waiter in waiting {
        waiter.answer(Err(error.clone()));
    }
}

/// Converts an openraft write error to an error for the caller.
pub(crate) fn refusal<R: Runtime>(error: ClientWriteError<Types<R>>) -> Error {
    match error {
        ClientWriteError::ForwardToLeader(forward) => forward_error(&forward),
        ClientWriteError::LogEntryDiscarded(_) => {
            Error::Unavailable("leader changed while the entry was in flight".to_owned())
        }
        ClientWriteError::ChangeMembershipError(error) => Error::Invalid(error.to_string()),
        ClientWriteError::PreconditionFailed(error) => Error::Invalid(error.to_string()),
    }
}

/// Returns the error for a request that was not proposed because another replica is the leader or no leader
/// is known.
pub(crate) fn forward_error<R: Runtime>(forward: &ForwardToLeader<Types<R>>) -> Error {
    match forward.reason {
        ForwardReason::LeaseExpired => Error::Unavailable("leader cannot reach a quorum".to_owned()),
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            Error::NotLeader { serving: forward.leader_node.map(|member| NodeId(member.node)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::ObjectKey;

    use super::*;
    use crate::replication::queue;
    use crate::state::Operation;

    #[test]
    fn abandoned_request_is_not_proposed() {
        let (queue, mut commands) = queue::channel(1 << 20);
        let key: ObjectKey = "robots/7".parse().unwrap();
        let delete =
            || Command { rid: None, operation: Operation::Delete { key: key.clone(), if_revision: None } };
        let (gone, waits) = (queue.submit(delete()).unwrap(), queue.submit(delete()).unwrap());
        drop(gone);
        let mut waiting = VecDeque::from_iter(std::iter::from_fn(|| commands.try_recv().ok()));
        let (commands, waiters) = gather(&mut waiting, &RaftShardOptions::default());
        assert_eq!((commands.len(), waiters.len(), waiting.len()), (1, 1, 0));
        drop(waits);
    }

    #[test]
    fn a_lone_client_never_waits() {
        let mut pace = Pace::default();
        for _ in 0..10 {
            assert_eq!(pace.decide(1, 0, || false), Decision::Propose);
            pace.proposed(1);
        }
    }

    #[test]
    fn two_clients_need_not_wait_for_each_other() {
        let mut pace = Pace::default();
        pace.proposed(1);
        assert_eq!(pace.decide(1, 1, || false), Decision::Propose);
    }

    #[test]
    fn requests_answered_together_are_batched_again() {
        let mut pace = Pace::default();
        pace.proposed(16);
        assert_eq!(pace.decide(1, 0, || false), Decision::Linger);
        assert_eq!(pace.decide(8, 0, || false), Decision::Propose);
        assert_eq!(pace.decide(7, 8, || true), Decision::Wait);
        assert_eq!(pace.decide(8, 8, || true), Decision::Propose);
        assert_eq!(pace.decide(0, 0, || false), Decision::Wait);
    }

    #[test]
    fn small_entries_overlap_only_while_the_round_trip_is_long() {
        let mut pace = Pace::default();
        pace.proposed(16);
        pace.depth.completed(Duration::from_millis(1), 16);
        pace.depth.completed(Duration::from_millis(50), 16);
        assert_eq!(pace.decide(8, 8, || false), Decision::Wait);
        (0..32).for_each(|_| pace.depth.completed(Duration::from_millis(50), 16));
        assert_eq!(pace.decide(8, 8, || false), Decision::Propose);
    }

    #[test]
    fn departed_clients_are_forgotten() {
        let mut pace = Pace::default();
        pace.proposed(16);
        for _ in 0..10 {
            pace.proposed(1);
        }
        assert_eq!(pace.decide(1, 0, || false), Decision::Propose);
    }
}
