//! Lists and sets the marks of ROS topics, which backups and standbys carry.

use odgm_shard_protocol::model::MarkedTopic;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::TOPIC_MARKS;
use odgm_shard_server::runtime::{CoreRuntime, Runtime};
use odgm_shard_server::state::{Command, Operation, Outcome, Upkeep};
use serde_json::{Value, json};

use crate::member::table::RunningReplica;
use crate::shards::host::ShardHost;

pub(super) async fn list(running: &RunningReplica) -> Result<Value, Refusal> {
    let state = running.replica.state.clone();
    state.read_barrier().await?;
    Ok(json!(CoreRuntime::blocking(move || state.view().topic_marks()).await?))
}

pub(super) async fn mark(
    host: &ShardHost,
    running: &RunningReplica,
    payload: &[u8],
) -> Result<Value, Refusal> {
    let marks: Vec<MarkedTopic> = serde_json::from_slice(payload)
        .map_err(|error| Refusal::parameter(format!("the payload is not a result of op=topics: {error}")))?;
    if let Some(at) = marks.iter().position(|mark| !mark.is_valid()) {
        return Err(Refusal::parameter(format!("mark {} of the payload has an invalid key", at + 1)));
    }
    if common_formats(&host.member.records()) < TOPIC_MARKS {
        return Err(Refusal::new(Code::Unsupported, "op=mark requires that the upgrade to 0.5 is finalized"));
    }
    let operation = Operation::Upkeep(Upkeep::AdoptTopics(marks));
    match running.replica.state.write(Command { rid: None, operation }).await? {
        Outcome::Refused(refused) => Err(refused.into()),
        _ => Ok(json!({})),
    }
}
