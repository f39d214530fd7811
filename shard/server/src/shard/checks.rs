//! The checks that reject a valid request because this replica cannot serve it now.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::model::{ClaimEntry, CollectionRole};
use odgm_shard_protocol::object::{NodeId, ObjectKey};
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;

use super::budget::DiskClaim;
use super::handler::{FullReplicas, RequestHandler};
use super::quota::{is_large_put, is_renewal};
use super::refusal;
use crate::cluster::program::APPLICATION_COMMANDS;
use crate::replication::{MaintainedBy, Role, memory_policy, queue};
use crate::runtime::Runtime;
use crate::state::{Command, Operation};

impl<R: Runtime> RequestHandler<R> {
    /// Rejects the request unless this replica answers on the plane.
    pub(super) fn check_role(&self, plane: Plane) -> Result<(), Refusal> {
        if plane == Plane::Near { self.check_state() } else { self.check_serving() }
    }

    /// Rejects a request for another incarnation.
    pub(super) fn check_incarnation(&self, wanted: Option<[u8; 16]>) -> Result<(), Refusal> {
        if wanted.is_none_or(|wanted| wanted == self.encoder.incarnation()) {
            return Ok(());
        }
        let history = self.state.view().history().map_err(refusal::of)?;
        let mut message = "the collection has a different incarnation".to_owned();
        if self.state.capabilities().maintained_by == MaintainedBy::EachReplica {
            message +=
                " on each replica, and a replica that starts to serve publishes its recent changes again";
        }
        Err(self.compacted(message, history.oldest))
    }

    /// Rejects the request if this replica's status says that it is not serving. The barrier and the log make
    /// the final decision.
    pub(super) fn check_serving(&self) -> Result<(), Refusal> {
        let status = self.status.borrow();
        match status.role {
            Role::Serving => Ok(()),
            Role::Following => Err(refusal::not_leader(status.serving)),
            Role::Leaderless => {
                let mut message = "no replica is currently serving this partition".to_owned();
                message.extend(self.full_replicas().refuses_all.map(|reason| format!(": {reason}")));
                Err(Refusal::new(Code::Unavailable, message))
            }
            Role::Stopped => Err(Refusal::new(Code::Unavailable, "this replica has stopped")),
        }
    }

    /// Rejects the request while the collection is being restored, because its data is incomplete.
    pub(super) fn check_restored(&self) -> Result<(), Refusal> {
        if self.limits.borrow().is_restoring {
            return Err(
                refusal::busy("the collection is being restored from a backup").with("restoring", true)
            );
        }
        Ok(())
    }

    /// Rejects the commands of clients in a standby, and those of mirrors after a promotion.
    pub(super) fn check_writer(&self, operation: &Operation) -> Result<(), Refusal> {
        let role = self.limits.borrow().role;
        match (role, operation) {
            (CollectionRole::Promoted, Operation::Mirror { .. }) => {
                Err(Refusal::new(Code::Conflict, "the collection was promoted, and accepts no mirror"))
            }
            (_, Operation::Mirror { .. }) if !self.share.upgrades() => Err(Refusal::new(
                Code::Unsupported,
                "a fence requires that the upgrade of the cluster is complete",
            )),
            (_, Operation::Mirror { .. } | Operation::Upkeep(_)) => Ok(()),
            (CollectionRole::Standby, _) => {
                let name = &self.encoder.shard().collection;
                let message = format!(
                    "collection {name} is a standby; `odgm collection promote {name}` makes it writable"
                );
                Err(Refusal::new(Code::ReadOnly, message).with("standby", true))
            }
            (CollectionRole::Open | CollectionRole::Promoted, _) => Ok(()),
        }
    }

    /// Rejects a command that some node could not apply.
    pub(super) fn check_formats(&self, command: &Command) -> Result<(), Refusal> {
        let counts_attempts = match &command.operation {
            Operation::Claim { worker, .. } => worker.attachment.is_some(),
            operation => matches!(operation, Operation::Fail { .. }),
        };
        if counts_attempts && !self.share.upgrades() {
            let message = "attempts are not counted until the upgrade is complete: `odgm cluster status` shows what it waits for";
            return Err(Refusal::new(Code::Unsupported, message));
        }
        let formats = self.formats.load(Ordering::Relaxed);
        if formats >= APPLICATION_COMMANDS || !command.operation.is_application_command() {
            return Ok(());
        }
        Err(refusal::busy(
            "this command or condition is unavailable until the upgrade is complete: `odgm cluster status` shows what it waits for",
        ))
    }

    /// Rejects a command that may add data to a full disk. Deletes are accepted because they eventually free
    /// space.
    pub(super) fn check_disk_space(&self, command: &Command) -> Result<(), Refusal> {
        let FullReplicas { refuses_adds, refuses_all } = self.full_replicas();
        if let Some(bytes) = self.disk_bytes(command) {
            let outcome = match refuses_adds.map_or_else(|| self.budget.admit_to_disk(bytes), Err) {
                Err(reason) if !self.renews_hold(&command.operation) => Err(read_only(&reason)),
                _ => Ok(()),
            };
            self.pace_upload(&command.operation, outcome)?;
        }
        refuses_all.map_or(Ok(()), |reason| Err(Refusal::new(Code::Unavailable, &*reason)))
    }

    /// Waits until the disks can take an admitted command, behind the earlier commands of this shard. The caller must
    /// propose it before it yields, and keep the claim until it has the outcome.
    pub(super) async fn claim_disk_space(&self, command: &Command) -> Result<Option<DiskClaim<'_>>, Refusal> {
        let bytes = self.disk_bytes(command);
        let start = match bytes.map_or(Ok(None), |bytes| self.schedule_for_followers(bytes)) {
            Err(_) if self.renews_hold(&command.operation) => None,
            start => start?,
        };
        let _turn = self.order.turn_at_disk().await;
        let Some(bytes) = bytes else { return Ok(None) };
        let claim = async {
            if let Some(start) = start {
                if let Some(delay) = start.checked_sub(R::uptime()).filter(|delay| !delay.is_zero()) {
                    R::sleep(delay).await;
                }
                self.full_replicas().refuses_adds.map_or(Ok(()), Err)?;
            }
            self.budget.claim_disk_space(bytes).await
        };
        let refused = match claim.await {
            Ok(claim) => return Ok(Some(claim)),
            Err(_) if self.renews_hold(&command.operation) => return Ok(None),
            Err(reason) => self.pace_upload(&command.operation, Err(read_only(&reason))),
        };
        refused.or_else(|refused| self.unless_repeated(command, refused)).map(|()| None)
    }

    /// Returns the uptime at which a command keeps the [pace](super::peer_space) of the followers, if they have one.
    fn schedule_for_followers(&self, bytes: u64) -> Result<Option<Duration>, Refusal> {
        if !self.budget.peer_space().has_short_peers() {
            return Ok(None);
        }
        let voters = self.needed_voters();
        let start = self.budget.peer_space().schedule(bytes, &voters, R::uptime());
        start
            .map(Some)
            .ok_or_else(|| refusal::busy("writes are slowed down, because a replica has little disk space"))
    }

    /// Returns the nodes of which a majority must store a write. None for the kinds that write to one replica first.
    pub(super) fn needed_voters(&self) -> Vec<NodeId> {
        let has_majority = self.state.capabilities().linearizable;
        self.status.borrow().voters.iter().map(|(_, node)| *node).filter(|_| has_majority).collect()
    }

    /// Reconsiders a refusal for lack of space. Succeeds if the command only [repeats](super::repeats) an applied one.
    pub(super) fn unless_repeated(&self, command: &Command, refused: Refusal) -> Result<(), Refusal> {
        let Some(rid) = command.rid.as_ref().filter(|_| matches!(refused.code, Code::ReadOnly | Code::Quota))
        else {
            return Err(refused);
        };
        // Read before the view, which then has the outcome of a decided attempt.
        let status = self.status.borrow().clone();
        let is_open = self.attempts.lock().unpoisoned().contains(rid, &status);
        if self.state.view().remembers(command).map_err(refusal::of)? {
            return Ok(());
        }
        let open = || format!("an earlier attempt of this command may still be applied; {}", refused.message);
        Err(if is_open { Refusal::new(Code::Unavailable, open()) } else { refused })
    }

    fn full_replicas(&self) -> FullReplicas {
        self.full_replicas.lock().unpoisoned().clone()
    }

    fn disk_bytes(&self, command: &Command) -> Option<u64> {
        (command.operation.may_add() && !self.limits.borrow().is_volatile)
            .then(|| queue::size(command) as u64)
    }

    /// Returns whether an operation renews a lock or a claim. Their values are small.
    fn renews_hold(&self, operation: &Operation) -> bool {
        let is_lock = |key: &ObjectKey| {
            self.state.view().head(&key.object).is_ok_and(|head| head.is_none_or(|it| it.is_lock))
        };
        is_renewal(operation)
            && operation
                .keys()
                .iter()
                .all(|key| ClaimEntry::of(key).is_some() || key.entry.is_none() && is_lock(key))
    }

    /// Rejects a command that would exceed the collection's quota, or the memory of the node.
    pub(super) fn check_quota(&self, command: &Command) -> Result<(), Refusal> {
        if let Some(memory) =
            self.memory.get().filter(|_| command.operation.may_add() && !is_renewal(&command.operation))
        {
            memory_policy::admit(&memory.measure())?;
        }
        let quota = self.limits.borrow().quota;
        let partitions = self.encoder.shard().partitions;
        // The state machine makes the exact decision. A large value is also checked here, to keep it out of
        // the log if it cannot fit.
        if !self.share.is_enforced()
            || (is_large_put(&command.operation) && !self.limits.borrow().drops_oldest())
        {
            quota.check_share(partitions, &command.operation, || self.state.view())?;
        }
        quota.check_rate(partitions, &command.operation, &self.write_rate)
    }

    /// Counts the writes of another replica towards the write rate.
    pub(super) fn spend_write_rate(&self, writes: u64) {
        self.limits.borrow().quota.spend_rate(self.encoder.shard().partitions, writes, &self.write_rate);
    }

    /// Rejects the request if this replica has no state yet, because every key looks absent while it is being
    /// filled.
    fn check_state(&self) -> Result<(), Refusal> {
        let status = self.status.borrow();
        match status.role {
            Role::Stopped => Err(Refusal::new(Code::Unavailable, "this replica has stopped")),
            _ if status.applied.is_none() => {
                Err(Refusal::new(Code::Unavailable, "this replica has no state yet"))
            }
            _ => Ok(()),
        }
    }
}

fn read_only(reason: &str) -> Refusal {
    Refusal::new(Code::ReadOnly, format!("{reason}: only deletes are accepted"))
}
