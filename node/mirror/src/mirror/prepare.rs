//! The start of an attempt: checks that the target may be overwritten, creates what is missing, takes the lock,
//! and decides whether the stored positions still apply.

use std::convert::Infallible;
use std::time::Duration;

use odgm_shard_client::copy::Takeover;
use odgm_shard_client::{GridClient, Identity, Lock};
use odgm_shard_protocol::model::CollectionRole;

use super::continuity::{self, Break};
use super::options::Options;
use super::record::{Origin, Record, Slot, Store};
use super::standby;
use super::writer::Link;
use odgm_transport::platform::host_name;

use crate::creation::{create, description_of, exists, for_records};
use crate::driver::{Driver, release};
use crate::end::End;
use crate::fleet::Reporter;
use crate::problem::{At, Problem, Retry, Side};
use crate::status::{Status, now_unix_ms, steady_ms_at};
use crate::subset::Subset;

/// The time in which a free lock is granted.
const USUAL_WAIT: Duration = Duration::from_secs(2);

/// What all attempts share.
#[derive(Debug)]
pub struct Plan<'a> {
    pub(super) options: &'a Options,
    pub(super) status: &'a Status,
    pub(super) driver: &'a Driver,
    pub(super) subset: Subset,
    /// See [`Origin::address`].
    address: String,
    pub(super) link: Link,
}

/// An attempt that may write.
pub(super) struct Prepared {
    pub(super) source: End,
    pub(super) target: End,
    pub(super) store: Store,
    pub(super) was_target_empty: bool,
}

/// Both collections and the record, as found.
struct Inspected {
    source: End,
    target: End,
    is_target_empty: bool,
    slot: Slot,
    /// The record of an earlier mirror of the same source.
    earlier: Option<Record>,
    /// Whether that mirror wrote without a fence, so that the target may have taken it for another client.
    was_unfenced: bool,
    /// See [`Record::keeps_extra`].
    keeps_extra: bool,
    /// Whether this node has written the record, from its present directory.
    is_own: bool,
}

impl<'a> Plan<'a> {
    /// `source` describes the source cluster to operators.
    pub fn new(source: &str, options: &'a Options, driver: &'a Driver) -> Self {
        let address = format!("{source} from {}", host_name());
        let subset = Subset::new(&options.target, options.objects.as_deref());
        Plan { options, status: &driver.status, driver, subset, address, link: Link::default() }
    }

    /// Keeps the nodes of the source informed of the status, also between attempts. Never returns.
    pub async fn attend(&self, source: &GridClient) {
        let subset = Subset::new(&self.options.collection, self.options.objects.as_deref());
        self.driver.attend((source, Side::Source), &subset).await;
    }

    /// Returns whether the mirror goes on after its source has lost data, and then deletes nothing that it finds. A robot
    /// has no operator who could confirm a new disk. One that starts a command decides, unless nothing is deleted anyway.
    pub(super) fn outlasts_source(&self) -> bool {
        !self.subset.is_whole() && (self.driver.node.is_some() || self.options.keep_deleted)
    }

    /// `--overwrite` concerns only what the target holds at the start of the command.
    fn overwrites(&self) -> bool {
        self.options.overwrite && !self.status.has_started()
    }
}

/// Returns `None` if the command is stopped while it waits for the lock.
pub(super) async fn prepare(
    source: &GridClient,
    target: &GridClient,
    plan: &Plan<'_>,
) -> Result<Option<(Prepared, Lock)>, Problem> {
    // A mistake is reported without waiting for the lock. Anything may change during the wait.
    let first = inspect(source, target, plan).await?;
    let record = (&plan.options.positions, &*plan.subset.id());
    let locking = plan.driver.lock((target, Side::Target), record, first.is_own && !plan.subset.is_whole());
    let lock = tokio::select! {
        lock = locking => lock?,
        never = report_wait(&first, plan) => match never {},
    };
    let Some(lock) = lock else { return Ok(None) };
    let claimed = async { claim(inspect(source, target, plan).await?, &lock, plan).await };
    match claimed.await {
        Ok(prepared) => Ok(Some((prepared, lock))),
        Err(problem) => {
            release(lock).await;
            Err(problem)
        }
    }
}

/// Shows in the site's list of robots that another robot has the lock. A second node of the same robot may wait for it.
async fn report_wait(inspected: &Inspected, plan: &Plan<'_>) -> Infallible {
    let Inspected { source, target, earlier, is_own, .. } = inspected;
    let is_robot = plan.driver.node.is_some() && !plan.subset.is_whole() && target.identity.tag.is_some();
    if is_robot && earlier.is_none() && !*is_own {
        tokio::time::sleep(USUAL_WAIT).await;
        Reporter { robot: source, site: target, direction: "up", driver: plan.driver }.repeat().await
    } else {
        std::future::pending().await
    }
}

async fn inspect(source: &GridClient, client: &GridClient, plan: &Plan<'_>) -> Result<Inspected, Problem> {
    let Options { collection, positions, target: name, .. } = plan.options;
    let refuse = |message: String| Err(Side::Target.problem(Retry::Never, &message));
    let mut source = End::find(Side::Source, source, collection, &plan.subset).await?;
    let there = (client, Side::Target);
    // A target that is deleted later is not created again, because its owner may be about to do so.
    if !plan.status.has_started() && !exists(there, name).await? {
        create(there, name, &description_of(&source).await?, plan.status).await?;
    }
    let target = End::find(Side::Target, client, name, &plan.subset).await?;
    target.check_is_not(&source)?;
    if target.identity.role == CollectionRole::Standby && !plan.subset.is_whole() {
        let message = format!("collection {name} is a standby; the mirror continues when it is promoted");
        return Err(
            Side::Target.problem(if plan.driver.once { Retry::Never } else { Retry::Always }, &message)
        );
    }
    let check_promotion = |record: Option<&Record>, source: &End| {
        let has_ended =
            plan.options.standby || continuity::has_filled(record, &source.identity, &target.identity);
        if !(has_ended && plan.subset.is_whole() && target.identity.role == CollectionRole::Promoted) {
            return Ok(());
        }
        let message = format!(
            "collection {name} was promoted, and accepts no mirror from its former source. To make it a standby again, run \
             `odgm collection demote {name}` in its cluster"
        );
        Err(Side::Target.problem(Retry::Never, &message))
    };
    check_promotion(None, &source)?;
    let follows_failover = |record: Option<&Record>, source: &End| {
        // A running mirror may have written to an emptied site before it noticed that its record is gone.
        let has_lost_record = record.is_none() && plan.status.has_started();
        !plan.subset.is_whole()
            && (has_lost_record
                || continuity::follows_failover(
                    record,
                    (&source.identity, &target.identity),
                    plan.outlasts_source(),
                ))
    };
    if target.identity.volatile {
        return refuse(format!(
            "collection {name} is kept only in memory, so a restart could empty it without the mirror noticing. \
             Use a target on disk, or one with replication raft"
        ));
    }
    // The record is read second, because another mirror stores its record before its first key.
    let is_target_empty = target.is_empty().await?;
    if !exists(there, positions).await? {
        if !is_target_empty && !plan.overwrites() && !follows_failover(None, &source) {
            return Err(Break::NotAMirror.into());
        }
        create(there, positions, &for_records(), plan.status).await?;
    }
    let (slot, stored) = Slot::read(client, positions, plan.subset.key("")).await?;
    check_promotion(stored.iter().flatten().next(), &source)?;
    plan.subset.check_overlap(there, positions, target.identity.role).await?;
    let record = match stored.filter(|_| !plan.overwrites()).transpose() {
        Ok(record) => record,
        Err(error) => {
            return refuse(format!(
                "{positions}/{name} is not the position of a mirror ({error}); use --positions or --overwrite"
            ));
        }
    };
    if let Some(lineage) = record.as_ref().and_then(|record| record.source.lineage.as_deref()) {
        source.identity.diverged =
            source.client.identity(collection, Some(lineage)).await.at(Side::Source)?.diverged;
    }
    let is_own = record.as_ref().is_some_and(|Record { source: known, .. }| {
        (&known.address, &known.cluster, known.collection.as_str())
            == (&plan.address, &source.identity.cluster, collection.as_str())
            && !source.identity.diverged
    });
    let mut keeps_extra = false;
    let earlier = match continuity::check(record.as_ref(), &source.identity, &target.identity) {
        Ok(()) => record,
        // After a promotion, clients may have emptied the target on purpose.
        Err(cause) if plan.overwrites() || (is_target_empty && cause != Break::TargetPromoted) => None,
        Err(_) if follows_failover(record.as_ref(), &source) => {
            keeps_extra = true;
            None
        }
        Err(cause) => return Err(cause.into()),
    };
    keeps_extra |= earlier.as_ref().is_some_and(|record| record.keeps_extra);
    if !plan.options.keep_deleted && earlier.as_ref().is_some_and(|record| record.keeps_deleted) {
        return refuse(
            "the last mirror kept deleted objects. Add --keep-deleted, or delete them with --overwrite"
                .to_owned(),
        );
    }
    // The origin is missing if the mirror or the target ran version 0.2, as it may again after a rollback.
    let was_unfenced = earlier.as_ref().is_some_and(|record| record.target_origin.is_none());
    // The keys that were mirrored without --keep-deleted have to lose their deadlines.
    let earlier = earlier.filter(|record| record.keeps_deleted == plan.options.keep_deleted);
    Ok(Inspected { source, target, is_target_empty, slot, earlier, was_unfenced, keeps_extra, is_own })
}

/// Locks other writers out of the target.
async fn take_over(target: &mut End, lock: &Lock, overwrites: bool, plan: &Plan<'_>) -> Result<(), Problem> {
    if plan.options.standby && target.identity.role == CollectionRole::Open {
        standby::demote(target, plan.status).await?;
    }
    target.fence =
        target.take_over(lock, if overwrites { Takeover::Overwrite } else { Takeover::Keep }).await?;
    if target.fence.is_none() {
        let note =
            "the target cluster is not upgraded, so the mirror may replace what other clients write there";
        plan.status.note(note.to_owned());
    } else if !plan.status.has_started()
        && target.identity.role == CollectionRole::Open
        && matches!(target.identity.meta.replication.as_str(), "mst" | "eventual")
    {
        let note =
            "in an mst or eventual target, the mirror may replace what other clients write; use --standby";
        plan.status.note(note.to_owned());
    }
    Ok(())
}

/// Stores the record of this mirror, with the earlier positions if they still apply.
async fn claim(inspected: Inspected, lock: &Lock, plan: &Plan<'_>) -> Result<Prepared, Problem> {
    let Inspected {
        mut source, mut target, is_target_empty, slot, earlier, was_unfenced, keeps_extra, ..
    } = inspected;
    let overwrites = plan.overwrites() || earlier.as_ref().is_some_and(|record| record.owns_target);
    let is_client = target.identity.role == CollectionRole::Promoted;
    // A fence belongs to a whole partition, and a promoted one accepts none.
    if plan.subset.is_whole() && !is_client {
        take_over(&mut target, lock, overwrites || was_unfenced, plan).await?;
    }
    let is_standby = target.identity.role == CollectionRole::Standby;
    let owns_target = overwrites && is_standby;
    let mut captures = earlier.as_ref().map(|record| record.captures.clone()).unwrap_or_default();
    if is_standby {
        captures = standby::copy_captures(&source, &mut target, captures, plan.status).await?;
    }
    source.adopt_terms(&target, plan.options.keep_deleted).await?;
    source.terms.keeps_extra |= keeps_extra;
    source.terms.is_robot &= !overwrites;
    if keeps_extra && earlier.is_none() {
        plan.status.note(
            "either side was replaced or has lost data; comparing all keys, and keeping those that only the target has"
                .to_owned(),
        );
    }
    if !plan.status.has_started() && !plan.subset.is_whole() && source.is_empty().await? {
        plan.status.note(source.explain_no_match().await);
    }
    let (origin, partitions) = (origin_of(&source, plan), source.partitions() as usize);
    let earlier = earlier.filter(|record| {
        let applies = record.source.incarnation == origin.incarnation && record.positions.len() == partitions;
        if !applies {
            plan.status.note("the source collection was repartitioned; comparing all keys".to_owned());
        }
        applies
    });
    let synced_unix_ms =
        earlier.as_ref().and_then(|record| record.updated_unix_ms.checked_sub(record.lag_ms?));
    let (changes_behind, positions) = earlier
        .map_or_else(|| (0, vec![None; partitions]), |record| (record.changes_behind, record.positions));
    let updated_unix_ms = now_unix_ms();
    let record = Record {
        source: origin,
        target_incarnation: target.identity.meta.incarnation.clone(),
        target_origin: target.identity.origin.clone(),
        target_promotions: target.identity.promotions,
        owns_target,
        keeps_deleted: plan.options.keep_deleted,
        keeps_extra,
        is_client,
        captures,
        updated_unix_ms,
        lag_ms: synced_unix_ms.map(|synced| updated_unix_ms.saturating_sub(synced)),
        changes_behind,
        positions: positions.clone(),
    };
    let store = Store::claim(slot, record).await?;
    plan.status.start(&positions, synced_unix_ms.and_then(steady_ms_at));
    Ok(Prepared { source, target, store, was_target_empty: is_target_empty })
}

fn origin_of(source: &End, plan: &Plan<'_>) -> Origin {
    let Identity { meta, cluster, origin, lineage, ancestors, .. } = source.identity.clone();
    Origin {
        collection: meta.collection,
        incarnation: meta.incarnation,
        cluster,
        origin,
        lineage,
        address: plan.address.clone(),
        hash: plan.subset.is_whole().then_some(meta.hash),
        ancestors: if plan.subset.is_whole() { ancestors } else { Vec::new() },
    }
}
