//! Heartbeat responses of a follower, including while it writes a large entry to disk.
//!
//! openraft answers a heartbeat only when everything before it is on the follower's disk. A large entry
//! reaches all followers at about the same time, so the leader would lose its leadership while they write it.
//! But a heartbeat only asks whether the follower follows this leader. That requires only that the leader's
//! vote is on disk, which is true once one heartbeat from this leader has been answered in full.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use openraft::raft::AppendEntriesRequest;
use openraft_rt::Instant;

use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::election::promise::Leader;
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::{Types, Vote};
use crate::replication::raft::wire::message;
use crate::runtime::Runtime;

/// How long a response may wait for the disk: a small fraction of the leader's timeout.
const DISK_TIMEOUT: Duration = Duration::from_millis(10);

/// Answers the heartbeats sent to one replica.
pub(crate) struct Heartbeats<R: Runtime> {
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
    /// The last vote that is known to be on disk.
    durable: Mutex<Option<Vote>>,
}

impl<R: Runtime> Heartbeats<R> {
    pub(crate) fn new(raft: Raft<R>, liveness: Arc<Liveness<R>>) -> Self {
        Heartbeats { raft, liveness, durable: Mutex::default() }
    }

    /// Returns the response, without the clock prefix.
    pub(crate) async fn answer(
        &self,
        from: PeerId,
        stream: u64,
        request: AppendEntriesRequest<Types<R>>,
    ) -> Result<Bytes, String> {
        let (matched, vote, received_at) = (request.prev_log_id, request.vote, R::Instant::now());
        let seen = self.liveness.hear_leader();
        let answer = std::pin::pin!(self.raft.append_entries(request));
        let response = match select(answer, std::pin::pin!(self.has_renewed(vote, received_at))).await {
            Either::Left((response, _)) => Some(response),
            // A rejection does not wait for the disk.
            Either::Right((true, answer)) => answer.now_or_never(),
            Either::Right((false, answer)) => Some(answer.await),
        };
        let result = match response {
            Some(response) => {
                let result = response.map_err(|error| error.to_string())?;
                if result.is_ok() {
                    *self.durable.lock().unpoisoned() = Some(vote);
                }
                result
            }
            None => Ok(matched),
        };
        if result.is_ok() {
            self.liveness.accept_leader(Leader { node: from, term: vote.leader_id.term }, seen);
        }
        let answer = message::encode_append_result::<R>(&result);
        Ok(if stream == message::ASKS_FOR_PROMISE {
            message::with_promise(&answer, self.liveness.options.election_max)
        } else {
            answer
        })
    }

    /// Waits for [`DISK_TIMEOUT`], then returns whether the replica has renewed this leader's lease since the
    /// heartbeat arrived and has its vote on disk.
    async fn has_renewed(&self, vote: Vote, received_at: R::Instant) -> bool {
        R::sleep(DISK_TIMEOUT).await;
        if *self.durable.lock().unpoisoned() != Some(vote) {
            return false;
        }
        let renewed = move |state: &openraft::RaftState<Types<R>>| {
            *state.vote_ref() == vote && state.vote_last_modified().is_some_and(|at| at >= received_at)
        };
        self.raft.with_raft_state(renewed).await.unwrap_or(false)
    }
}
