//! Starts a replica: opens its storage layers, starts openraft on them, and spawns its tasks.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::log::RaftLogStorage;
use odgm_transport::timer::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use openraft_rt::Instant;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::election::liveness::Liveness;
use super::heartbeats::clocks::VoterClocks;
use super::heartbeats::replies::Heartbeats;
use super::heartbeats::rounds::Rounds;
use super::heartbeats::{group, older_nodes};
use super::repair::fork::ForkCheck;
use super::repair::incomplete::{Part, Recovery};
use super::repair::refill::fit_log;
use super::shard::RaftShard;
use super::store::admission::Admission;
use super::store::compaction;
use super::store::growth::Growth;
use super::store::log::Log;
use super::store::pull::Puller;
use super::store::snapshot::SnapshotSet;
use super::store::state_machine::{Raft, ReplicaState, StateMachine};
use super::wire::inbox::{self, RpcHandler};
use super::wire::network::Network;
use super::wire::router::Mailbox;
use super::{RaftRouter, RaftShardOptions, reads, status, writes};
use crate::planted::{Bug, planted};
use crate::replication::queue::{self, Pending};
use crate::replication::{ReplicaParts, ShardStatus};
use crate::runtime::Runtime;
use crate::{Error, Result};

impl<R: Runtime> RaftShard<R> {
    /// Opens the replica from its storage layers and joins its group. A replica without a log or data waits
    /// for [`RaftShard::initialize`] or for a leader to add it. Its id must never have been used by another
    /// replica of the group, or by this one before it lost its disk. `router` is the router of this node.
    ///
    /// # Errors
    /// Fails if the options are invalid, a storage layer fails, or the log does not match the data.
    ///
    /// The future is boxed, like that of [`RaftShard::snapshot`], because the compiler cannot prove that a
    /// future awaiting the runtime's own futures is `Send`.
    pub fn start(
        parts: ReplicaParts,
        router: Arc<RaftRouter<R>>,
        options: RaftShardOptions,
    ) -> BoxFuture<'static, Result<Arc<Self>>> {
        Box::pin(open(parts, router, options))
    }
}

async fn open<R: Runtime>(
    parts: ReplicaParts,
    router: Arc<RaftRouter<R>>,
    options: RaftShardOptions,
) -> Result<Arc<RaftShard<R>>> {
    options.validate()?;
    let ReplicaParts { group, replica, log, snapshots, retain, data, dir, sink, .. } = parts;
    let started = R::Instant::now();
    let growth = Growth::new(options.snapshot_entries, options.snapshot_bytes);
    let state = R::blocking(move || {
        let snapshots = Arc::new(SnapshotSet::open(dir, data, snapshots, retain)?);
        ReplicaState::open(snapshots, growth).map(Arc::new)
    })
    .await?;
    let clocks = Arc::new(VoterClocks::<R>::new(&state.table()));
    let mut machine = StateMachine::new(state.clone(), sink, clocks.clone(), started);
    // With in-memory snapshots, a refill leaves only the data.
    let is_refilled =
        state.snapshots.current().is_none() && state.applied() > log.committed().max(log.state().last);
    // The newest snapshot was damaged, and openraft needs one from which the log continues.
    let (stored, purged) = (state.snapshots.restorable().get(), log.state().purged);
    let is_outdated = stored.is_some() && stored < purged && state.applied() >= purged;
    if is_refilled || is_outdated || state.applied().map(|at| at.index) > log.state().last.map(|at| at.index)
    {
        // A killed process may lose the tail of its log although its data already includes those entries,
        // because an entry is applied once a majority has it. The log continues after those entries, so they
        // must be durable.
        machine.store_applied().await?;
    }
    if let Some(stored) = state.snapshots.restorable().get() {
        fit_log::<R>(&log, replica, stored).await?;
    }
    state.growth.count_held(&*log, state.snapshots.restorable().get(), state.applied());
    let mailbox = router
        .register(group, replica.0)
        .ok_or_else(|| Error::Invalid(format!("group {group} already has a replica on this node")))?;
    let (links, elections) = (router.links().clone(), router.elections().clone());
    let liveness = Liveness::new((group, replica.0), options.clone(), links, elections, clocks);
    let own_log = log.clone();
    let network = Network {
        router: router.clone(),
        group,
        replica: replica.0,
        window_bytes: options.window_bytes,
        committed: Arc::new(move || own_log.committed().map(|at| at.index)),
        liveness: liveness.clone(),
        streams: Arc::new(AtomicU64::new(R::random())),
    };
    // A replica without a persisted vote never followed a leader, so it granted no lease.
    let has_voted = log.vote().filter(|_| !planted(Bug::NoVoteDelay));
    let votes_from = has_voted.map(|_| started + options.vote_delay());
    let adapter = Log::<R>::new(log.clone(), state.snapshots.restorable(), state.timeline.clone());
    let is_restored = router.restored().contains(group);
    let config = config(&options)?;
    let raft = match Raft::<R>::new(replica.0, config, network, adapter, machine).await {
        Ok(raft) => raft,
        Err(fatal) => {
            router.unregister(group);
            return Err(Error::Internal(fatal.to_string()));
        }
    };
    // A restored replica may be the only voter in a membership that has since changed.
    let alone = !is_restored && elect_if_alone(&raft, replica).await?;
    let votes_from = votes_from.filter(|_| !alone);
    let part = if options.incomplete && !alone { Part::None } else { Part::Campaigns };
    let recovery = Arc::new(Recovery::new(part));
    if is_restored {
        recovery.set_restored();
    }
    let forks = ForkCheck::new(raft.clone(), log.clone(), state.clone(), recovery.clone());

    let (status_sender, status) = watch::channel(ShardStatus::unknown());
    let (writes, proposals) = queue::channel(options.inflight_bytes);
    let (reads, barriers) = reads::channel(raft.clone(), log.clone(), liveness.clone());
    let stop = CancellationToken::new();
    liveness.start(recovery.clone(), votes_from);
    router.heartbeats().register(liveness.clone());
    let handler = RpcHandler {
        raft: raft.clone(),
        heartbeats: Heartbeats::new(raft.clone(), liveness.clone()),
        liveness: liveness.clone(),
        snapshots: state.snapshots.clone(),
        puller: Puller::new(router.clone(), state.snapshots.clone(), group, replica.0),
        started,
        votes_from,
        recovery: recovery.clone(),
        forks: forks.clone(),
    };
    let work = Work {
        mailbox,
        rounds: router.rounds(status::POSITIONS_ROUND),
        admission: Admission::new(router.clone(), raft.clone(), state.clone(), group),
        handler,
        status: status_sender,
        proposals,
        barriers,
    };
    let tasks = Arc::new(Mutex::new(work.begin(&state, &log, &options, &stop)));
    let shard = RaftShard {
        group,
        replica,
        options,
        votes_from,
        recovery,
        forks,
        liveness,
        log,
        raft,
        state,
        started,
        status,
        writes,
        reads,
        router,
        stop,
        tasks,
    };
    Ok(Arc::new(shard))
}

/// Returns whether this replica is the only voter. If so, it has granted no lease to another replica and
/// campaigns immediately.
async fn elect_if_alone<R: Runtime>(raft: &Raft<R>, replica: ReplicaId) -> Result<bool> {
    let fatal = |fatal: openraft::errors::Fatal<_>| Error::Internal(fatal.to_string());
    let alone =
        move |state: &openraft::RaftState<_>| state.membership_state.effective().voter_ids().eq([replica.0]);
    let alone = raft.with_raft_state(alone).await.map_err(fatal)?;
    if alone {
        raft.trigger().elect(false).await.map_err(fatal)?;
    }
    Ok(alone)
}

/// The state needed by the tasks of a replica.
struct Work<R: Runtime> {
    mailbox: Mailbox,
    admission: Admission<R>,
    handler: RpcHandler<R>,
    status: watch::Sender<ShardStatus>,
    rounds: Rounds<R>,
    proposals: mpsc::UnboundedReceiver<Pending>,
    barriers: reads::Barriers<R>,
}

impl<R: Runtime> Work<R> {
    fn begin(
        self,
        state: &Arc<ReplicaState>,
        log: &Arc<dyn RaftLogStorage>,
        options: &RaftShardOptions,
        stop: &CancellationToken,
    ) -> Vec<R::JoinHandle<()>> {
        let Work { mailbox, admission, handler, status, rounds, proposals, barriers } = self;
        let started = handler.started;
        let (recovery, liveness) = (handler.recovery.clone(), handler.liveness.clone());
        let raft = handler.raft.clone();
        let mut tasks = vec![
            R::spawn(inbox::serve_appends(
                raft.clone(),
                liveness.clone(),
                admission,
                state.quarantine.clone(),
                handler.forks.clone(),
                mailbox.appends,
            )),
            R::spawn(inbox::serve_requests(handler, mailbox.others)),
            R::spawn(status::publish(
                raft.clone(),
                liveness.clone(),
                status,
                state.quarantine.clone(),
                rounds,
            )),
        ];
        let mut spawn = |task: BoxFuture<'static, ()>| {
            let stop = stop.clone();
            tasks.push(R::spawn(async move {
                let _ = stop.run_until_cancelled(task).await;
            }));
        };
        if recovery.part() == Part::None {
            let (raft, recovery) = (raft.clone(), recovery.clone());
            spawn(Box::pin(async move { recovery.follow(raft).await }));
        }
        spawn(Box::pin(writes::propose(raft.clone(), liveness.clone(), proposals)));
        spawn(Box::pin(reads::confirm(barriers)));
        spawn(Box::pin(group::run(raft.clone(), liveness.clone())));
        spawn(Box::pin(compaction::run(
            raft.clone(),
            state.clone(),
            log.clone(),
            options.keep_entries,
            started,
        )));
        spawn(Box::pin(older_nodes::wake_until_caught_up(raft, liveness, recovery)));
        tasks
    }
}

fn config(options: &RaftShardOptions) -> Result<Arc<Config>> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (heartbeat, max) = (ms(options.heartbeat), ms(options.election_max));
    let config = Config {
        cluster_name: "odgm".to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: ms(options.election_min),
        election_timeout_max: max,
        // Limits the time without progress. The ranges of several groups may share a quarter of the slowest
        // link.
        install_snapshot_timeout: 60_000,
        max_payload_entries: 1024,
        snapshot_policy: SnapshotPolicy::Never,
        // Only `compaction` purges: openraft's own rule would cancel a purge that is waiting for a follower.
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(4096),
        notification_channel_size: Some(4096),
        // See `Liveness`.
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // openraft would mistake an idle group for one that lost its quorum. See `Standing::Yielding`.
        quorum_loss_probe_interval: None,
        // If logs are not synced, a follower may restart with fewer entries than it acknowledged. It receives
        // them again and does not vote until then; see `recovery`.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| Error::Invalid(error.to_string()))
}
