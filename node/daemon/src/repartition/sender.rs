//! Delivers the handoffs of one old partition to the new partitions, round by round.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::ShardAddress;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::repartition::Repartition;
use odgm_shard_server::repartition::Source;
use odgm_shard_server::state::Handoff;
use odgm_storage::unpoisoned::Unpoisoned;

use super::messages::{Reply, Request, ask, blocking};
use crate::member::table::RunningReplica;
use crate::repartition::state::Repartitions;
use crate::reports::progress::Sending;

/// Delay after a round that left nothing to send, so that the next changes share a round.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Delay after all replicas of a new partition have refused a request.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Delay before a copy starts again.
const RESTART_DELAY: Duration = Duration::from_millis(500);

struct Sender {
    repartitions: Arc<Repartitions>,
    running: Arc<RunningReplica>,
    old: ShardAddress,
    target: Repartition,
    /// For each new partition, the replica that last accepted a request.
    receivers: Vec<AtomicUsize>,
}

/// Copies a replica of one of `partitions` old partitions, and keeps the copy up to date until it is aborted.
pub(super) async fn run(
    repartitions: Arc<Repartitions>,
    running: Arc<RunningReplica>,
    partitions: u32,
    target: Repartition,
) {
    let old =
        ShardAddress { collection: running.collection.clone(), partition: running.partition, partitions };
    let receivers = target.shards.iter().map(|_| AtomicUsize::new(0)).collect();
    let sender = Sender { repartitions, running, old, target, receivers };
    loop {
        let Err(reason) = sender.copy().await;
        let ShardAddress { collection, partition, .. } = &sender.old;
        tracing::info!(%collection, %partition, reason, "restarting the copy of a partition");
        sender.report(|sending| *sending = Sending { problem: Some(reason), ..Sending::default() });
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

impl Sender {
    async fn copy(&self) -> Result<Infallible, String> {
        let (state, tracker) = (self.running.replica.state.clone(), self.running.tracker.clone());
        let (old, partitions) = (self.old.clone(), self.target.shards.len() as u32);
        let partitioner = self.running.object.partitioner();
        let formats = common_formats(&self.repartitions.member.records());
        let inbox = self.running.inbox.clone();
        let mut source = blocking(move || {
            let source = Source::new(state, tracker, &old, partitions, rand::random());
            // The new partitions receive samples before the copy starts. They would store one whose key was deleted
            // in between, because the scan does not find that key.
            source.remove_stale(inbox.recently_deleted())?;
            Ok(source.partitioned_by(partitioner).with_formats(formats))
        })
        .await?;
        let mut is_first = true;
        loop {
            let scans = &self.repartitions.scans;
            let turn = if is_first || source.is_scanned() { None } else { scans.acquire().await.ok() };
            let round;
            (round, source) = blocking(move || Ok((source.next_round()?, source))).await?;
            let deliveries =
                round.handoffs.into_iter().map(|(partition, handoff)| self.deliver(partition, handoff));
            let delivered = try_join_all(deliveries).await?;
            drop(turn);
            for (partition, _) in delivered.into_iter().filter(|(_, had_earlier)| is_first && *had_earlier) {
                source = self.remove_stale(source, partition).await?;
            }
            if std::mem::take(&mut is_first) {
                // The new partitions receive samples by now, but not those of a series that were delayed before.
                self.running.object.store_delayed_samples().await;
            }
            let (scanned, is_caught_up) = (source.scanned(), round.is_complete);
            self.report(|sending| {
                *sending = Sending { scanned, is_caught_up, problem: None, delivered: round.mark }
            });
            if round.is_complete {
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        }
    }

    /// Returns the partition, and whether it had stored a handoff from this old partition before.
    async fn deliver(&self, partition: Partition, handoff: Handoff) -> Result<(Partition, bool), String> {
        let group = self.target.shards[partition.0 as usize].group;
        match self.ask(partition, &Request::Adopt(group, handoff)).await {
            Reply::Adopted { had_earlier } => Ok((partition, had_earlier)),
            _ => Err(format!("new partition {partition} has lost a handoff, or has one from a newer leader")),
        }
    }

    /// Deletes the keys that an earlier copy has left in a new partition, and that were deleted since.
    async fn remove_stale(&self, mut source: Source, partition: Partition) -> Result<Source, String> {
        let (group, old) =
            (self.target.shards[partition.0 as usize].group, (self.old.partition, self.old.partitions));
        let mut after = None;
        loop {
            let Reply::Keys(page) = self.ask(partition, &Request::Keys { group, old, after }).await else {
                return Err("unexpected reply to a request for keys".to_owned());
            };
            source = blocking(move || source.remove_stale(page.keys).map(|()| source)).await?;
            after = page.next;
            if after.is_none() {
                return Ok(source);
            }
        }
    }

    /// Repeats a request until a replica of a new partition accepts it. Divergent replicas know only their own
    /// handoffs, so all go to the first.
    async fn ask(&self, partition: Partition, request: &Request) -> Reply {
        let (shard, receiver) =
            (&self.target.shards[partition.0 as usize], &self.receivers[partition.0 as usize]);
        let count = if self.running.replica.mst.is_some() { 1 } else { shard.replicas.len() };
        loop {
            let (first, mut problems) = (receiver.load(Ordering::Relaxed), Vec::new());
            for at in (first..count).chain(0..first) {
                let node = shard.replicas[at].node;
                match ask(&self.repartitions.member, node, request).await {
                    Ok(reply) => {
                        receiver.store(at, Ordering::Relaxed);
                        return reply;
                    }
                    Err(reason) => problems
                        .push(format!("{}: {reason}", self.repartitions.member.records().name_of(node))),
                }
            }
            let problem =
                Some(format!("new partition {partition} is not available ({})", problems.join("; ")));
            self.report(|sending| (sending.problem, sending.is_caught_up) = (problem, false));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn report(&self, update: impl FnOnce(&mut Sending)) {
        update(self.running.sending.lock().unpoisoned().get_or_insert_default());
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        *self.running.sending.lock().unpoisoned() = None;
    }
}
