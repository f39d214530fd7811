//! Moves each repartition through its phases, on the node that serves the system shard.

mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_shard_protocol::object::{CollectionName, NodeId};
use odgm_shard_server::cluster::map::Revised;
use odgm_shard_server::cluster::repartition::{self, Phase};
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord};
use odgm_shard_server::state::Operation;
use odgm_storage::unpoisoned::Unpoisoned;

use self::survey::Survey;
use super::messages::{Reply, Request, ask};
use crate::repartition::state::Repartitions;

/// Interval between surveys while writes are paused.
const PAUSED_INTERVAL: Duration = Duration::from_millis(10);
const COPYING_INTERVAL: Duration = Duration::from_millis(200);
/// How long writes are paused for the last changes, before the old partitions open again. Doubles with each attempt.
const FIRST_SEAL: Duration = Duration::from_secs(1);
const LONGEST_SEAL: Duration = Duration::from_secs(16);
/// After a failed attempt, clients can write for this many times its duration.
const RECOVERY_FACTOR: u32 = 4;

/// What the driver remembers of one repartition.
struct Attempts {
    /// The phase, and when it was first seen.
    phase: (Phase, Instant),
    failed_seals: u32,
}

impl Attempts {
    fn seal_limit(&self) -> Duration {
        LONGEST_SEAL.min(FIRST_SEAL * (1 << self.failed_seals.min(8)))
    }

    fn may_seal(&self) -> bool {
        self.failed_seals == 0 || self.phase.1.elapsed() >= self.seal_limit() / 2 * RECOVERY_FACTOR
    }
}

/// Runs until the node stops.
pub(crate) async fn follow(repartitions: Arc<Repartitions>) {
    let Some(system) = repartitions.member.system() else { return };
    let (mut records, mut known) = (system.map(), BTreeMap::<String, Attempts>::new());
    loop {
        let map = records.borrow_and_update().clone();
        let (mut earlier, mut pause, mut steps) = (std::mem::take(&mut known), Duration::MAX, Vec::new());
        for (name, collection) in &map.collections {
            let Some(running) = collection.record.repartitioning() else { continue };
            let is_paused = running.phase != Phase::Copying && system.serves();
            pause = pause.min(if is_paused { PAUSED_INTERVAL } else { COPYING_INTERVAL });
            if system.serves() {
                let phase = (running.phase, Instant::now());
                let mut attempts =
                    earlier.remove(&running.incarnation).unwrap_or(Attempts { phase, failed_seals: 0 });
                if attempts.phase.0 != running.phase {
                    attempts.failed_seals += u32::from(running.phase == Phase::Copying);
                    attempts.phase = phase;
                }
                steps.push((name, collection, running.incarnation.clone(), attempts));
            }
        }
        repartitions.progress.lock().unpoisoned().retain(|name, _| steps.iter().any(|step| step.0 == name));
        let advancing = steps.iter().map(async |(name, collection, _, attempts)| {
            let Some(operation) = next_step(&repartitions, &map, name, collection, attempts).await else {
                return;
            };
            // The operation depends on the record that the survey was compared with.
            let is_current = |map: &ClusterMap| map.collections.get(*name) == Some(collection);
            if let Err(error) =
                system.change_if(|map| Ok((is_current(map).then(|| operation.clone()), ()))).await
            {
                tracing::debug!(collection = %name, %error, "failed to advance a repartition; retrying");
            }
        });
        if repartitions.member.stop.run_until_cancelled(join_all(advancing)).await.is_none() {
            return;
        }
        known = steps.into_iter().map(|(.., incarnation, attempts)| (incarnation, attempts)).collect();
        tokio::select! {
            () = repartitions.member.stop.cancelled() => return,
            changed = records.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn next_step(
    repartitions: &Arc<Repartitions>,
    map: &ClusterMap,
    name: &CollectionName,
    collection: &Revised<CollectionRecord>,
    attempts: &Attempts,
) -> Option<Operation> {
    let (phase, since) = attempts.phase;
    let mut survey = take_survey(repartitions, map, name, collection).await?;
    let mut ready = survey.check_phase();
    if phase == Phase::Sealing && ready.is_ok() {
        // The new partitions must be observed after the last handoff.
        survey = take_survey(repartitions, map, name, collection).await?;
        ready = survey.check_phase().and_then(|()| survey.check_converged());
    }
    repartitions
        .progress
        .lock()
        .unpoisoned()
        .insert(name.clone(), survey.progress(ready.clone().err().flatten()));
    let enter = |phase| Some(repartition::enter(name, collection, phase));
    match (phase, ready) {
        (Phase::Copying, Ok(())) if attempts.may_seal() => enter(Phase::Sealing),
        (Phase::Sealing, Ok(())) => match survey.totals() {
            (old, new) if old == new => enter(Phase::Switched),
            (old, new) => {
                tracing::error!(collection = %name, ?old, ?new, "cancelling a repartition: the numbers of objects and keys differ");
                Some(repartition::end(name, collection))
            }
        },
        (Phase::Sealing, Err(reason)) if since.elapsed() > attempts.seal_limit() => {
            tracing::warn!(collection = %name, reason, "the last changes of a repartition took too long; resuming writes before the next attempt");
            enter(Phase::Copying)
        }
        (Phase::Switched, Ok(())) => enter(Phase::Retiring),
        (Phase::Retiring, Ok(())) => {
            tracing::info!(collection = %name, partitions = collection.record.spec.partitions, "repartitioned");
            Some(repartition::end(name, collection))
        }
        _ => None,
    }
}

async fn take_survey<'a>(
    repartitions: &Arc<Repartitions>,
    map: &'a ClusterMap,
    name: &CollectionName,
    collection: &'a Revised<CollectionRecord>,
) -> Option<Survey<'a>> {
    let request = Request::Report(name.clone());
    let nodes = repartitions
        .member
        .links
        .peers()
        .into_keys()
        .map(|peer| NodeId(peer.0))
        .chain([repartitions.member.node]);
    let replies = join_all(nodes.map(|node| ask(&repartitions.member, node, &request))).await;
    let reports = replies.into_iter().flat_map(|reply| match reply {
        Ok(Reply::Report(reports)) => reports,
        _ => Vec::new(),
    });
    Survey::new(map, collection, reports)
}
