//! The simulation's knowledge of every replica: the observations and the facts derived from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use odgm_checker::coordination::Observation;
use odgm_checker::history::{Answer, Operation};
use odgm_shard_server::replication::raft::Vote;
use odgm_shard_server::state::Change;
use odgm_storage::log::LogPosition;

use super::clock_faults::ClockFaults;
use super::coverage::Counter;

/// The location of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spot {
    pub(crate) node: u64,
    pub(crate) group: u64,
}

impl fmt::Display for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} group {}", self.node, self.group)
    }
}

/// A log entry, reduced to what the invariants compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) term: u64,
    pub(crate) hash: u64,
}

/// An observation at a replica.
#[derive(Debug)]
pub(crate) enum Seen {
    /// A replica started with this state on its disk.
    Started {
        replica: u64,
        vote: Option<Vote>,
        purged: Option<LogPosition>,
        entries: BTreeMap<u64, Stored>,
    },
    /// The replica was rebuilt: its disk was wiped deliberately.
    Wiped,
    Voted {
        vote: Vote,
    },
    VoteDurable {
        vote: Vote,
    },
    Appended {
        entries: Vec<(u64, Stored)>,
    },
    Durable {
        entries: Vec<(u64, Stored)>,
    },
    Truncated {
        keep: Option<u64>,
    },
    Purged {
        upto: LogPosition,
        /// The newest position that is stored in a snapshot.
        restorable: Option<u64>,
    },
    /// The data layer has applied all entries up to this position.
    Applied {
        position: LogPosition,
        state: u64,
        revision: u64,
    },
    /// The changes of a batch, in order.
    Changed {
        changes: Vec<Change>,
    },
    /// A replica without a log opened the data on its disk.
    Opened,
    /// The changes of a batch of a divergent replica, local or merged, in the replica's order.
    Diverged {
        changes: Vec<Change>,
    },
    /// A client operation on a divergent group finished. The stamp is that of the write or of the value read.
    Stamped {
        operation: Operation,
        time: u64,
    },
    /// A read barrier passed. Holds the highest index applied by any replica when the barrier began, and the
    /// index that this replica has applied now.
    BarrierPassed {
        committed: Option<u64>,
        applied: Option<u64>,
    },
    /// A client saw an event.
    Event {
        revision: u64,
        object: String,
        value: Option<String>,
    },
    /// A client operation finished.
    Answered {
        operation: Operation,
    },
    /// A client read without a barrier.
    ReadLocally {
        operation: Operation,
    },
    /// A client has had no reply for `waited`. `reachable` says whether the serving replica was reachable
    /// throughout.
    Unanswered {
        object: String,
        waited: Duration,
        reachable: bool,
    },
    /// After all faults healed and the clocks were corrected, a client wrote a key with a TTL of one second
    /// and read it five seconds later.
    Lasted {
        written: Answer,
        read: Answer,
    },
    /// A client used a lock, a work queue or a merge.
    Observed(Observation),
    /// A client is about to send the first request for a lock with this request id.
    LockRequested {
        ticket: String,
    },
    /// The last successful request for the lock with this token was sent at this time.
    Leased {
        token: u64,
        sent: Duration,
    },
    /// A lock request was refused with a place in the queue, which is promised until `until`.
    LockQueued {
        lock: String,
        ticket: String,
        sent: Duration,
        until: Duration,
    },
    /// A claim that was sent after this revision got an object, with the number of the attempt, or none.
    ClaimAnswered {
        worker: String,
        attempt: Option<u64>,
        after: u64,
    },
    /// A client read a captured key whose value it knew.
    ReadCaptured {
        object: String,
        /// Two values if the last samples may be lost.
        expected: BTreeSet<Option<String>>,
        found: Option<String>,
    },
    /// A client is about to give up its place.
    LockGivenUp {
        ticket: String,
    },
    /// After all faults healed, a client could not acquire a lock, drain a queue or read a document.
    Stuck {
        what: String,
    },
    /// A healthy, connected majority has served a client while the other nodes were faulty.
    Served,
    /// A healthy, connected majority has not served a client for this long.
    Unserved {
        waited: Duration,
    },
    /// These values were published some time ago, during planned transfers without any other fault.
    Published {
        values: BTreeSet<String>,
    },
    /// The wall clock of a node was set to this offset, in nanoseconds.
    ClockSet {
        offset: i64,
    },
    /// The process exited although no fault was injected into it.
    Failed {
        reason: String,
    },
    /// The state of a replica after all faults healed and the cluster had time to settle.
    Settled {
        applied: Option<u64>,
        state: u64,
    },
}

/// The known state of a replica.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub(crate) replica: u64,
    pub(crate) vote: Option<Vote>,
    pub(crate) durable_vote: Option<Vote>,
    pub(crate) purged: Option<u64>,
    pub(crate) entries: BTreeMap<u64, Stored>,
    pub(crate) durable: BTreeMap<u64, u64>,
}

impl Replica {
    /// Returns whether the replica durably holds the entry or a snapshot that covers it.
    pub(crate) fn holds_durably(&self, index: u64, term: u64) -> bool {
        self.purged.is_some_and(|purged| index <= purged) || self.durable.get(&index) == Some(&term)
    }
}

/// The known state of the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Number of replicas per group.
    pub(crate) copies: usize,
    pub(crate) replicas: BTreeMap<Spot, Replica>,
    /// By group and index: the term of each entry that some replica applied.
    pub(crate) committed: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// Committed changes by group and revision.
    pub(crate) ledger: BTreeMap<u64, BTreeMap<u64, Change>>,
    /// Number of changes that were committed, or accepted by divergent replicas.
    pub(crate) changes: u64,
    /// What the clients of each group observed of locks, work queues and merges.
    pub(crate) observations: BTreeMap<u64, Vec<Observation>>,
    pub(crate) clocks: ClockFaults,
    pub(crate) coverage: Counter,
}

impl Facts {
    /// Returns the changes of an observation that no replica has reported before, and whether changes are missing
    /// before them. A replica without a log may exit before it reports a durable change.
    pub(crate) fn new_changes<'a>(&self, at: Spot, seen: &'a Seen) -> (&'a [Change], bool) {
        let Seen::Changed { changes } = seen else { return (&[], false) };
        let last = self.ledger.get(&at.group).and_then(|ledger| ledger.keys().next_back().copied());
        let last = last.unwrap_or(0);
        let new = &changes[changes.partition_point(|change| change.revision <= last)..];
        (new, new.first().is_some_and(|first| first.revision != last + 1))
    }

    pub(crate) fn committed_upto(&self, group: u64) -> Option<u64> {
        self.committed.get(&group).and_then(|terms| terms.keys().next_back().copied())
    }

    /// Records an observation at a replica.
    pub(super) fn learn(&mut self, at: Spot, seen: Seen) {
        if let Some(change) = self.new_changes(at, &seen).0.last() {
            self.clocks.committed(at.group, change.time);
        }
        match &seen {
            Seen::Started { replica, vote, .. } => {
                self.clocks.started(at.node, at.group);
                // A leader that restarts may continue its term.
                if vote.is_some_and(|vote| vote.committed && vote.leader_id.voted_for == *replica) {
                    self.clocks.elected(at.node, at.group);
                }
            }
            Seen::Opened => {
                self.clocks.started(at.node, at.group);
                self.clocks.elected(at.node, at.group);
            }
            Seen::Voted { vote }
                if vote.committed
                    && self.replicas.get(&at).is_some_and(|it| it.replica == vote.leader_id.voted_for) =>
            {
                self.clocks.elected(at.node, at.group);
            }
            Seen::Changed { changes } => {
                changes.last().into_iter().for_each(|last| self.clocks.applied(at.node, at.group, last.time))
            }
            Seen::ClockSet { offset } => return self.clocks.set(at.node, *offset),
            _ => {}
        }
        let replica = self.replicas.entry(at).or_default();
        match seen {
            Seen::Observed(observation) => self.observations.entry(at.group).or_default().push(observation),
            Seen::Started { replica: id, vote, purged, entries } => {
                let durable = entries.iter().map(|(index, entry)| (*index, entry.term)).collect();
                let purged = purged.map(|at| at.index);
                *replica = Replica { replica: id, vote, durable_vote: vote, purged, entries, durable };
            }
            Seen::Wiped => *replica = Replica::default(),
            Seen::Voted { vote } => replica.vote = Some(vote),
            Seen::VoteDurable { vote } => replica.durable_vote = Some(vote),
            Seen::Appended { entries } => replica.entries.extend(entries),
            Seen::Durable { entries } => {
                for (index, entry) in entries {
                    // The entry may have been truncated in the meantime.
                    if replica.entries.get(&index) == Some(&entry) {
                        replica.durable.insert(index, entry.term);
                    }
                }
            }
            Seen::Truncated { keep } => {
                let from = keep.map_or(0, |keep| keep + 1);
                replica.entries.split_off(&from);
                replica.durable.split_off(&from);
            }
            Seen::Purged { upto, .. } => {
                replica.purged = replica.purged.max(Some(upto.index));
                replica.entries = replica.entries.split_off(&(upto.index + 1));
                replica.durable = replica.durable.split_off(&(upto.index + 1));
            }
            Seen::Applied { position, .. } => {
                let terms = self.committed.entry(at.group).or_default();
                let from = terms.keys().next_back().map_or(0, |last| last + 1);
                for (index, entry) in replica.entries.range(from..).take_while(|(i, _)| **i <= position.index)
                {
                    terms.insert(*index, entry.term);
                }
                terms.insert(position.index, position.term);
            }
            Seen::Changed { changes } => {
                let ledger = self.ledger.entry(at.group).or_default();
                for change in changes {
                    ledger.entry(change.revision).or_insert_with(|| {
                        self.changes += 1;
                        change
                    });
                }
            }
            Seen::Diverged { changes } => self.changes += changes.len() as u64,
            _ => {}
        }
    }
}
