//! The record of a sync: whose data its rows describe, and which changes they include.

use odgm_shard_client::Identity;
use odgm_shard_protocol::model::{Ancestor, CollectionRole};
use serde::{Deserialize, Serialize};

use super::rewind::{Kinship, Rewind};
use super::side::SyncDirection;

/// Number of earlier origins that are remembered for a side.
const ORIGINS: usize = 16;
/// Precedes the origin during a rewind. Version 0.3 then discards the rows instead of trusting them.
const REWINDING: &str = "rewinding ";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The origin of the collection of this record, which a restore changes.
    pub(super) origin: Option<String>,
    /// The local side and the site.
    pub(super) sides: [Followed; 2],
    /// The keys with changes before the positions that are not equal yet.
    pub(super) unsettled: Vec<String>,
    /// For each of them, the sides on which it was seen to change.
    #[serde(default)]
    pub(super) written: Vec<[bool; 2]>,
    #[serde(default)]
    pub(super) direction: SyncDirection,
}

impl Record {
    pub(super) fn encode(&self) -> String {
        let mut json = serde_json::json!(self);
        if self.sides.iter().any(|side| side.rewind.is_some()) {
            json["origin"] = format!("{REWINDING}{}", self.origin.as_deref().unwrap_or_default()).into();
        }
        json.to_string()
    }

    pub(super) fn decode(json: &[u8]) -> Option<Self> {
        let mut record: Record = serde_json::from_slice(json).ok()?;
        record.origin = record.origin.map(|origin| origin.replace(REWINDING, ""));
        Some(record)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Followed {
    cluster: Option<String>,
    origin: Option<String>,
    pub(super) lineage: Option<String>,
    incarnation: String,
    /// The next revision of each partition; 0 if it has to be listed.
    pub(super) positions: Vec<u64>,
    /// For each partition, a revision that includes all deletes whose rows were removed.
    pub(super) deleted: Vec<u64>,
    hash: String,
    ancestors: Vec<Ancestor>,
    /// The origins from which the data descends, and those that the sync has followed before.
    earlier: Vec<String>,
    is_standby: bool,
    /// Whether the revisions were seen to go back.
    pub(super) has_lost_changes: bool,
    pub(super) rewind: Option<Rewind>,
    /// Whether the last rewind led to data that does not descend from what the sync had followed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unrelated: bool,
}

impl Followed {
    /// Returns whether a collection still has everything that it had.
    pub(super) fn is_continued_by(&self, now: &Identity) -> bool {
        (&self.cluster, &self.origin) == (&now.cluster, &now.origin)
            && self.new_ancestors(now).is_empty()
            && !now.diverged
            && !self.has_lost_changes
    }

    /// Returns whether a collection has become a standby, whose mirror may be replacing its values by earlier ones.
    pub(super) fn awaits_promotion_of(&self, now: &Identity) -> bool {
        // Version 0.3 recorded neither the hash nor the role.
        let was_standby = self.is_standby || self.hash.is_empty();
        now.role == CollectionRole::Standby && !(was_standby && self.is_continued_by(now))
    }

    /// Begins a rewind of the rows up to a commit time. Call [`Followed::update`] next.
    pub(super) fn rewind_to(&mut self, now: &Identity, until: u64) {
        let positions = std::mem::take(&mut self.positions);
        let deleted = std::mem::take(&mut self.deleted).into_iter().chain(std::iter::repeat(0));
        let seen =
            positions.into_iter().zip(deleted).map(|(next, deleted)| next.saturating_sub(1).max(deleted));
        let seen = Ancestor {
            incarnation: self.incarnation.clone(),
            hash: if self.hash.is_empty() { &now.meta.hash } else { &self.hash }.clone(),
            revisions: seen.filter(|_| self.rewind.is_none()).collect(),
            ..Ancestor::default()
        };
        let known = self.origin.iter().chain(self.ancestors.iter().map(|it| &it.origin)).chain(&self.earlier);
        self.earlier = known.take(ORIGINS).cloned().collect();
        let ancestors = self.new_ancestors(now).to_vec();
        let mut kinship = Kinship::of(
            &self.earlier,
            &self.ancestors,
            now.origin.as_deref().unwrap_or_default(),
            &ancestors,
        );
        self.is_unrelated =
            kinship == Kinship::Unrelated || (kinship == Kinship::Copy && ancestors.is_empty());
        // Some rows are still from before the last rewind.
        if let Some(unfinished) =
            self.rewind.take().filter(|it| it.kinship != Kinship::Earlier && kinship != Kinship::Unrelated)
        {
            kinship = unfinished.kinship;
        }
        self.rewind = Some(Rewind { until, seen, ancestors, kinship });
        self.has_lost_changes = false;
    }

    /// Keeps the positions unless the collection was repartitioned.
    pub(super) fn update(&mut self, now: &Identity) {
        let Identity { meta, cluster, origin, lineage, ancestors, role, .. } = now.clone();
        for revisions in [&mut self.positions, &mut self.deleted] {
            revisions.retain(|_| self.incarnation == meta.incarnation);
            revisions.resize(meta.partitions.max(1) as usize, 0);
        }
        let is_standby = role == CollectionRole::Standby;
        *self = Followed {
            cluster,
            origin,
            lineage,
            incarnation: meta.incarnation,
            hash: meta.hash,
            ancestors,
            is_standby,
            ..std::mem::take(self)
        };
    }

    /// Returns the ancestors of a collection, unless it already had them.
    fn new_ancestors<'a>(&self, now: &'a Identity) -> &'a [Ancestor] {
        if self.origin == now.origin && self.ancestors == now.ancestors { &[] } else { &now.ancestors }
    }
}
