//! The requests to `@admin/fleet`.

use odgm_node_daemon::health::fleet::Robot;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::protocol::Code;
use serde_json::Value;

use crate::output::Failure;

const OLDER_NODE: &str = "the cluster runs an older version that does not list robots; upgrade it first (`odgm node \
                          list` shows the versions)";

pub(super) async fn ask(client: &GridClient, path: &str, op: Option<&str>) -> Result<Value, Failure> {
    match Box::pin(client.admin(path, op, &[], None)).await {
        Err(error) if error.code() == Some(Code::InvalidKey) => Err(Failure::Refused(OLDER_NODE.to_owned())),
        reply => Ok(reply?),
    }
}

pub(super) async fn robots(client: &GridClient) -> Result<Vec<Robot>, Failure> {
    let reply = ask(client, "fleet", None).await?;
    serde_json::from_value(reply).map_err(|error| Failure::Client(ClientError::Malformed(error.to_string())))
}
