//! The standing of a replica in its group: whether it sends heartbeats, campaigns or knows a leader.
//!
//! The standing is a pure function of a few facts. It affects only availability: reads rely on
//! [`lease`](crate::replication::raft::heartbeats::lease), and elections on [`promise`](super::promise).

use std::time::Duration;

use crate::replication::raft::options::RaftShardOptions;

/// What a replica does besides replicating.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It leads, and a majority replies.
    Leading,
    /// It leads, but no majority has replied for an election timeout. If its heartbeats still arrived, the others
    /// could never replace it, so it sends none.
    Yielding,
    /// Like `Yielding`, after so long that the others may have a new leader.
    Isolated,
    /// Like `Isolated`, but it sends heartbeats again, in case no other leader could be elected.
    Probing,
    /// It has recently heard from its leader.
    Following,
    /// It campaigns because its leader is silent, but still reports that leader.
    Doubting,
    /// It has no leader, and campaigns.
    Seeking,
    /// It has no leader, and may not campaign.
    Waiting,
    /// Its disk is stalled, and the others form a majority without it. It neither sends nor answers heartbeats.
    Stalled,
}

/// The facts that determine a [`Standing`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Facts {
    Leader {
        /// How long a majority has left its heartbeats unanswered.
        unanswered: Duration,
    },
    Follower {
        /// The time since the last message from the leader, or since startup.
        silence: Duration,
        /// Whether the leader is not expected to speak: its node is gone, or it has been silent since startup.
        is_suspected: bool,
        /// The number of other followers that campaign before this one, so that they do not split the vote.
        rank: u32,
        may_campaign: bool,
    },
    NoLeader {
        may_campaign: bool,
    },
    /// See [`Standing::Stalled`].
    Stalled,
}

impl Standing {
    pub(crate) fn of(facts: Facts, options: &RaftShardOptions) -> Self {
        let RaftShardOptions { heartbeat, election_min, election_max, .. } = *options;
        match facts {
            Facts::Leader { unanswered } => {
                let Some(overdue) = unanswered.checked_sub(election_max) else { return Standing::Leading };
                // Long enough for the promises to expire and for an election.
                let period = election_max * 2 + heartbeat;
                if unanswered < options.leaderless_timeout() {
                    Standing::Yielding
                } else if (overdue.as_nanos() / period.as_nanos()).is_multiple_of(2) {
                    Standing::Isolated
                } else {
                    Standing::Probing
                }
            }
            Facts::Follower { silence, is_suspected, rank, may_campaign } => {
                // The standing is evaluated once per heartbeat, which adds up to one interval.
                let timeout = election_max + election_min - heartbeat + heartbeat * rank;
                let is_due = silence >= if is_suspected { election_max } else { timeout };
                if silence >= options.leaderless_timeout() {
                    Standing::of(Facts::NoLeader { may_campaign: may_campaign && is_due }, options)
                } else if is_due && may_campaign {
                    Standing::Doubting
                } else {
                    Standing::Following
                }
            }
            Facts::Stalled => Standing::Stalled,
            Facts::NoLeader { may_campaign: true } => Standing::Seeking,
            Facts::NoLeader { may_campaign: false } => Standing::Waiting,
        }
    }

    pub(crate) fn sends_heartbeats(self) -> bool {
        matches!(self, Standing::Leading | Standing::Probing)
    }

    /// Returns whether the replica needs openraft's election timer.
    pub(crate) fn campaigns(self) -> bool {
        matches!(self, Standing::Doubting | Standing::Seeking)
    }

    /// Returns whether the replica reports a leader, which may be itself.
    pub(crate) fn has_leader(self) -> bool {
        matches!(self, Standing::Leading | Standing::Yielding | Standing::Following | Standing::Doubting)
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Doubting, Following, Isolated, Leading, Probing, Seeking, Waiting, Yielding};
    use super::*;

    fn standing(facts: Facts) -> Standing {
        Standing::of(facts, &RaftShardOptions::default())
    }

    #[test]
    fn an_unanswered_leader_alternates_between_silence_and_probing() {
        let at = |ms| standing(Facts::Leader { unanswered: Duration::from_millis(ms) });
        assert_eq!(
            [0, 599, 600, 1_199, 1_200, 1_899, 1_900, 3_199, 3_200].map(at),
            [Leading, Leading, Yielding, Yielding, Isolated, Isolated, Probing, Probing, Isolated]
        );
    }

    #[test]
    fn followers_campaign_one_after_another_and_never_within_their_promise() {
        let table = [
            (899, false, 0, true, Following),
            (900, false, 0, true, Doubting),
            (999, false, 1, true, Following),
            (1_000, false, 1, true, Doubting),
            (599, true, 0, true, Following),
            (600, true, 1, true, Doubting),
            (1_100, false, 0, false, Following),
            (1_200, false, 0, true, Seeking),
            (1_200, false, 0, false, Waiting),
            (1_200, false, 4, true, Waiting),
            (1_300, false, 4, true, Seeking),
        ];
        for (ms, is_suspected, rank, may_campaign, expected) in table {
            let facts =
                Facts::Follower { silence: Duration::from_millis(ms), is_suspected, rank, may_campaign };
            assert_eq!(standing(facts), expected, "{facts:?}");
        }
    }
}
