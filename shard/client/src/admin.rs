//! Administrative requests.

use std::time::Duration;

use odgm_shard_protocol::protocol::apply::Applied;

use super::ask::{Question, Repeats};
use super::error::invalid;
use super::{GridClient, Result, wire};

/// Timeout of one attempt of an administrative request. Some requests reply only after the nodes have applied
/// the change, which takes seconds.
const ADMIN_ATTEMPT: Duration = Duration::from_secs(10);

impl GridClient {
    /// Sends an administrative request to a `path` such as `nodes/a`, with `op`, further parameters and a
    /// payload. If a change has no `rid` parameter, one is generated and used for all retries.
    ///
    /// This request creates a collection with an index:
    ///
    /// ```no_run
    /// use serde_json::json;
    ///
    /// # async fn example(grid: odgm::GridClient) -> odgm::Result<()> {
    /// let description = json!({"partitions": 4, "indexes": [{"name": "battery", "path": "/battery"}]});
    /// grid.admin("collections/robots", Some("create"), &[], Some(description.to_string().into())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster refuses the request or does not reply before the deadline.
    pub async fn admin(
        &self,
        path: &str,
        op: Option<&str>,
        parameters: &[(&str, &str)],
        payload: Option<bytes::Bytes>,
    ) -> Result<serde_json::Value> {
        let given = parameters.iter().find(|(name, _)| *name == "rid").map(|(_, rid)| (*rid).to_owned());
        let changes = op.is_some_and(|op| op != "status");
        let rid = given.or_else(|| changes.then(wire::generated_rid));
        let mut asked = Vec::new();
        asked.extend(op.map(|op| ("op", op)));
        asked.extend(parameters.iter().filter(|(name, _)| *name != "rid"));
        asked.extend(rid.as_deref().map(|rid| ("rid", rid)));
        let key = self.options.keys.admin(&path.split('/').collect::<Vec<_>>()).map_err(invalid)?;
        let mut call = self.call(key, &asked);
        call.payload = payload;
        call.timeout = ADMIN_ATTEMPT.max(self.options.attempt);
        // Shard requests are safe to repeat: they compact, take a snapshot, or transfer leadership.
        let repeats = if path.starts_with("shards/") { Repeats::Harmless } else { Repeats::Once };
        let question = Question { call, collection: None, rid, changes, repeats };
        wire::json(&self.ask(&question).await?)
    }

    /// Creates a collection, or applies what has changed in its description since that was last applied. It never
    /// deletes data: check [`Applied::unapplied`]. With `dry_run`, nothing changes.
    ///
    /// # Errors
    /// As [`GridClient::admin`]. An invalid description changes nothing.
    pub async fn apply_collection(
        &self,
        name: &str,
        description: &serde_json::Value,
        dry_run: bool,
    ) -> Result<Applied> {
        let op = if dry_run { "plan" } else { "apply" };
        let reply = self
            .admin(&format!("collections/{name}"), Some(op), &[], Some(description.to_string().into()))
            .await?;
        serde_json::from_value(reply).map_err(|error| super::error::ClientError::Malformed(error.to_string()))
    }
}
