//! The record of a mirror in the target cluster: its source, its positions and its lag. It is a JSON object in
//! the collection of positions, named after the target collection.

use std::time::{Duration, Instant};

use odgm_shard_client::{Condition, Consistency, Edit, GridClient, Put, PutCondition};
use odgm_shard_protocol::model::Ancestor;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::end::End;
use crate::problem::{At, Problem, Side};
use crate::status::{Position, Status, now_unix_ms};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) source: Origin,
    pub(super) target_incarnation: String,
    pub(super) target_origin: Option<String>,
    #[serde(default)]
    pub(super) target_promotions: u64,
    /// Whether the target has been a standby since a run with `--overwrite`. Each takeover then repeats that
    /// permission, which the other replicas of an `mst` or `eventual` target have not seen.
    #[serde(default)]
    pub(super) owns_target: bool,
    #[serde(default)]
    pub(super) keeps_deleted: bool,
    /// Whether the mirror has continued after either side was replaced, and leaves the target's other objects alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) keeps_extra: bool,
    /// Whether it began after the target's promotion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_client: bool,
    /// The captures that it has given to a standby.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) captures: Vec<serde_json::Value>,
    pub(super) updated_unix_ms: u64,
    /// The lag at the time of the update.
    pub(super) lag_ms: Option<u64>,
    pub(super) changes_behind: u64,
    /// By partition of the source; `None` for a partition that must be copied.
    pub(super) positions: Vec<Option<Position>>,
}

/// Identifies a source collection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) collection: String,
    pub(super) incarnation: String,
    /// These three are `None` if the mirror or the source is older than version 0.3.
    pub(super) cluster: Option<String>,
    pub(super) origin: Option<String>,
    pub(super) lineage: Option<String>,
    /// The endpoints and the root of the cluster, and the host that the mirror runs on. Used only in messages.
    pub(super) address: String,
    /// These two are omitted for a subset, which fills no standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hash: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ancestors: Vec<Ancestor>,
}

/// Returns the ancestors of a collection that is about to be promoted, given the record of the mirror into it. Returns
/// `None` if no mirror has filled it since its last promotion.
pub fn ancestors_of_standby(record: &[u8], origin: &str, promotions: u64) -> Option<Vec<Ancestor>> {
    let Record { source, positions, target_origin, target_promotions, keeps_deleted, .. } =
        serde_json::from_slice(record).ok()?;
    if (target_origin.as_deref(), target_promotions) != (Some(origin), promotions) {
        return None;
    }
    let is_exact = source.hash.is_some() && !keeps_deleted;
    let is_complete = is_exact && positions.iter().all(Option::is_some);
    let revision =
        |position: Option<Position>| position.filter(|_| is_exact).map_or(0, |it| it.next.saturating_sub(1));
    let parent = Ancestor {
        origin: source.origin?,
        incarnation: source.incarnation,
        hash: source.hash.unwrap_or_default(),
        revisions: positions.into_iter().map(revision).collect(),
    };
    Some([parent].into_iter().chain(source.ancestors.into_iter().filter(|_| is_complete)).collect())
}

/// The key of a record, and the revision at which it was last read or written.
#[derive(Debug)]
pub(super) struct Slot {
    client: GridClient,
    collection: CollectionName,
    key: ObjectKey,
    revision: u64,
}

impl Slot {
    /// Returns the slot with its content, which is an error if it is not a record.
    pub(super) async fn read(
        client: &GridClient,
        collection: &CollectionName,
        key: ObjectKey,
    ) -> Result<(Slot, Option<serde_json::Result<Record>>), Problem> {
        let found = client.find(collection, &key, Consistency::Strongest).await.at(Side::Target)?;
        let revision = found.as_ref().map_or(0, |found| found.revision);
        let slot = Slot { client: client.clone(), collection: collection.clone(), key, revision };
        Ok((slot, found.map(|found| serde_json::from_slice(&found.value))))
    }

    /// Fails with `CONFLICT` if another mirror has written since. Every mirror writes when it gets the lock, so
    /// a former holder cannot store a position.
    async fn write(&mut self, record: &Record) -> Result<(), Problem> {
        let put = Put {
            encoding: "application/json".to_owned(),
            condition: PutCondition::Revision(self.revision),
            ..Put::value(json!(record).to_string())
        };
        self.revision =
            self.client.put(&self.collection, &self.key, put, None).await.at(Side::Target)?.revision;
        Ok(())
    }

    /// Like [`Slot::write`] for a record of which only the age, the lag and the lineage have changed.
    async fn refresh(&mut self, record: &Record) -> Result<(), Problem> {
        let Record { updated_unix_ms, lag_ms, changes_behind, source, .. } = record;
        let patch = json!({
            "updated_unix_ms": updated_unix_ms,
            "lag_ms": lag_ms,
            "changes_behind": changes_behind,
            "source": {"lineage": source.lineage},
        });
        let (merge, condition) =
            (Edit::Merge { patch: patch.to_string().into(), ttl: None }, Condition::Revision(self.revision));
        self.revision = self
            .client
            .edit(&self.collection, &self.key, merge, condition, None)
            .await
            .at(Side::Target)?
            .revision;
        Ok(())
    }
}

/// Stores the record of the mirror that holds the lock.
#[derive(Debug)]
pub(super) struct Store(tokio::sync::Mutex<Stored>);

#[derive(Debug)]
struct Stored {
    slot: Slot,
    record: Record,
    at: Instant,
    /// Whether the target has all other fields of `record`.
    may_refresh: bool,
}

impl Store {
    /// Writes the first record.
    pub(super) async fn claim(mut slot: Slot, record: Record) -> Result<Self, Problem> {
        slot.write(&record).await?;
        Ok(Store(tokio::sync::Mutex::new(Stored { slot, record, at: Instant::now(), may_refresh: true })))
    }

    /// Makes later comparisons leave the keys that only the target has.
    pub(super) async fn keep_extra(&self) {
        let mut stored = self.0.lock().await;
        (stored.record.keeps_extra, stored.may_refresh) = (true, false);
    }

    /// Returns whether a position has changed, or the stored lag is older than `max_age`.
    pub(super) async fn is_outdated(&self, status: &Status, max_age: Duration) -> bool {
        let stored = self.0.lock().await;
        status.positions() != stored.record.positions || stored.at.elapsed() >= max_age
    }

    pub(super) async fn store(&self, status: &Status, source: &End) -> Result<(), Problem> {
        let mut stored = self.0.lock().await;
        stored.record.source.lineage = source.lineage();
        let (summary, positions) = (status.summary(), status.positions());
        let (lag_ms, changes_behind) = (summary.lag_ms, summary.changes_behind);
        let record = Record {
            updated_unix_ms: now_unix_ms(),
            lag_ms,
            changes_behind,
            positions,
            ..stored.record.clone()
        };
        // A merge removes a field that is null.
        let is_idle = stored.may_refresh && record.positions == stored.record.positions && lag_ms.is_some();
        if is_idle && source.terms.is_upgraded && record.source.lineage.is_some() {
            stored.slot.refresh(&record).await?;
        } else {
            stored.slot.write(&record).await?;
        }
        (stored.record, stored.at, stored.may_refresh) = (record, Instant::now(), true);
        Ok(())
    }
}
