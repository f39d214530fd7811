//! Carries the list of a collection's robots to a copy of it, so that `odgm fleet` there also knows those that are offline.

use std::collections::BTreeMap;

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::end::End;

/// The number of changes in one request, whose payload is limited to 64 KiB.
const BATCH: usize = 24;

/// The syncs and mirrors of robots, by names that nodes choose. Only nodes interpret them.
pub type Roster = BTreeMap<String, Value>;

/// A reply to `op=robots`.
#[derive(Debug, Default, Deserialize)]
pub struct Listed {
    /// Empty if the node cannot list them.
    tag: String,
    /// `None` if they have not changed, or the node cannot list them.
    pub syncs: Option<Roster>,
}

/// Returns the roster of a collection. Nodes before version 0.5 list none.
///
/// # Errors
/// As [`GridClient::admin`].
pub async fn read(client: &GridClient, collection: &CollectionName) -> Result<Roster, ClientError> {
    Ok(list(client, collection, None).await?.syncs.unwrap_or_default())
}

async fn list(
    client: &GridClient,
    collection: &CollectionName,
    known: Option<&str>,
) -> Result<Listed, ClientError> {
    let (path, parameters) =
        (format!("collections/{collection}"), Vec::from_iter(known.map(|tag| ("id", tag))));
    match Box::pin(client.admin(&path, Some("robots"), &parameters, None)).await {
        Err(error) if error.code() == Some(Code::InvalidParameter) => Ok(Listed::default()),
        reply => serde_json::from_value(reply?)
            .map_err(|error| ClientError::Malformed(format!("invalid list of robots: {error}"))),
    }
}

/// Gives a standby, or a collection that is being restored, the robots of its source. Those that it has adopted
/// earlier and that the source lacks are forgotten, if they are in `present`.
///
/// # Errors
/// As [`GridClient::admin`].
pub async fn adopt(
    client: &GridClient,
    collection: &CollectionName,
    wanted: &Roster,
    present: &Roster,
) -> Result<(), ClientError> {
    let differs =
        |name: &String, sync: &Value| present.get(name).is_none_or(|it| it["report"] != sync["report"]);
    let added =
        Vec::from_iter(wanted.iter().filter(|(name, sync)| differs(name, sync)).map(|(_, sync)| sync));
    let forgotten = Vec::from_iter(present.keys().filter(|name| !wanted.contains_key(*name)));
    let additions = added.chunks(BATCH).map(|batch| json!({"add": batch}));
    for body in forgotten.chunks(BATCH).map(|batch| json!({"forget": batch})).chain(additions) {
        let path = format!("collections/{collection}");
        Box::pin(client.admin(&path, Some("adopt"), &[], Some(body.to_string().into()))).await?;
    }
    Ok(())
}

/// Gives a standby the roster of its source, unless that still has the tag `known`, which is updated.
pub(crate) async fn copy(source: &End, target: &End, known: &mut Option<String>) -> Result<(), ClientError> {
    // Robots name the collection, so they would not find a copy with another name.
    if source.name != target.name || known.as_deref() == Some("") {
        return Ok(());
    }
    let Listed { tag, syncs } = list(&source.client, &source.name, known.as_deref()).await?;
    if let Some(wanted) = syncs {
        adopt(&target.client, &target.name, &wanted, &read(&target.client, &target.name).await?).await?;
    }
    *known = Some(tag);
    Ok(())
}
