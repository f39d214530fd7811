//! Read barriers. While the leader's lease is valid, a barrier passes at once. Otherwise it uses ReadIndex (Raft
//! §6.4), with one round for all barriers queued before the round began. openraft then supplies the read index and
//! sends the heartbeats; [`lease`](super::heartbeats::lease) decides whether their replies confirm a read.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use odgm_storage::log::RaftLogStorage;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, RaftMetrics};
use openraft_rt::WatchReceiver;
use tokio::sync::{mpsc, oneshot};

use super::election::liveness::Liveness;
use super::heartbeats::lease::Claim;
use super::metrics::wait_until;
use super::options::{RaftShardOptions, ReadMode};
use super::store::state_machine::Raft;
use super::types::{LogId, Types};
use super::wire::encode::decode_vote;
use super::writes::forward_error;
use crate::planted::{Bug, planted};
use crate::runtime::Runtime;
use crate::{Error, Result};

/// Maximum number of reads waiting for a round.
const QUEUE: usize = 65_536;
/// Maximum number of concurrent rounds. A read that arrives during a round need not wait for it to finish.
const ROUNDS: usize = 2;

type Waiter = oneshot::Sender<Result<()>>;

/// The sending side of the barrier queue.
pub(crate) struct Reads<R: Runtime> {
    raft: Raft<R>,
    log: Arc<dyn RaftLogStorage>,
    liveness: Arc<Liveness<R>>,
    queue: mpsc::Sender<Waiter>,
}

/// The receiving side of the barrier queue.
pub(crate) struct Barriers<R: Runtime> {
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
    queue: mpsc::Receiver<Waiter>,
}

pub(crate) fn channel<R: Runtime>(
    raft: Raft<R>,
    log: Arc<dyn RaftLogStorage>,
    liveness: Arc<Liveness<R>>,
) -> (Reads<R>, Barriers<R>) {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let barriers = Barriers { raft: raft.clone(), liveness: liveness.clone(), queue: receiver };
    (Reads { raft, log, liveness, queue: sender }, barriers)
}

impl<R: Runtime> Reads<R> {
    /// Returns whether a barrier needs no round: the leader has applied everything that is committed, including an
    /// entry of its own term, and holds the lease.
    pub(crate) fn passes_now(&self) -> bool {
        let Liveness { acknowledgements, options, .. } = &*self.liveness;
        let (committed, metrics) = (self.log.committed().map(|at| at.index), self.raft.metrics());
        let metrics = metrics.borrow_watched();
        let (leader, term) = (metrics.id, metrics.current_term);
        let claim = Claim { leader, term, arrived: acknowledgements.sequence(), mode: options.reads };
        metrics.state.is_leader()
            && metrics.last_applied.is_some_and(|at| at.leader_id.term == term && Some(at.index) >= committed)
            && acknowledgements.confirms(claim, metrics.membership_config.get_joint_config())
            // The leader is part of its own majority. Unlike the metrics, the log shows a vote before it is granted.
            && self.log.vote().and_then(|vote| decode_vote(vote).ok()).is_some_and(|vote| vote.leader_id.term == term)
    }

    pub(crate) fn submit(&self) -> Result<oneshot::Receiver<Result<()>>> {
        let (waiter, done) = oneshot::channel();
        match self.queue.try_send(waiter) {
            Ok(()) => Ok(done),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(Error::Busy("too many pending reads in this shard"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Error::NotLeader { serving: None }),
        }
    }
}

/// Confirms leadership for the queued barriers, until the queue is closed.
pub(crate) async fn confirm<R: Runtime>(Barriers { raft, liveness, mut queue }: Barriers<R>) {
    let (raft, liveness) = (&raft, &liveness);
    let mut rounds = FuturesUnordered::new();
    loop {
        let first = if rounds.is_empty() {
            queue.recv().await
        } else if rounds.len() >= ROUNDS {
            rounds.next().await;
            continue;
        } else {
            match select(std::pin::pin!(queue.recv()), rounds.next()).await {
                Either::Left((first, _)) => first,
                Either::Right(_) => continue,
            }
        };
        let Some(first) = first else { break };
        let mut waiters = vec![first];
        while let Ok(next) = queue.try_recv() {
            waiters.push(next);
        }
        rounds.push(async move {
            let outcome = round(raft, liveness).await;
            for waiter in waiters {
                // The caller may have stopped waiting.
                let _ = waiter.send(outcome.clone());
            }
        });
    }
    while rounds.next().await.is_some() {}
}

/// Waits until a quorum confirms this replica's leadership and the replica has applied everything committed
/// before the call.
async fn round<R: Runtime>(raft: &Raft<R>, liveness: &Arc<Liveness<R>>) -> Result<()> {
    let Liveness { acknowledgements, options, .. } = &**liveness;
    let metrics = raft.metrics();
    if planted(Bug::ReadBeforeCommit) && metrics.borrow_watched().state == openraft::ServerState::Leader {
        return Ok(());
    }
    let _heartbeating = liveness.heartbeating();
    let (arrived, mode) = (acknowledgements.sequence(), options.reads);
    let mut max_age = match mode {
        ReadMode::Lease => options.lease(),
        ReadMode::Index => Duration::ZERO,
    };
    loop {
        let read_index = read_index(raft, max_age, options).await?;
        let is_applied = move |metrics: &RaftMetrics<Types<R>>| {
            metrics.last_applied.is_some_and(|applied| applied.index >= read_index.index)
        };
        // After this wait, the voters in the metrics are at least as recent as the committed ones.
        if !is_applied(&metrics.borrow_watched()) {
            wait_until(raft, options.request_deadline, is_applied).await?;
        }
        let (leader, term, membership) = {
            let metrics = metrics.borrow_watched();
            (metrics.id, metrics.current_term, metrics.membership_config.clone())
        };
        let claim = Claim { leader, term: read_index.leader_id.term, arrived, mode };
        if term == claim.term && acknowledgements.confirms(claim, membership.get_joint_config()) {
            return Ok(());
        }
        // Makes openraft send heartbeats and wait for new replies.
        max_age = Duration::ZERO;
    }
}

/// Returns the last entry that a read must see. Fails if this replica is not the leader or is transferring
/// leadership. Contacts the followers first if openraft has no quorum acknowledgement within `max_age`.
async fn read_index<R: Runtime>(
    raft: &Raft<R>,
    max_age: Duration,
    options: &RaftShardOptions,
) -> Result<LogId> {
    // openraft has one heartbeat in flight for each follower, so a read may wait for two round trips. Each is shorter
    // than the shortest election timeout.
    let timeout = options.election_max.max(options.election_min * 2);
    match raft
        .get_read_linearizer(LinearizerOption::new(Some(max_age), true).with_wait_timeout(timeout))
        .await
    {
        Ok(linearizer) => Ok(*linearizer.read_log_id().log_id()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(forward_error(&forward))
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(missing))) => {
            Err(Error::Unavailable(missing.to_string()))
        }
        Err(RaftError::Fatal(fatal)) => Err(Error::Unavailable(fatal.to_string())),
    }
}
