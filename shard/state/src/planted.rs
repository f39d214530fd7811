//! Bugs that can be planted in a simulation to prove that it detects them.
//!
//! Without the `sim` feature, `planted` is always `false` and the guarded code is compiled out.

use std::sync::LazyLock;

macro_rules! bugs {
    ($($(#[$doc:meta])+ $bug:ident = $name:literal,)+) => {
        /// A bug modeled on a real or narrowly avoided mistake.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Bug {
            $($(#[$doc])+ $bug,)+
        }

        impl Bug {
            /// All bugs.
            pub const ALL: [Bug; [$($name),+].len()] = [$(Bug::$bug),+];

            /// Returns the name used on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)+
                }
            }
        }
    };
}

bugs! {
    /// An append is reported durable when it is queued.
    AcknowledgeBeforeFsync = "acknowledge-before-fsync",
    /// A vote is granted before it is durable.
    VoteBeforeFsync = "vote-before-fsync",
    /// A restarted voter forgets the lease that it granted.
    NoVoteDelay = "no-vote-delay",
    /// A conflicting suffix stays in the log.
    DropTruncation = "drop-truncation",
    /// An installed snapshot lacks the cached replies to request ids.
    ForgetRequestIds = "forget-request-ids",
    /// A new leader reads before an entry of its term is committed.
    ReadBeforeCommit = "read-before-commit",
    /// A failed fsync is treated as successful.
    IgnoreFailedFsync = "ignore-failed-fsync",
    /// A replica that lost its disk rejoins under its old id.
    ReuseReplicaId = "reuse-replica-id",
    /// A tombstone is dropped before every replica has seen it.
    ForgetTombstone = "forget-tombstone",
    /// A new leader does not publish the events that the previous leader may not have published.
    SkipUnpublishedTail = "skip-unpublished-tail",
    /// Log time stalls until the wall clock has caught up with it.
    StandingLogTime = "standing-log-time",
    /// A response is credited as if its request had been sent when the response arrived.
    CreditLateAnswers = "credit-late-answers",
    /// A leader derives its lease from its own election timeout, ignoring what its followers promise.
    LeaseByOwnSetting = "lease-by-own-setting",
    /// A voter that restarts with a lower election timeout forgets the longer promise that it made.
    ForgetEarlierPromise = "forget-earlier-promise",
    /// A lease is measured with a clock that stops while the machine is suspended.
    LeaseClockStops = "lease-clock-stops",
    /// A node that starts from an older copy of its disk votes as if it had lost nothing.
    TrustRestoredVolume = "trust-restored-volume",
    /// A repeated lock request takes the lock again, although another caller holds it by now.
    RegrantEndedLock = "regrant-ended-lock",
    /// A repeated lock request gets its first outcome, although that lease has partly or wholly passed.
    RepeatFirstGrant = "repeat-first-grant",
    /// The fencing token is the version of the lock, which restarts with each holder.
    TokenFromVersion = "token-from-version",
    /// A waiter that repeats its request moves to the end of the queue.
    RepeatLosesPlace = "repeat-loses-place",
    /// A claimed object stays in the queue of unclaimed objects.
    ClaimStaysQueued = "claim-stays-queued",
    /// A conditional delete succeeds if the object no longer exists.
    FinishAbsentItem = "finish-absent-item",
    /// An object does not return to the queue when its claim ends.
    ForgetExpiredClaim = "forget-expired-claim",
    /// A merge replaces a nested object instead of merging into it.
    ShallowMerge = "shallow-merge",
    /// A follower votes although a node heartbeat has renewed its promise.
    BreakPromise = "break-promise",
    /// A leader serves again after it has sent its successor the list of served requests.
    ReopenAfterHandover = "reopen-after-handover",
    /// A leader closes before the requests that only it receives have arrived.
    CloseBeforeRoundTrip = "close-before-round-trip",
    /// A divergent replica stops serving as soon as another one is preferred.
    ResignAtOnce = "resign-at-once",
    /// A node with a hung disk keeps its partitions.
    IgnoreHungDisk = "ignore-hung-disk",
    /// A damaged replica is not rebuilt.
    LeaveDamagedReplica = "leave-damaged-replica",
    /// A client keeps using a node that cannot serve it.
    StayOnBadNode = "stay-on-bad-node",
    /// Request ids are forgotten by log time, which steps with the wall clocks.
    RidWindowInLogTime = "rid-window-in-log-time",
    /// An exchange between divergent replicas is not repeated after it has failed.
    ForgetFailedExchange = "forget-failed-exchange",
    /// `eventual` replicas do not compare after they have sent changes.
    TrustSentChanges = "trust-sent-changes",
    /// An `mst` replica runs its queued commands when its disk resumes, although another one has served since.
    RunSupersededCommands = "run-superseded-commands",
    /// A leader purges entries that it is about to send.
    AppendAcrossPurge = "append-across-purge",
    /// A rebuilt `mst` replica stamps writes with times that the others have already agreed on.
    ForgetPromise = "forget-promise",
    /// A leader that stops during a transfer tells its successor that it has served nothing.
    EmptyListAfterStop = "empty-list-after-stop",
    /// A rebuilt `mst` replica starts without its promise if one message is lost.
    RecallOnce = "recall-once",
    /// An `eventual` replica does not pass on the entries that it inherits.
    KeepInheritance = "keep-inheritance",
    /// A claim that expires does not count as a failed attempt.
    ExpiryIsNoAttempt = "expiry-is-no-attempt",
    /// The token of an earlier claim is accepted during a later one.
    AcceptOldToken = "accept-old-token",
    /// Every delivery of an item counts as its first.
    UncountedDeliveries = "uncounted-deliveries",
    /// An item returns without a delay after a failed attempt.
    RetryAtOnce = "retry-at-once",
    /// The retry of a successful claim is told that the queue is empty.
    ForgetLostClaim = "forget-lost-claim",
    /// A command does not wait for the captured samples that arrived before it.
    CommandOvertakesSample = "command-overtakes-sample",
    /// A replica does not check whether a command has overtaken the samples in a stalled node.
    IgnoreStalls = "ignore-stalls",
    /// A node does not notice that the samples which another one forwards are delayed.
    IgnoreLateTicks = "ignore-late-ticks",
    /// A divergent replica takes a sample for new whenever it has matched no change with it.
    TrustUnmarkedChanges = "trust-unmarked-changes",
    /// A divergent replica that serves while it is cut off does not report the samples that it stamps late.
    TrustLateStamps = "trust-late-stamps",
    /// A captured sample is taken for an earlier command with the same value.
    SampleMatchesCommand = "sample-matches-command",
    /// A replica orders captured samples and the changes of its leader by its own wall clock.
    SamplesByWallClock = "samples-by-wall-clock",
    /// A follower's log time stays ahead of that of a leader that has restarted.
    FollowerKeepsItsTime = "follower-keeps-its-time",
    /// A leader's log time stays behind the wall clocks of the majority.
    LeaderKeepsItsTime = "leader-keeps-its-time",
    /// A restarted replica ignores the changes of its captured samples until its status shows that it follows.
    FollowByStatus = "follow-by-status",
    /// The steps of log time are not in the log, so a restarted replica takes them for elapsed time.
    UnrecordedSteps = "unrecorded-steps",
    /// The waiters for a lock take a step of log time for elapsed time.
    PlacesIgnoreSteps = "places-ignore-steps",
    /// A node runs the `mst` writes that waited while it was frozen, although another one has served since.
    IgnorePause = "ignore-pause",
}

impl Bug {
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
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Panics if the tests of containment ask for it: the environment variable `ODGM_TEST_PANIC` is set, and the key
/// contains `panic-in-STEP`. These tests run against any build of the program.
pub fn planted_panic(step: &str, key: &str) {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("ODGM_TEST_PANIC").is_some());
    assert!(!(*IS_ENABLED && key.contains(&format!("panic-in-{step}"))), "planted panic in {step}");
}
