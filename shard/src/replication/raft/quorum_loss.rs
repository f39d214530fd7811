//! Suppresses the heartbeats of a leader that has lost its quorum.
//!
//! A leader whose heartbeats arrive but which receives no replies would remain leader forever without
//! committing anything. It therefore alternates between silence, during which the others can elect a new
//! leader, and probing. openraft has a similar rule, but mistakes a group that hibernated for one that lost
//! its quorum.

use std::sync::{Mutex, Weak};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::{Instant, WatchReceiver};

use super::hibernation::Hibernation;
use super::options::RaftShardOptions;
use super::types::Vote;
use crate::runtime::Runtime;

/// Applies the rule to one replica.
pub(crate) struct QuorumLoss<R: Runtime> {
    hibernation: Weak<Hibernation<R>>,
    /// Time from the last quorum acknowledgement to the first silent period.
    quorum_timeout: Duration,
    /// Length of each silent period and each probing period.
    turn: Duration,
    /// The vote and start of a leadership that no quorum has acknowledged yet.
    unanswered: Mutex<Option<(Vote, R::Instant)>>,
}

impl<R: Runtime> QuorumLoss<R> {
    pub(crate) fn new(hibernation: Weak<Hibernation<R>>, options: &RaftShardOptions) -> Self {
        QuorumLoss {
            hibernation,
            quorum_timeout: options.election_max,
            turn: options.election_max * 2 + options.heartbeat,
            unanswered: Mutex::default(),
        }
    }

    /// Returns whether the leader currently suppresses heartbeats.
    pub(crate) fn suppresses_heartbeats(&self) -> bool {
        let Some(hibernation) = self.hibernation.upgrade() else { return false };
        let (vote, answered) = {
            let metrics = hibernation.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.last_quorum_acked)
        };
        let silence = match answered {
            Some(at) => at.elapsed(),
            None => self.unacknowledged_for(vote),
        };
        let lost = silence.min(hibernation.awake_for()).checked_sub(self.quorum_timeout);
        lost.is_some_and(|lost| (lost.as_nanos() / self.turn.as_nanos()).is_multiple_of(2))
    }

    /// Returns how long the leader with this vote has gone unacknowledged.
    fn unacknowledged_for(&self, vote: Vote) -> Duration {
        let mut unanswered = self.unanswered.lock().unpoisoned();
        let since = unanswered.filter(|(of, _)| *of == vote).map(|(_, since)| since);
        let since = since.unwrap_or_else(R::Instant::now);
        *unanswered = Some((vote, since));
        since.elapsed()
    }
}
