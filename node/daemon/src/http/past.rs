//! The parameters `at` and `previous`, which span several requests to the shards.

use odgm_shard_client::{GridClient, Previous, PreviousValues};
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_server::cluster::capture::CapturedNames;
use serde_json::Value;

use super::error::Result;
use super::headers::invalid;
use super::preview::{self, Preview};
use super::target::Objects;
use crate::json::previous_json;
use crate::topics::Decoded;

/// Returns a client that reads at the moment of `at`, if that is given.
pub(super) fn client_at(client: &GridClient, at: Option<&String>) -> Result<GridClient> {
    let moment = at.map(|at| at.parse()).transpose();
    Ok(client
        .at(moment.map_err(|problem| invalid(&format!("invalid parameter at: {problem}; write + as %2B")))?))
}

/// Fails if the collection has no previous values, so that the status can say so.
pub(super) async fn check_previous(client: &GridClient, objects: &Objects) -> Result<()> {
    let parameters =
        [("from", "now"), ("previous", "1")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let probe = client.replay_raw((&objects.collection, Partition(0)), "**", &parameters);
    match tokio::time::timeout(client.options().attempt, probe).await {
        Ok(Err(error)) if error.code() == Some(Code::Unsupported) => Err(error.into()),
        _ => Ok(()),
    }
}

pub(super) fn previous_values(client: &GridClient, objects: &Objects) -> Result<PreviousValues> {
    Ok(client.collection(objects.collection.as_str())?.previous_values(&objects.pattern))
}

/// Returns the member `previous` of a change, which is omitted if the value is not known.
pub(super) fn previous_member(
    captured: &CapturedNames,
    preview: Option<Preview>,
    key: &ObjectKey,
    previous: Previous,
) -> Option<Value> {
    let mut found = match previous {
        Previous::Value(found) => found,
        Previous::Absent => return Some(Value::Null),
        Previous::Unknown => return None,
    };
    let decoded =
        Decoded::replace(captured, key, &mut found, preview::extent(preview, preview::MAX_MESSAGE_IN_JSON));
    let cut = preview.map(|preview| preview.cut(&mut found.value));
    Some(decoded.annotate(preview::insert(cut, previous_json(&found))))
}
