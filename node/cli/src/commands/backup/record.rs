//! Tells the cluster of a complete backup, for its console and its metrics.

use std::time::Duration;

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::protocol::Code;
use serde_json::json;

use crate::backup::Header;
use crate::commands::arguments::Common;
use crate::commands::session;
use crate::output::{self, Failure, Format};

/// The backup is complete, so a cluster that has failed since must not delay the command for long.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether the backup was recorded for all its collections. A failure is only a warning.
pub(super) async fn record(common: &Common, header: &Header, objects: impl Fn(&str) -> u64) -> bool {
    let send = async |client: &GridClient| {
        let mut is_complete = true;
        for (name, source) in &header.sources {
            let (path, body) = (format!("collections/{name}"), json!({"objects": objects(name)}).to_string());
            let reply =
                client.admin(&path, Some("backed_up"), &[("id", &source.origin)], Some(body.into())).await;
            match reply.as_ref().err().and_then(ClientError::code) {
                // The node runs an earlier version, or the collection was deleted or replaced.
                Some(Code::InvalidParameter | Code::NoCollection) => is_complete = false,
                _ => drop(reply?),
            }
        }
        Ok::<_, Failure>(is_complete)
    };
    let quiet = Common { output: Format::Json, timeout: common.timeout.min(TIMEOUT), ..common.clone() };
    session::run(&quiet, send).await.unwrap_or_else(|failure| {
        if common.output == Format::Text {
            output::say(&format!(
                "warning: the backup is complete, but the cluster did not record it: {failure}"
            ));
        }
        false
    })
}
