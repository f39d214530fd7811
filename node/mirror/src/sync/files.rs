//! A file is synced as one key, its manifest. The chunks are copied before it, and have no turns of their own: each
//! side removes its unused ones, and neither those deletes nor unfinished uploads cross the link.

use odgm_shard_client::ClientError;
use odgm_shard_protocol::model::file::{Sha256, chunk_key};
use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::{Code, Refusal};
use uuid::Uuid;

use super::plan::Step;
use super::reconcile::{Clusters, Written};
use crate::problem::{Problem, Side};

/// The detail of the refusal for a file that is incomplete at its source.
pub(super) const MISSING_CHUNK: &str = "missing_chunk";

/// Copies chunks instead of writing the manifest in `step`. That changes the object, so the step is then outdated.
pub(super) async fn copy_chunks(
    clusters: &impl Clusters,
    (object, missing): (&ObjectId, impl IntoIterator<Item = Sha256>),
    step: &Step,
    source: Side,
) -> Result<Written, Problem> {
    let mut put = step.clone();
    put.ttl_ms = 0;
    put.if_revision = None;
    for hash in missing {
        let key = chunk_key(object, hash);
        put.value = clusters.read(step.side.other(), &key, None).await?.value;
        if put.value.is_none() {
            let refusal = Refusal::new(Code::NotFound, "the file lacks a chunk; put it again");
            return Ok(Written::Refused(
                source.failed(ClientError::Refused(refusal.with(MISSING_CHUNK, true))),
            ));
        }
        if let refused @ Written::Refused(_) = clusters.write(&key, &put, Uuid::new_v4(), None).await? {
            return Ok(refused);
        }
    }
    Ok(Written::Outdated)
}
