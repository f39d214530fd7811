//! `odgm sync --conflicts`: lists the changes that lost a conflict.

use odgm_node_mirror::stored::SYNC_STATE;
use odgm_shard_client::{GridClient, Listed};
use odgm_shard_protocol::protocol::Code;
use serde_json::{Map, Value};

use crate::commands::arguments::SyncArguments;
use crate::output::{self, Failure, Format, value_json};

pub(super) async fn print(
    client: &GridClient,
    format: Format,
    arguments: &SyncArguments,
) -> Result<(), Failure> {
    if let Some(name) = &arguments.collection {
        client.meta(name).await?;
    }
    let collection = arguments.collection.as_ref().map_or("$*", |name| name.as_str());
    let prefix = arguments.objects.as_deref().unwrap_or("$*");
    let (mut lister, mut all) =
        (client.collection(SYNC_STATE)?.list(&format!("{prefix}@{collection}.conflicts/*")), Vec::new());
    loop {
        match lister.next_page().await {
            Ok(Some(page)) => all.extend(page.objects.iter().filter_map(describe)),
            Err(error) if error.code() != Some(Code::NoCollection) => return Err(error.into()),
            _ => break,
        }
    }
    all.sort_by_cached_key(|conflict| conflict["time"].to_string());
    match format {
        Format::Json => output::line(Value::Array(all).to_string())?,
        Format::Text if all.is_empty() => output::say("no conflicts"),
        Format::Text => all.iter().try_for_each(|conflict| output::line(line(conflict)))?,
    }
    Ok(())
}

fn describe(Listed { key, found }: &Listed) -> Option<Value> {
    let mut shown = Value::Object(serde_json::from_slice::<Map<_, _>>(&found.attachment).ok()?);
    shown["time"] = humantime::format_rfc3339_millis(found.committed()?).to_string().into();
    shown["stored_at"] = format!("{SYNC_STATE}/{key}").into();
    if shown["kind"] == "put" {
        let (name, value) = value_json(&found.value);
        (shown[name], shown["encoding"]) = (value, found.encoding.clone().into());
    }
    Some(shown)
}

fn line(conflict: &Value) -> String {
    let text = |name: &str| conflict[name].as_str().unwrap_or_default().replace(char::is_control, " ");
    let key = format!("{}/{}", text("collection"), text("key"));
    [text("time"), key, text("member"), text("side"), text("kind"), text("value") + &text("base64")]
        .join("\t")
}
