//! When a leader without a quorum sends no heartbeats.
//!
//! A leader whose heartbeats arrive, but who hears no answers, would lead for ever and write nothing. So it stays silent
//! for a while, in which the others can elect another one, then asks again, and so on. openraft has such a rule too, but
//! takes a group that hibernated for one that lost its quorum.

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
    /// How long after the last answer of a quorum the leader is silent for the first time.
    patience: Duration,
    /// How long it is silent, and then how long it asks again.
    turn: Duration,
    /// Since when it leads, while no quorum has answered it yet.
    unanswered: Mutex<Option<(Vote, R::Instant)>>,
}

impl<R: Runtime> QuorumLoss<R> {
    pub(crate) fn new(hibernation: Weak<Hibernation<R>>, options: &RaftShardOptions) -> Self {
        QuorumLoss {
            hibernation,
            patience: options.election_max,
            turn: options.election_max * 2 + options.heartbeat,
            unanswered: Mutex::default(),
        }
    }

    /// Whether the leader sends no heartbeats now.
    pub(crate) fn keeps_quiet(&self) -> bool {
        let Some(hibernation) = self.hibernation.upgrade() else { return false };
        let (vote, answered) = {
            let metrics = hibernation.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.last_quorum_acked)
        };
        let silence = match answered {
            Some(at) => at.elapsed(),
            None => self.leads_for(vote),
        };
        let lost = silence.min(hibernation.awake_for()).checked_sub(self.patience);
        lost.is_some_and(|lost| (lost.as_nanos() / self.turn.as_nanos()).is_multiple_of(2))
    }

    /// For how long the leader of this vote has asked without an answer.
    fn leads_for(&self, vote: Vote) -> Duration {
        let mut unanswered = self.unanswered.lock().unpoisoned();
        let since = unanswered.filter(|(of, _)| *of == vote).map(|(_, since)| since);
        let since = since.unwrap_or_else(R::Instant::now);
        *unanswered = Some((vote, since));
        since.elapsed()
    }
}
