//! Looks up and creates single objects. Packed writes take no conditions, so they cannot protect an object that
//! a client creates during an import.

use base64::Engine;
use odgm_shard_client::copy::{CopyOptions, Retry, Write};
use odgm_shard_client::{GridClient, Put, PutCondition, Result, Selected};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Value};
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use super::objects::Piece;
use crate::backup::now_unix_ms;
use crate::commands::list::selected;

/// Maximum size of an object that is sent as a transaction in JSON.
const JSON_BYTES: usize = 8 << 20;

/// The collection of an import.
pub(in crate::commands) struct Target<'a> {
    pub(super) client: &'a GridClient,
    pub(super) collection: &'a CollectionName,
    pub(super) has_conditions: bool,
}

impl<'a> Target<'a> {
    pub(in crate::commands) async fn new(
        client: &'a GridClient,
        collection: &'a CollectionName,
    ) -> Result<Self> {
        let meta = client.meta(collection).await?;
        let has_conditions = matches!(meta.replication.as_str(), "raft" | "none");
        Ok(Target { client, collection, has_conditions })
    }

    /// Returns the keys of an object, or at least `limit` of them.
    pub(in crate::commands) async fn keys(&self, object: &ObjectId, limit: usize) -> Result<Vec<ObjectKey>> {
        let partition = Some(self.client.partition(self.collection, object).await?);
        let selected =
            Selected { partition, page: limit, ..selected(self.collection, format!("{object}/**")) };
        retried(async || {
            let (mut lister, mut keys) = (self.client.list(selected.clone()), Vec::new());
            while keys.len() < limit
                && let Some(page) = lister.next_page().await?
            {
                let with_value = page.objects.into_iter().filter(|listed| listed.found.has_value());
                keys.extend(with_value.map(|listed| listed.key));
            }
            Ok(keys)
        })
        .await
    }

    /// Returns whether one conditional command can write an object. A transaction in JSON has no attachments.
    pub(in crate::commands) fn can_create(&self, piece: &Piece) -> bool {
        let mut values = piece.writes.iter().filter_map(|write| write.value.as_ref());
        let fits_json = piece.bytes <= JSON_BYTES && values.all(|value| value.attachment.is_none());
        self.has_conditions && !piece.is_continued && (piece.writes.len() == 1 || fits_json)
    }

    /// Writes the keys of an object atomically. Returns the number of those that had not expired, or `None` if
    /// the object exists.
    pub(in crate::commands) async fn create(&self, writes: &[Write]) -> Result<Option<u64>> {
        retried(async || {
            let live = unexpired(writes, now_unix_ms());
            let is_created = match live.as_slice() {
                [] => true,
                [(key, value, ttl)] => {
                    let Value { payload, encoding, attachment } = (*value).clone();
                    let condition = PutCondition::Revision(0);
                    let put = Put { value: payload, encoding, attachment, ttl: ttl.clone(), condition };
                    match self.client.put(self.collection, key, put, None).await {
                        Err(error) if error.code() == Some(Code::Conflict) => false,
                        put => put.map(|_| true)?,
                    }
                }
                [(ObjectKey { object, .. }, ..), ..] => {
                    let steps = Vec::from_iter(live.iter().map(put_step));
                    let body = json!({"if": [{"object": object.as_str(), "absent": true}], "then": steps});
                    let partition = self.client.partition(self.collection, object).await?;
                    self.client.txn(self.collection, partition, &body, None).await?["branch"] == "then"
                }
            };
            Ok(is_created.then_some(live.len() as u64))
        })
        .await
    }
}

/// A key with its value and its time to live.
type Live<'a> = (&'a ObjectKey, &'a Value, Option<String>);

fn unexpired(writes: &[Write], now_ms: u64) -> Vec<Live<'_>> {
    let mut live = Vec::new();
    for Write { key, value, expiry_ms } in writes {
        match (value, *expiry_ms) {
            (Some(value), 0) => live.push((key, value, None)),
            (Some(value), at) if at > now_ms => live.push((key, value, Some(format!("{}ms", at - now_ms)))),
            _ if key.entry.is_none() => return Vec::new(),
            _ => {}
        }
    }
    live
}

fn put_step((key, value, ttl): &Live<'_>) -> serde_json::Value {
    let base64 = base64::engine::general_purpose::STANDARD.encode(&value.payload);
    let mut put =
        json!({"object": key.object.as_str(), "value": {"base64": base64}, "encoding": value.encoding});
    if let Some(entry) = &key.entry {
        put["entry"] = json!(entry.as_str());
    }
    if let Some(ttl) = ttl {
        put["ttl"] = json!(ttl);
    }
    json!({"put": put})
}

/// Repeats a request that is safe to repeat: during an outage as long as a copy would, and under a limit on the
/// write rate indefinitely.
async fn retried<T>(request: impl AsyncFn() -> Result<T>) -> Result<T> {
    Retry::copy(CopyOptions::default().max_outage).run(request).await
}
