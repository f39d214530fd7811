//! Bugs that can be planted in a simulation to prove that it detects them.
//!
//! Without the `sim` feature, `planted` is always `false` and the guarded code is compiled out.

/// A bug modeled on a real or narrowly avoided mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Bug {
    /// An append is reported durable when it is queued.
    AcknowledgeBeforeFsync,
    /// A vote is granted before it is durable.
    VoteBeforeFsync,
    /// A restarted voter forgets the lease that it granted.
    NoVoteDelay,
    /// A conflicting suffix stays in the log.
    DropTruncation,
    /// An installed snapshot lacks the cached replies to request ids.
    ForgetRequestIds,
    /// A new leader reads before an entry of its term is committed.
    ReadBeforeCommit,
    /// A failed fsync is treated as successful.
    IgnoreFailedFsync,
    /// A replica that lost its disk rejoins under its old id.
    ReuseReplicaId,
    /// A tombstone is dropped before every replica has seen it.
    ForgetTombstone,
    /// A new leader does not publish the events that the previous leader may not have published.
    SkipUnpublishedTail,
    /// Log time stalls until the wall clock has caught up with it.
    StandingLogTime,
    /// A response is credited as if its request had been sent when the response arrived.
    CreditLateAnswers,
    /// A leader derives its lease from its own election timeout, ignoring what its followers promise.
    LeaseByOwnSetting,
    /// A voter that restarts with a lower election timeout forgets the longer promise that it made.
    ForgetEarlierPromise,
    /// A lease is measured with a clock that stops while the machine is suspended.
    LeaseClockStops,
    /// A node that starts from an older copy of its disk votes as if it had lost nothing.
    TrustRestoredVolume,
    /// A repeated lock request takes the lock again, although another caller holds it by now.
    RegrantEndedLock,
    /// A repeated lock request gets its first outcome, although that lease has partly or wholly passed.
    RepeatFirstGrant,
    /// The fencing token is the version of the lock, which restarts with each holder.
    TokenFromVersion,
    /// A waiter that repeats its request moves to the end of the queue.
    RepeatLosesPlace,
    /// A claimed object stays in the queue of unclaimed objects.
    ClaimStaysQueued,
    /// A conditional delete succeeds if the object no longer exists.
    FinishAbsentItem,
    /// An object does not return to the queue when its claim ends.
    ForgetExpiredClaim,
    /// A merge replaces a nested object instead of merging into it.
    ShallowMerge,
    /// A follower votes although a node heartbeat has renewed its promise.
    BreakPromise,
    /// A leader serves again after it has sent its successor the list of served requests.
    ReopenAfterHandover,
    /// A leader closes before the requests that only it receives have arrived.
    CloseBeforeRoundTrip,
    /// A node with a hung disk keeps its partitions.
    IgnoreHungDisk,
    /// A damaged replica is not rebuilt.
    LeaveDamagedReplica,
    /// A client keeps using a node that cannot serve it.
    StayOnBadNode,
    /// Request ids are forgotten by log time, which steps with the wall clocks.
    RidWindowInLogTime,
    /// An exchange between divergent replicas is not repeated after it has failed.
    ForgetFailedExchange,
    /// `eventual` replicas do not compare after they have sent changes.
    TrustSentChanges,
    /// An `mst` replica runs its queued commands when its disk resumes, although another one has served since.
    RunSupersededCommands,
    /// A leader sends the entries that follow a purged one as if there were no gap.
    AppendAcrossPurge,
    /// A rebuilt `mst` replica stamps writes with times that the others have already agreed on.
    ForgetPromise,
    /// A leader that stops during a transfer tells its successor that it has served nothing.
    EmptyListAfterStop,
    /// A rebuilt `mst` replica starts without its promise if one message is lost.
    RecallOnce,
    /// An `eventual` replica does not pass on the entries that it inherits.
    KeepInheritance,
    /// A claim that expires does not count as a failed attempt.
    ExpiryIsNoAttempt,
    /// An item returns without a delay after a failed attempt.
    RetryAtOnce,
    /// The retry of a successful claim is told that the queue is empty.
    ForgetLostClaim,
    /// A command does not wait for the captured samples that arrived before it.
    CommandOvertakesSample,
    /// A captured sample is taken for an earlier command with the same value.
    SampleMatchesCommand,
    /// A replica orders captured samples and the changes of its leader by its own wall clock.
    SamplesByWallClock,
    /// A follower's log time stays ahead of that of a leader that has restarted.
    FollowerKeepsItsTime,
    /// A leader's log time stays behind the wall clocks of the majority.
    LeaderKeepsItsTime,
    /// A restarted replica ignores the changes of its captured samples until its status shows that it follows.
    FollowByStatus,
    /// The steps of log time are not in the log, so a restarted replica takes them for elapsed time.
    UnrecordedSteps,
    /// The waiters for a lock take a step of log time for elapsed time.
    PlacesIgnoreSteps,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Bug; 50] = [
        Bug::AcknowledgeBeforeFsync,
        Bug::VoteBeforeFsync,
        Bug::NoVoteDelay,
        Bug::DropTruncation,
        Bug::ForgetRequestIds,
        Bug::ReadBeforeCommit,
        Bug::IgnoreFailedFsync,
        Bug::ReuseReplicaId,
        Bug::ForgetTombstone,
        Bug::SkipUnpublishedTail,
        Bug::StandingLogTime,
        Bug::CreditLateAnswers,
        Bug::LeaseByOwnSetting,
        Bug::ForgetEarlierPromise,
        Bug::LeaseClockStops,
        Bug::TrustRestoredVolume,
        Bug::RegrantEndedLock,
        Bug::RepeatFirstGrant,
        Bug::TokenFromVersion,
        Bug::RepeatLosesPlace,
        Bug::ClaimStaysQueued,
        Bug::FinishAbsentItem,
        Bug::ForgetExpiredClaim,
        Bug::ShallowMerge,
        Bug::BreakPromise,
        Bug::ReopenAfterHandover,
        Bug::CloseBeforeRoundTrip,
        Bug::IgnoreHungDisk,
        Bug::LeaveDamagedReplica,
        Bug::StayOnBadNode,
        Bug::RidWindowInLogTime,
        Bug::ForgetFailedExchange,
        Bug::TrustSentChanges,
        Bug::RunSupersededCommands,
        Bug::AppendAcrossPurge,
        Bug::ForgetPromise,
        Bug::EmptyListAfterStop,
        Bug::RecallOnce,
        Bug::KeepInheritance,
        Bug::ExpiryIsNoAttempt,
        Bug::RetryAtOnce,
        Bug::ForgetLostClaim,
        Bug::CommandOvertakesSample,
        Bug::SampleMatchesCommand,
        Bug::SamplesByWallClock,
        Bug::FollowerKeepsItsTime,
        Bug::LeaderKeepsItsTime,
        Bug::FollowByStatus,
        Bug::UnrecordedSteps,
        Bug::PlacesIgnoreSteps,
    ];

    /// Returns the command-line name of the bug.
    pub fn name(self) -> &'static str {
        match self {
            Bug::AcknowledgeBeforeFsync => "acknowledge-before-fsync",
            Bug::VoteBeforeFsync => "vote-before-fsync",
            Bug::NoVoteDelay => "no-vote-delay",
            Bug::DropTruncation => "drop-truncation",
            Bug::ForgetRequestIds => "forget-request-ids",
            Bug::ReadBeforeCommit => "read-before-commit",
            Bug::IgnoreFailedFsync => "ignore-failed-fsync",
            Bug::ReuseReplicaId => "reuse-replica-id",
            Bug::ForgetTombstone => "forget-tombstone",
            Bug::SkipUnpublishedTail => "skip-unpublished-tail",
            Bug::StandingLogTime => "standing-log-time",
            Bug::CreditLateAnswers => "credit-late-answers",
            Bug::LeaseByOwnSetting => "lease-by-own-setting",
            Bug::ForgetEarlierPromise => "forget-earlier-promise",
            Bug::LeaseClockStops => "lease-clock-stops",
            Bug::TrustRestoredVolume => "trust-restored-volume",
            Bug::RegrantEndedLock => "regrant-ended-lock",
            Bug::RepeatFirstGrant => "repeat-first-grant",
            Bug::TokenFromVersion => "token-from-version",
            Bug::RepeatLosesPlace => "repeat-loses-place",
            Bug::ClaimStaysQueued => "claim-stays-queued",
            Bug::FinishAbsentItem => "finish-absent-item",
            Bug::ForgetExpiredClaim => "forget-expired-claim",
            Bug::ShallowMerge => "shallow-merge",
            Bug::BreakPromise => "break-promise",
            Bug::ReopenAfterHandover => "reopen-after-handover",
            Bug::CloseBeforeRoundTrip => "close-before-round-trip",
            Bug::IgnoreHungDisk => "ignore-hung-disk",
            Bug::LeaveDamagedReplica => "leave-damaged-replica",
            Bug::StayOnBadNode => "stay-on-bad-node",
            Bug::RidWindowInLogTime => "rid-window-in-log-time",
            Bug::ForgetFailedExchange => "forget-failed-exchange",
            Bug::TrustSentChanges => "trust-sent-changes",
            Bug::RunSupersededCommands => "run-superseded-commands",
            Bug::AppendAcrossPurge => "append-across-purge",
            Bug::ForgetPromise => "forget-promise",
            Bug::EmptyListAfterStop => "empty-list-after-stop",
            Bug::RecallOnce => "recall-once",
            Bug::KeepInheritance => "keep-inheritance",
            Bug::ExpiryIsNoAttempt => "expiry-is-no-attempt",
            Bug::RetryAtOnce => "retry-at-once",
            Bug::ForgetLostClaim => "forget-lost-claim",
            Bug::CommandOvertakesSample => "command-overtakes-sample",
            Bug::SampleMatchesCommand => "sample-matches-command",
            Bug::SamplesByWallClock => "samples-by-wall-clock",
            Bug::FollowerKeepsItsTime => "follower-keeps-its-time",
            Bug::LeaderKeepsItsTime => "leader-keeps-its-time",
            Bug::FollowByStatus => "follow-by-status",
            Bug::UnrecordedSteps => "unrecorded-steps",
            Bug::PlacesIgnoreSteps => "places-ignore-steps",
        }
    }

    /// Returns the bug with this name.
    pub fn parse(name: &str) -> Option<Bug> {
        Bug::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

#[cfg(feature = "sim")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug in all code that subsequently runs on this thread; `None` removes it.
#[cfg(feature = "sim")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether this bug is planted on this thread.
#[cfg(feature = "sim")]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Always returns `false`: production builds have no planted bugs.
#[cfg(not(feature = "sim"))]
pub(crate) const fn planted(_: Bug) -> bool {
    false
}
