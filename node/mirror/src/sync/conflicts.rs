//! Stores the changes that lost a conflict.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odgm_shard_client::Put;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_state::codec;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

use super::merge::Loss;
use super::state::State;
use crate::problem::Problem;

const RETAINED: &str = "30d";

/// Storing the same loss again only renews it.
pub(super) async fn store(state: &State, key: &ObjectKey, loss: &Loss) -> Result<(), Problem> {
    let mut put = Put { ttl: Some(RETAINED.into()), ..loss.value.clone().unwrap_or_default().into() };
    let mut details = json!({
        "collection": state.subset.collection.as_str(), "key": key.to_string(), "member": loss.member,
        "side": loss.side, "kind": if loss.value.is_some() { "put" } else { "delete" },
    });
    if let Some(attachment) = &put.attachment {
        details["attachment_base64"] = STANDARD.encode(attachment).into();
    }
    put.attachment = Some(details.to_string().into());
    state.put(&format!(".conflicts/{:032x}", xxh3_128(&codec::encode(&(key, loss)))), put).await
}
