//! Commands for objects.

use std::io::{BufRead, IsTerminal, Read};
use std::path::Path;

use odgm_node_daemon::topics::Decoded;
use odgm_shard_client::{self as client, ClientError, Condition, Edit, Found, GridClient};
use odgm_shard_protocol::model::file::MAX_VALUE_BYTES;
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::limits::check_encoding;
use odgm_shard_protocol::protocol::{Code, Refusal, check_transaction, parameters};
use odgm_shard_protocol::quantity::Period;
use odgm_shard_protocol::text;
use serde_json::{Value, json};

use super::arguments::{Get, Increment, KeyArgument, Merge, Put, Touch, Txn};
use super::list::consistency;
use super::{messages, progress};
use crate::output::{self, Failure, Format};

/// The encodings of values that are binary even if they look like text. `zenoh/bytes` is the default for text too.
const BINARY_ENCODINGS: [&str; 10] = [
    "application/octet-stream",
    "application/protobuf",
    "application/x-protobuf",
    "application/cbor",
    "application/cdr",
    "application/msgpack",
    "zenoh/serialized",
    "audio/",
    "image/",
    "video/",
];

pub(super) async fn get(client: &GridClient, format: Format, get: Get) -> Result<(), Failure> {
    let mut failure = None;
    for key in &get.keys {
        match get_one(client, format, &get, key).await {
            Err(error @ (Failure::Client(ClientError::Refused(_)) | Failure::Refused(_)))
                if get.keys.len() > 1 =>
            {
                error.report(format);
                failure = Some(error);
            }
            printed => printed?,
        }
    }
    match failure {
        Some(_) => Err(Failure::Refused(format!("failed to read some of the {} keys", get.keys.len()))),
        None => Ok(()),
    }
}

async fn get_one(client: &GridClient, format: Format, get: &Get, key: &KeyArgument) -> Result<(), Failure> {
    let KeyArgument { collection, key, path, names } = key;
    let mut found = client.get(collection, key, consistency(get.cons)).await?;
    if get.raw {
        return Ok(output::raw(&found.value)?);
    }
    match messages::decode(names, format, key, &mut found) {
        Decoded::Failed(cause) => {
            Err(Failure::Refused(format!("{collection}/{path}: {cause}; --raw prints its bytes")))
        }
        _ if format == Format::Text && get.keys.len() == 1 && is_redirected_binary(&found) => {
            Ok(output::raw(&found.value)?)
        }
        _ if format == Format::Text => Ok(output::line(&found.value)?),
        decoded => {
            let partition = client.partition(collection, &key.object).await?;
            let shown = output::found_json(collection, Some(partition), key, &found, true);
            Ok(output::line(decoded.annotate(shown).to_string())?)
        }
    }
}

/// Whether a line break after this value would corrupt the file or pipe that receives it.
fn is_redirected_binary(found: &Found) -> bool {
    let is_text = |letter: char| !letter.is_ascii_control() || "\t\n\r\x0c\x1b".contains(letter);
    let is_binary = BINARY_ENCODINGS.iter().any(|prefix| found.encoding.starts_with(prefix))
        || !str::from_utf8(&found.value).is_ok_and(|text| text.chars().all(is_text));
    is_binary && !std::io::stdout().is_terminal()
}

/// Converts a duration such as `1h30m` to the form of the protocol. The node judges any other text.
fn protocol_ttl(text: String) -> String {
    match text.parse().map(Period::duration) {
        Ok(ttl) if parameters::duration(&text).is_none() && ttl.as_millis() > 0 => {
            parameters::duration_text(ttl)
        }
        _ => text,
    }
}

/// Refuses a missing value or an oversized file before a session is opened.
pub(super) fn prepare_put(put: &mut Put) -> Result<(), Failure> {
    if put.value.is_none() && put.file.is_none() {
        // An unset variable in a script, or a failed command before the pipe, must not erase the value.
        let mut stdin = std::io::stdin().lock();
        if stdin.is_terminal() || !stdin.fill_buf().is_ok_and(|bytes| !bytes.is_empty()) {
            return Err(Failure::Usage(
                "a value is required: give VALUE or --file, or send it to stdin".into(),
            ));
        }
        put.value = Some("-".to_owned());
    }
    let file = put.file.as_ref().and_then(|path| path.metadata().ok());
    check_size(file.map_or(0, |file| file.len()), MAX_VALUE_BYTES)
}

fn check_size(bytes: u64, limit: u64) -> Result<(), Failure> {
    if bytes <= limit {
        return Ok(());
    }
    let message =
        format!("the value is larger than {}; store it with `odgm file put`", progress::size(limit));
    Err(ClientError::Refused(Refusal::new(Code::TooLarge, message).with("limit", limit)).into())
}

pub(super) async fn put(client: &GridClient, format: Format, put: Put) -> Result<(), Failure> {
    let value = argument_or_file(put.value, put.file.as_deref())?;
    let bytes = value.len() as u64;
    Box::pin(messages::check_put(client, &put.key, &value)).await?;
    let condition = if put.if_absent { Condition::Absent } else { put.only.condition() };
    check_encoding(&put.encoding).map_err(ClientError::Refused)?;
    if put.ttl.is_some() && put.key.names.retention(&put.key.key).is_some() {
        output::say("warning: --ttl is ignored, because a sample expires with the retention of its series");
    }
    let change =
        client::Put { encoding: put.encoding, ttl: put.ttl.map(protocol_ttl), ..client::Put::value(value) };
    let KeyArgument { collection, key, .. } = &put.key;
    let done = client.edit(collection, key, Edit::Put(change), condition, put.rid.as_deref()).await;
    // The collection or its node may have a lower limit.
    if let Err(ClientError::Refused(refused)) = &done
        && refused.code == Code::TooLarge
    {
        check_size(bytes, refused.facts.get("limit").and_then(Value::as_u64).unwrap_or(u64::MAX))?;
    }
    let done = done?;
    if done.revision == 0 {
        output::say(
            "warning: nothing was stored, because the time of the sample is outside the retention or in the future",
        );
    }
    acknowledged(format, &done)
}

pub(super) async fn merge(client: &GridClient, format: Format, merge: Merge) -> Result<(), Failure> {
    let patch = argument_or_file(merge.patch, merge.file.as_deref())?;
    let (KeyArgument { collection, key, .. }, edit) =
        (&merge.key, Edit::Merge { patch: patch.into(), ttl: merge.ttl.map(protocol_ttl) });
    let done = client.edit(collection, key, edit, merge.only.condition(), merge.rid.as_deref()).await?;
    acknowledged(format, &done)
}

pub(super) async fn increment(
    client: &GridClient,
    format: Format,
    increment: Increment,
) -> Result<(), Failure> {
    let KeyArgument { collection, key, .. } = &increment.key;
    let (edit, condition) = (Edit::Increment(increment.by), increment.only.condition());
    let done = client.edit(collection, key, edit, condition, increment.rid.as_deref()).await?;
    match format {
        Format::Text => Ok(output::line(&done.value)?),
        Format::Json => acknowledged(format, &done),
    }
}

pub(super) async fn touch(client: &GridClient, format: Format, touch: Touch) -> Result<(), Failure> {
    let KeyArgument { collection, key, .. } = &touch.key;
    let done = client
        .edit(
            collection,
            key,
            Edit::Touch(protocol_ttl(touch.ttl)),
            touch.only.condition(),
            touch.rid.as_deref(),
        )
        .await?;
    acknowledged(format, &done)
}

pub(super) fn acknowledged(format: Format, done: &client::Acknowledged) -> Result<(), Failure> {
    let mut shown = json!({
        "revision": done.revision,
        "created_revision": done.created_revision,
        "version": done.version,
        "rid": done.rid,
    });
    if done.expires_unix_ms != 0 {
        shown["expires_unix_ms"] = json!(done.expires_unix_ms);
    }
    if !done.value.is_empty() {
        let (name, value) = output::value_json(&done.value);
        shown[name] = value;
    }
    Ok(output::line(format.select(format!("revision {}", done.revision), &shown))?)
}

pub(super) async fn txn(client: &GridClient, format: Format, txn: Txn) -> Result<(), Failure> {
    let file = txn.file.display();
    let bytes = read(&txn.file)?;
    let text = text::decode(&bytes).map_err(|error| Failure::Usage(format!("{file} {error}")))?;
    let body = odgm_storage::json::parse(text.as_bytes())
        .map_err(|error| Failure::Usage(format!("{file} is not valid JSON: {error}")))?;
    check_transaction(text.as_bytes()).map_err(|problem| {
        let message = format!("{file}: the transaction {problem}");
        ClientError::Refused(Refusal::new(Code::InvalidParameter, message))
    })?;
    let partition = partition_of_txn(client, &txn, &body).await?;
    let done = client.txn_text(&txn.collection, partition, text.into_owned(), txn.rid.as_deref()).await?;
    if format == Format::Json {
        return Ok(output::line(done.to_string())?);
    }
    let branch = done["branch"].as_str().unwrap_or("?");
    output::line(format!("{branch}, revision {}", done["revision"]))?;
    for result in done["results"].as_array().into_iter().flatten() {
        output::line(result.to_string())?;
    }
    Ok(())
}

/// Returns the partition that holds all objects named in a transaction.
async fn partition_of_txn(client: &GridClient, txn: &Txn, body: &Value) -> Result<Partition, Failure> {
    let checks = body["if"].as_array().into_iter().flatten().map(|check| &check["object"]);
    let branches =
        ["then", "else"].into_iter().flat_map(|branch| body[branch].as_array().into_iter().flatten());
    let steps = branches.filter_map(|step| step.as_object()?.values().next()).map(|step| &step["object"]);
    let mut found: Option<(Partition, String)> = None;
    for object in checks.chain(steps).filter_map(Value::as_str) {
        let id = ObjectId::parse(object).map_err(|error| Failure::Usage(error.to_string()))?;
        let partition = client.partition(&txn.collection, &id).await?;
        match &found {
            Some((other, first)) if *other != partition => {
                let message = format!(
                    "a transaction cannot span partitions: {first:?} is in {other}, {object:?} in {partition}"
                );
                return Err(ClientError::Refused(Refusal::new(Code::WrongPartition, message)).into());
            }
            _ => found = Some((partition, object.to_owned())),
        }
    }
    found
        .map(|(partition, _)| partition)
        .ok_or_else(|| Failure::Usage("the transaction names no object".into()))
}

fn argument_or_file(argument: Option<String>, file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let read = |path: &Path| {
        let bytes = read_up_to(path, MAX_VALUE_BYTES + 1)?;
        check_size(bytes.len() as u64, MAX_VALUE_BYTES).map(|()| bytes)
    };
    match (argument, file) {
        (_, Some(path)) => read(path),
        (Some(value), None) if value == "-" => read(Path::new("-")),
        (Some(value), None) => Ok(value.into_bytes()),
        (None, None) => Err(Failure::Usage("no value given".into())),
    }
}

/// Reads a file, or stdin for `-`.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    read_up_to(path, u64::MAX)
}

fn read_up_to(path: &Path, limit: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let outcome = if path.as_os_str() == "-" {
        std::io::stdin().lock().take(limit).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    outcome.map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))?;
    Ok(bytes)
}
