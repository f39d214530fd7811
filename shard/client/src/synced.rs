//! Asks the node of a robot whether its syncs have caught up.

use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{CollectionName, ObjectId};
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration_text};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::KeyExpr;
use serde::{Deserialize, Serialize};

use super::ask::{Question, Repeats};
use super::{ClientError, GridClient, Result, wire};

/// How long a node waits by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);

/// The result of [`GridClient::sync_status`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SyncStatus {
    /// Whether all changes from before the call have been passed on.
    pub synced: bool,
    /// The syncs and the configured mirrors of the objects.
    pub syncs: Vec<RunningSync>,
}

/// One sync or mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunningSync {
    /// `sync` or `mirror`.
    pub kind: String,
    /// The prefix of its ids.
    pub objects: String,
    /// Whether it has passed on all changes from before the call.
    pub synced: bool,
    /// `connecting`, `copying`, `following` or `waiting`.
    pub state: String,
    /// It has passed on all changes that are older. `None` until it has first caught up.
    pub lag_ms: Option<u64>,
    /// The number of changes that it knows to remain.
    pub changes_behind: u64,
    /// What it is waiting for.
    pub problem: Option<String>,
}

impl GridClient {
    /// Returns whether this cluster and its site have exchanged all changes from before the call, for the ids with a
    /// prefix, which may be empty. With `wait`, it waits that long for them. Otherwise it returns at once while the
    /// site is unreachable, and within 5 s.
    ///
    /// ```no_run
    /// # async fn example(grid: odgm::GridClient) -> odgm::Result<()> {
    /// let twins = grid.collection("twins")?;
    /// twins.put("robot7:state", "parked").await?;
    /// let status = grid.sync_status(twins.name(), "", Some(std::time::Duration::from_secs(30))).await?;
    /// println!("the site has it: {}", status.synced);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NOT_FOUND` if nothing syncs these objects.
    pub async fn sync_status(
        &self,
        collection: &CollectionName,
        prefix: &str,
        wait: Option<Duration>,
    ) -> Result<SyncStatus> {
        let mut key = format!("{}/@sync/{collection}", self.options.keys.root());
        if !prefix.is_empty() {
            let prefix = ObjectId::parse(prefix).map_err(|error| ClientError::Invalid(error.to_string()))?;
            key = format!("{key}/{prefix}");
        }
        let key = KeyExpr::try_from(key).map_err(|error| ClientError::Invalid(error.to_string()))?;
        // The first sync may still have to create the collection.
        match self.identity(collection, None).await {
            Ok(identity) if identity.tag.is_none() => {
                return Err(ClientError::Refused(Refusal::new(
                    Code::Unsupported,
                    "the status of a sync needs a node of version 0.4 or later",
                )));
            }
            Err(error) if error.code() != Some(Code::NoCollection) => return Err(error),
            _ => {}
        }
        let began = Instant::now();
        loop {
            let left = wait.map(|wait| wait.saturating_sub(began.elapsed()).min(MAX_TIMEOUT));
            let text = left.map(duration_text);
            let timeout = self.options.deadline + left.unwrap_or(DEFAULT_WAIT);
            let client = self.with_timeouts(timeout, timeout);
            let call = client.call(key.clone(), &Vec::from_iter(text.as_deref().map(|text| ("wait", text))));
            let question =
                Question { call, collection: None, rid: None, changes: false, repeats: Repeats::Harmless };
            let status: SyncStatus = wire::json(&client.ask(&question).await?)?;
            if status.synced || left != Some(MAX_TIMEOUT) {
                return Ok(status);
            }
        }
    }
}
