//! Rebuilds the replicas that [need a source](Condition::needs_source), as [`next`] decides, and those whose disks
//! cannot hold a snapshot beside their data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use metrics::{counter, gauge};
use odgm_shard_protocol::object::GroupId;
use odgm_storage::composite::is_damage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{PeerId, RpcError};
use odgm_transport::timer::BoxFuture;

use super::condition::{Condition, Repair, Source, instead_of_refill, next};
use super::host::{Assigned, Disposal, Readable};
use super::messages::{Message, Reply};
use super::supervisor::Supervisor;
use super::transfer::{successors, transfer};
use crate::cluster::{ReplicaRecord, Replication};
use crate::planted::{Bug, planted};
use crate::replication::mst::RestoredTable;
use crate::runtime::{Runtime, until_next_second};
use crate::state::Position;
use crate::{Error, Result};

/// Maximum number of replicas that are rebuilt concurrently.
const CONCURRENT: usize = 4;
/// The pause after the first attempt. It doubles with each further one, because a bad disk damages a replica again.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// Attempts are forgotten after this time without another.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Interval at which a source is asked whether its snapshot is complete.
const EXPORT_POLL: Duration = Duration::from_millis(100);
/// How long a task of a closed replica, such as a read or a merge, may keep its files open.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of consecutive polls without a reply after which another source is tried.
const SILENT_POLLS: u32 = 5;

/// The attempts to rebuild one replica.
#[derive(Debug, Default)]
struct Attempts {
    count: u32,
    /// The uptime from which the next one may begin.
    due: Duration,
    logged: String,
}

impl<R: Runtime> Supervisor<R> {
    /// Inspects the replicas every second, and rebuilds those that need it. Never completes.
    pub fn repair(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (mut earlier, mut busy) = (BTreeMap::<GroupId, Attempts>::new(), BTreeSet::new());
            let mut running = FuturesUnordered::<BoxFuture<'_, _>>::new();
            loop {
                let (now, mut needy) = (R::uptime(), self.host.assigned());
                needy.retain(|assigned| {
                    self.condition(assigned.group).needs_source() && !planted(Bug::LeaveDamagedReplica)
                });
                let quarantined = needy
                    .iter()
                    .filter(|assigned| self.condition(assigned.group) == Condition::Quarantined)
                    .count();
                gauge!("odgm_replicas_quarantined").set(quarantined as f64);
                gauge!("odgm_replicas_damaged").set((needy.len() - quarantined) as f64);
                needy.extend(
                    self.host.assigned().into_iter().filter(|assigned| self.is_cramped(assigned.group)),
                );
                earlier.retain(|_, attempts| now < attempts.due + FORGET_AFTER);
                needy.sort_by_key(|assigned| earlier.get(&assigned.group).map(|attempts| attempts.due));
                for assigned @ Assigned { group, .. } in needy {
                    if running.len() < CONCURRENT
                        && earlier.get(&group).is_none_or(|attempts| now >= attempts.due)
                        && busy.insert(group)
                    {
                        let attempt = self.attempt(assigned, earlier.remove(&group).unwrap_or_default());
                        running.push(Box::pin(attempt.map(move |attempts| (group, attempts))));
                    }
                }
                tokio::select! {
                    biased;
                    Some((group, attempts)) = running.next() => {
                        busy.remove(&group);
                        earlier.insert(group, attempts);
                    }
                    () = self.inspect.notified() => {}
                    () = R::sleep(until_next_second::<R>()) => {}
                }
            }
        })
    }

    async fn attempt(&self, assigned: Assigned, mut attempts: Attempts) -> Attempts {
        let (group, sources) = (assigned.group, self.sources(assigned.group).await);
        let (claim, condition) = (self.claim(group), self.condition(group));
        attempts.due = R::uptime() + FIRST_PAUSE;
        if claim.is_some() && self.is_cramped(group) {
            if let Repair::Discard(leader) = next(assigned.kind, Condition::Lost, &sources, 0) {
                match Box::pin(self.make_space(assigned, leader)).await {
                    Ok(()) => counter!("odgm_replica_rebuilds_total").increment(1),
                    Err(error) => {
                        tracing::warn!(%group, %error, "failed to rebuild the replica in place; retrying");
                        attempts.due = R::uptime() + LONGEST_PAUSE;
                    }
                }
            }
            drop(claim);
            self.host.resume(group);
            return attempts;
        }
        if claim.is_none() || !condition.needs_source() {
            return attempts;
        }
        if !sources.is_empty() {
            Box::pin(self.step_down(group, &sources)).await;
        }
        let rebuilding: BoxFuture<'_, _> = match next(assigned.kind, condition, &sources, attempts.count) {
            Repair::Refill(source) => {
                match instead_of_refill(source, &sources, self.raft_router.room().snapshot_bytes()) {
                    Some(leader) => Box::pin(self.make_space(assigned, leader)),
                    None => Box::pin(self.refill(assigned, source)),
                }
            }
            Repair::Discard(heir) => {
                match instead_of_refill(heir, &sources, self.raft_router.room().snapshot_bytes()) {
                    Some(leader) if assigned.kind == Replication::Raft => {
                        Box::pin(self.make_space(assigned, leader))
                    }
                    _ => Box::pin(self.give_up(assigned, heir)),
                }
            }
            Repair::Wait(reason) => {
                if std::mem::replace(&mut attempts.logged, reason.to_owned()) != reason {
                    tracing::warn!(%group, reason, "cannot rebuild the {condition} replica yet");
                }
                return attempts;
            }
        };
        tracing::info!(%group, "rebuilding a {condition} replica");
        self.rebuilding.lock().unpoisoned().insert(group, condition);
        match rebuilding.await {
            Ok(()) => {
                self.note_start(group, None);
                counter!("odgm_replica_rebuilds_total").increment(1);
                tracing::info!(%group, "rebuilt the replica; it starts again and catches up");
            }
            Err(error) => {
                tracing::warn!(%group, %error, "failed to rebuild the {condition} replica; retrying")
            }
        }
        drop(claim);
        self.host.resume(group);
        self.rebuilding.lock().unpoisoned().remove(&group);
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(attempts.count)).min(LONGEST_PAUSE);
        Attempts { count: attempts.count + 1, due: R::uptime() + pause, logged: String::new() }
    }

    /// A restored replica still has its data if an earlier attempt has failed or crashed before deleting it.
    fn is_cramped(&self, group: GroupId) -> bool {
        self.raft_router.room().is_cramped(group, R::uptime())
            && matches!(self.condition(group), Condition::Sound | Condition::Incomplete | Condition::Restored)
    }

    /// Deletes a lagging or damaged replica, once the leader has read all of its own snapshot and a majority is sound without it.
    /// It starts again as [`Condition::Restored`].
    async fn make_space(&self, Assigned { group, kind, .. }: Assigned, leader: ReplicaRecord) -> Result<()> {
        let verified = self.read_by(leader, Message::Verify { group, id: R::random() }).await?;
        // That takes a while.
        let repair = next(kind, Condition::Lost, &self.sources(group).await, 0);
        let is_needed = self.is_cramped(group) || self.condition(group).needs_source();
        if verified != Reply::Done || repair != Repair::Discard(leader) || !is_needed {
            return Err(Error::Unavailable(
                "the other replicas are not verified to have the data".to_owned(),
            ));
        }
        tracing::warn!(%group, "there is no space for a snapshot beside the replica; rebuilding it in place");
        self.close_under_leader(group).await?;
        self.raft_router.room().forget_cramped(group);
        self.volume.set_discarded(group);
        let deadline = R::uptime() + RELEASE_TIMEOUT;
        loop {
            match self.remove(group, Disposal::Delete).await {
                Err(Error::Storage(odgm_storage::Error::Locked { .. })) if R::uptime() < deadline => {
                    R::sleep(EXPORT_POLL).await;
                }
                removed => return removed,
            }
        }
    }

    /// Closes a Raft replica, and fails unless the others have a leader without it.
    async fn close_under_leader(&self, group: GroupId) -> Result<()> {
        self.host.close(group).await;
        let leader = self.volume.find_leader(group).await;
        leader.map(drop).ok_or_else(|| Error::Unavailable("no majority confirms a leader".to_owned()))
    }

    /// Asks all nodes, because the members that a damaged replica knows may be wrong.
    async fn sources(&self, group: GroupId) -> Vec<Source> {
        let (links, request) = (self.links(), Message::Source { group });
        let replies = join_all(links.peers().into_keys().map(|peer| links.ask(peer, &request))).await;
        replies
            .into_iter()
            .filter_map(|reply| if let Ok(Reply::Source(source)) = reply { Some(source) } else { None })
            .collect()
    }

    /// Hands leadership to a sound replica.
    async fn step_down(&self, group: GroupId, sound: &[Source]) {
        if let Some(raft) = self.host.raft(group).filter(|raft| raft.is_leader()) {
            let ready = successors(&raft)
                .into_iter()
                .filter(|ready| sound.iter().any(|sound| sound.record == *ready));
            // After a failure, this is repeated, or the others elect a leader when this replica closes.
            let _ = transfer(raft, self.host.object(group), ready.map(|ready| ready.replica).collect()).await;
        }
    }

    /// The replica keeps running and keeps its data until a verified copy is on the disk.
    async fn refill(&self, assigned: Assigned, source: ReplicaRecord) -> Result<()> {
        let Assigned { group, replica, .. } = assigned;
        // The running replica may purge its log beyond the first copy.
        for _ in 0..2 {
            let copied = self.copy(assigned, source).await?;
            self.host.close(group).await;
            if self.on_files(move |files| files.purged(group)).await? <= copied {
                return self.on_files(move |files| files.commit_refill(group, replica)).await;
            }
        }
        Err(Error::Unavailable(
            "the healthy replica is further behind than the log of this one reaches".to_owned(),
        ))
    }

    /// Downloads a new snapshot of `source`, and returns its position.
    async fn copy(
        &self,
        Assigned { group, replica, .. }: Assigned,
        source: ReplicaRecord,
    ) -> Result<Option<Position>> {
        let Reply::Exported { id, stored_bytes, position } =
            self.read_by(source, Message::Export { group, id: R::random() }).await?
        else {
            return Err(Error::Unavailable("the other replica sent no snapshot".to_owned()));
        };
        let snapshot = (id, stored_bytes);
        let store = self.on_files(move |files| files.begin_refill(group, replica)).await?;
        self.raft_router.download((group, replica), source, snapshot, store).await.map(|()| position)
    }

    /// Waits until `source` has read all its data, which proves that it is not damaged too.
    async fn read_by(&self, source: ReplicaRecord, request: Message) -> Result<Reply> {
        let mut silent = 0;
        loop {
            match self.links().ask(PeerId(source.node.0), &request).await {
                Ok(Reply::Exporting) => silent = 0,
                Ok(reply) => return Ok(reply),
                Err(RpcError::Undelivered(odgm_transport::Error::Timeout(_))) if silent < SILENT_POLLS => {
                    silent += 1
                }
                Err(error) => {
                    return Err(Error::Unavailable(format!("cannot read the other replica: {error}")));
                }
            }
            R::sleep(EXPORT_POLL).await;
        }
    }

    async fn give_up(&self, assigned: Assigned, heir: ReplicaRecord) -> Result<()> {
        let group = assigned.group;
        if assigned.kind == Replication::Raft {
            self.close_under_leader(group).await?;
        } else {
            self.salvage(assigned, heir).await?;
        }
        self.volume.set_discarded(group);
        self.remove(group, Disposal::SetAside).await
    }

    /// Closes an `mst` or `eventual` replica, and gives `heir` every entry that can be read.
    async fn salvage(&self, assigned: Assigned, heir: ReplicaRecord) -> Result<()> {
        let Assigned { group, replica, .. } = assigned;
        let verified = self.read_by(heir, Message::Export { group, id: R::random() }).await?;
        self.host.close(group).await;
        let readable = self.on_files(move |files| Ok(files.salvage(assigned))).await?;
        let opened = match &readable {
            Ok(readable) => RestoredTable::open::<R>(readable.data(), group, replica).await,
            Err(error) => Err(error.clone()),
        };
        let handed = match opened {
            Ok(table) => table.hand_over::<R>(&self.mst_router, heir).await,
            Err(Error::Storage(error)) if !is_damage(&error) => Err(error.into()),
            // The heir may be new, and these files the only copy.
            Err(error) if verified == (Reply::Verified { items: 0 }) => Err(Error::Unavailable(format!(
                "the other replica is empty, and this one is unreadable: {error}"
            ))),
            Err(error) => {
                tracing::error!(%group, %error, "the replica is unreadable: writes that no other replica has are lost");
                Ok(())
            }
        };
        // Removing a copy blocks.
        if let Ok(copy @ Readable::Copy(_)) = readable {
            R::blocking(move || drop(copy)).await;
        }
        handed
    }
}
