//! The state of the mirrors into this cluster and of the syncs that run on it. The commands store it as objects, which
//! any client with the permission may have changed.

use std::time::Duration;

use odgm_node_mirror::board::{Board, Objects};
use odgm_node_mirror::stored::follows_promotion;
pub use odgm_node_mirror::stored::{MIRROR_STATE, STATUS_SUFFIX, Source, StoredStatus};
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::state::{ObjectView, Selection};
use serde::{Deserialize, Serialize};

use crate::config::SYNC_STATE;

/// A running command stores or posts its status at least every minute.
const SILENCE_MS: u64 = 90_000;
/// The bytes of records that may be parsed for each object of the limit.
const RECORD_BYTES: usize = 2048;

/// A mirror or a sync.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mirror {
    /// Whether it is a sync.
    pub is_sync: bool,
    /// The collection in this cluster.
    pub collection: String,
    /// The prefix of the ids. Like the next two, it is hidden from visitors who may not read the data.
    pub objects: Option<String>,
    /// The other cluster.
    pub peer: Option<String>,
    /// What it is waiting for.
    pub problem: Option<String>,
    /// The state that the command shows, or `silent` if it has stopped reporting.
    pub state: String,
    /// An upper bound of the lag; `None` until the first copy is complete.
    pub lag_ms: Option<u64>,
    /// The number of changes that remained at the last report.
    pub changes_behind: u64,
    /// The time since that report.
    pub age_ms: u64,
}

/// Returns the mirrors or syncs among the first `limit` objects of a partition. Blocks on disk I/O.
pub(crate) fn read(
    collection: &CollectionName,
    view: &ObjectView,
    records: &ClusterMap,
    now_ms: u64,
    limit: usize,
) -> odgm_shard_server::Result<Vec<Mirror>> {
    let suffix = match collection.as_str() {
        MIRROR_STATE => "",
        SYNC_STATE => STATUS_SUFFIX,
        _ => return Ok(Vec::new()),
    };
    let pattern = if suffix.is_empty() { "*".to_owned() } else { format!("$*{suffix}") };
    let (selection, mut bytes, mut mirrors) = (Selection::new([vec![pattern.as_str()]]), 0, Vec::new());
    for row in view.list(&selection, None).take(limit) {
        let (key, record) = row?;
        if let Some(id) = key.object.as_str().strip_suffix(suffix)
            && let Ok(status) = serde_json::from_slice(&record.value.payload)
        {
            let mirror = Mirror { is_sync: !suffix.is_empty(), ..describe(id, &status, now_ms) };
            mirrors.extend(is_current(&mirror, &record.value.payload, records).then_some(mirror));
        }
        bytes += record.value.payload.len();
        if bytes > limit * RECORD_BYTES {
            break;
        }
    }
    Ok(mirrors)
}

/// A record outlives its collection, and the promotion that ends its mirror.
fn is_current(mirror: &Mirror, record: &[u8], records: &ClusterMap) -> bool {
    let collection =
        CollectionName::parse(&mirror.collection).ok().and_then(|name| records.collections.get(&name));
    collection.is_some_and(|it| {
        mirror.is_sync || it.record.role() != CollectionRole::Promoted || follows_promotion(record)
    })
}

/// Replaces the stored status of each sync by a later notice.
pub(crate) fn refresh(mirrors: &mut [Mirror], board: &Board, now: Duration) {
    for sync in mirrors.iter_mut().filter(|mirror| mirror.is_sync) {
        let objects = Objects(sync.collection.clone(), sync.objects.clone().unwrap_or_default());
        let posted = board.last_of_sync(&objects, now).map(|(notice, age)| (notice, age.as_millis() as u64));
        if let Some((notice, age_ms)) = posted.filter(|(notice, age_ms)| {
            (notice.lag_ms.is_some() || sync.lag_ms.is_none()) && *age_ms < sync.age_ms
        }) {
            sync.state = if age_ms > SILENCE_MS { "silent" } else { &notice.state }.to_owned();
            sync.lag_ms = notice.lag_ms.map(|lag_ms| lag_ms.saturating_add(age_ms));
            sync.changes_behind = notice.changes_behind;
            sync.problem.clone_from(&notice.problem);
            sync.age_ms = age_ms;
        }
    }
}

fn describe(id: &str, status: &StoredStatus, now_ms: u64) -> Mirror {
    let (objects, collection) = id.rsplit_once('@').unwrap_or(("", id));
    let age_ms = now_ms.saturating_sub(status.updated_unix_ms);
    let state = match status.lag_ms {
        _ if age_ms > SILENCE_MS => "silent",
        Some(_) => "following",
        None => "copying",
    };
    Mirror {
        collection: collection.to_owned(),
        objects: Some(objects.to_owned()),
        peer: Some(status.source.address.chars().take(200).collect()),
        state: state.to_owned(),
        lag_ms: status.lag_ms.map(|lag_ms| lag_ms.saturating_add(age_ms)),
        changes_behind: status.changes_behind,
        age_ms,
        ..Mirror::default()
    }
}
