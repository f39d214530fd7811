//! `odgm sync --status` and `--wait`: asks whether the running syncs have caught up.

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::CollectionName;

use crate::commands::arguments::SyncArguments;
use crate::commands::progress::counted;
use crate::output::{self, Failure, Format};

pub(super) async fn print(
    client: &GridClient,
    format: Format,
    collection: &CollectionName,
    arguments: &SyncArguments,
) -> Result<(), Failure> {
    let prefix = arguments.objects.as_deref().unwrap_or_default();
    let answer = client.sync_status(collection, prefix, arguments.wait).await?;
    if format == Format::Json {
        output::line(serde_json::json!(answer).to_string())?;
    }
    for sync in answer.syncs.iter().filter(|_| format == Format::Text) {
        let state = match &sync.problem {
            _ if sync.synced => "synced".to_owned(),
            Some(problem) => format!("{}: {problem}", sync.state),
            None => format!("{}: {} behind", sync.state, counted(sync.changes_behind, "change")),
        };
        output::line(
            format!("{} of {collection}/{}*: {state}", sync.kind, sync.objects)
                .replace(char::is_control, " "),
        )?;
    }
    if answer.synced { Ok(()) } else { Err(Failure::Refused(format!("{collection} is not synced"))) }
}
