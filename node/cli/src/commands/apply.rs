//! `odgm collection apply`.

use std::path::Path;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::description::CollectionDefinition;
use serde_json::json;

use super::description;
use super::objects::read;
use super::progress::counted;
use crate::output::{self, Failure, Format, plain};

pub(super) async fn run(
    client: &GridClient,
    format: Format,
    name: &CollectionName,
    file: &Path,
    dry_run: bool,
) -> Result<(), Failure> {
    let body = description::settings::<CollectionDefinition>(client, name, Some(file), &read(file)?).await?;
    let body = serde_json::from_slice(&body).map_err(|error| Failure::Refused(error.to_string()))?;
    let applied = client.apply_collection(name.as_str(), &body, dry_run).await?;
    let verb = match (applied.created, applied.changes.is_empty(), dry_run) {
        (true, _, false) => "was created",
        (true, _, true) => "would be created",
        (false, true, _) => "is unchanged",
        (false, false, false) => "was changed",
        (false, false, true) => "would be changed",
    };
    let mut text = format!("collection {name} {verb}");
    for it in applied.changes.iter().chain(&applied.unapplied) {
        let [from, to] =
            [&it.from, &it.to].map(|value| if value.is_null() { "unset".to_owned() } else { plain(value) });
        text += &format!("\n  {}: {from} -> {to}", it.field);
        if !it.reason.is_empty() {
            text += &format!(" is not applied, because {}. {}", it.reason, it.remedy);
        }
    }
    output::line(format.select(text, &json!(applied)))?;
    match applied.unapplied.len() {
        0 => Ok(()),
        count => Err(Failure::Refused(format!("a file cannot apply {}", counted(count as u64, "change")))),
    }
}
