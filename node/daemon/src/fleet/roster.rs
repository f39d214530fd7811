//! The part of the list of robots that backups and standbys carry with a collection: who syncs what, but not how far.

use std::collections::BTreeMap;

use odgm_shard_protocol::protocol::Refusal;
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::{Record, hash};

/// Returns the roster of a collection. Its syncs are omitted if they still have the tag `known`.
pub(super) fn list<'a>(
    records: impl Iterator<Item = &'a Record>,
    collection: &str,
    known: Option<&str>,
) -> Value {
    let of_collection = records.filter(|record| record.collection == collection);
    let syncs = BTreeMap::from_iter(of_collection.map(|record| (record.name(), record.portable())));
    let identities = Vec::from_iter(syncs.iter().map(|(name, record)| (name, &record.report)));
    let tag = hash(&json!(identities).to_string());
    if known == Some(tag.as_str()) { json!({"tag": tag}) } else { json!({"tag": tag, "syncs": syncs}) }
}

/// Changes that bring a roster from another site.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Adoption {
    pub(super) add: Vec<Record>,
    /// The names of adopted syncs that the other site no longer lists.
    pub(super) forget: Vec<String>,
}

impl Adoption {
    pub(crate) fn parse(collection: &str, payload: &[u8]) -> Result<Self, Refusal> {
        let Adoption { add, forget } = serde_json::from_slice(payload).map_err(|_| {
            Refusal::parameter("the payload must be a JSON object with the lists add and forget")
        })?;
        let add = add.iter().map(|record| record.adopted_by(collection)).collect::<Result<_, _>>()?;
        Ok(Adoption { add, forget })
    }
}
