//! `odgm snapshot`: backups. A file holds the data of a shard at one position, with checksums.
//!
//! An export takes a new snapshot of the serving replica, and reads it in ranges. An import puts the objects of a file
//! like any other client, so it works with every cluster, number of partitions and kind of collection. The objects get
//! new revisions, and the event history is not imported.

use std::io::Write;
use std::path::{Path, PathBuf};

use base64::Engine;
use futures_util::{StreamExt, TryStreamExt};
use odgm_shard::client::{ClientError, GridClient, Put, PutCondition};
use odgm_shard::cluster::ClusterMap;
use odgm_shard::object::{CollectionName, ObjectKey};
use odgm_shard::protocol::Code;
use odgm_shard::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard::state::{ObjectView, Record, Selection};
use odgm_storage::data::{ApplicationDataStorage, DataStoreOptions, FjallEngine};
use odgm_storage::disk::RealDisk;
use odgm_storage::snapshot::SnapshotFile;
use odgm_transport::wire;
use serde_json::{Value, json};

use super::administration::{existing, show, show_list};
use super::arguments::ShardArgument;
use crate::output::{Failure, Format};
use crate::status;

/// Number of objects that an import writes concurrently.
const MAX_WRITING: usize = 32;
/// Number of objects that an import reads ahead.
const READ_AHEAD: usize = 1024;

pub(super) async fn list(client: &GridClient, format: Format, shard: &ShardArgument) -> Result<(), Failure> {
    existing(client, shard).await?;
    let listed = ask(client, shard, "snapshots", &[]).await?;
    let columns = ["id", "term", "index", "created_unix_ms", "content_bytes", "stored_bytes", "compression"];
    show_list(format, &listed, &columns, "no snapshots")
}

pub(super) async fn export(
    client: &GridClient,
    format: Format,
    shard: &ShardArgument,
    file: &Path,
) -> Result<(), Failure> {
    existing(client, shard).await?;
    if file.exists() {
        return Err(Failure::Refused(format!("{} already exists", file.display())));
    }
    let info = ask(client, shard, "export", &[]).await?;
    let malformed = || ClientError::Malformed("the reply contains no snapshot".to_owned());
    let id = info["id"].as_str().ok_or_else(malformed)?;
    let bytes = info["stored_bytes"].as_u64().ok_or_else(malformed)?;
    let partial = with_suffix(file, ".partial");
    let written = pull(client, shard, id, bytes, &partial).await.and_then(|()| finish(&partial, file));
    if let Err(failure) = written {
        // The partial file is useless: the next export takes another snapshot.
        let _ = std::fs::remove_file(&partial);
        return Err(failure);
    }
    let mut shown = info;
    shown["file"] = json!(file.display().to_string());
    show(format, &shown)
}

/// Downloads a snapshot in its stored form.
async fn pull(
    client: &GridClient,
    shard: &ShardArgument,
    id: &str,
    bytes: u64,
    partial: &Path,
) -> Result<(), Failure> {
    let mut file = std::fs::File::create(partial).map_err(|error| io(partial, &error))?;
    let bar = indicatif::ProgressBar::new(bytes);
    let mut offset = 0_u64;
    while offset < bytes {
        let at = offset.to_string();
        let answer = ask(client, shard, "read", &[("id", id), ("offset", &at)]).await?;
        let range = answer["base64"].as_str().and_then(|text| {
            let decoded = base64::engine::general_purpose::STANDARD.decode(text);
            decoded.ok().filter(|range| !range.is_empty())
        });
        let range =
            range.ok_or_else(|| ClientError::Malformed("received an empty snapshot range".to_owned()))?;
        file.write_all(&range).map_err(|error| io(partial, &error))?;
        offset += range.len() as u64;
        bar.set_position(offset);
    }
    bar.finish_and_clear();
    file.sync_all().map_err(|error| io(partial, &error))
}

/// Verifies a file and gives it its final name.
fn finish(partial: &Path, file: &Path) -> Result<(), Failure> {
    open(partial)?.verify().map_err(|error| Failure::Refused(error.to_string()))?;
    std::fs::rename(partial, file).map_err(|error| io(file, &error))
}

pub(super) fn verify(format: Format, file: &Path) -> Result<(), Failure> {
    let info = open(file)?.verify().map_err(|error| Failure::Refused(error.to_string()))?;
    let mut shown = status::snapshot(&info);
    shown["file"] = json!(file.display().to_string());
    show(format, &shown)
}

/// Writes the objects of a file into a collection. Existing objects are kept unless `overwrite` is set.
/// Expired objects are skipped.
pub(super) async fn import(
    client: &GridClient,
    format: Format,
    file: &Path,
    collection: &CollectionName,
    overwrite: bool,
) -> Result<(), Failure> {
    // Fail early if the collection does not exist, because every put would be refused.
    client.meta(collection).await?;
    let refused = |error: odgm_storage::Error| Failure::Refused(error.to_string());
    let scratch = tempfile::tempdir().map_err(|error| io(&std::env::temp_dir(), &error))?;
    let data = FjallEngine::new(&DataStoreOptions::default())
        .and_then(|engine| engine.open(&scratch.path().join("data")))
        .map_err(refused)?;
    let mut import = data.import().map_err(refused)?;
    import.read(&mut open(file)?).and_then(|()| import.finish()).map_err(refused)?;

    let view = ObjectView::new(data.view());
    if ClusterMap::read(&view).is_ok_and(|map| map.counters.is_some()) {
        let message =
            "contains the records of a cluster (its nodes and collections), not the objects of a collection";
        return Err(Failure::Refused(format!("{} {message}", file.display())));
    }
    let selection = Selection::all();
    let condition = if overwrite { PutCondition::None } else { PutCondition::Absent };
    let (mut written, mut kept, mut expired, mut cut) = (0_u64, 0_u64, 0_u64, 0_u64);
    let mut rows = view.list(&selection, None);
    loop {
        let some: Vec<(ObjectKey, Record)> = rows
            .by_ref()
            .take(READ_AHEAD)
            .collect::<Result<_, _>>()
            .map_err(|error| Failure::Refused(error.to_string()))?;
        if some.is_empty() {
            break;
        }
        let outcomes: Vec<Outcome> = futures_util::stream::iter(some)
            .map(|(key, record)| write(client, collection, key, record, condition))
            .buffer_unordered(MAX_WRITING)
            .try_collect()
            .await?;
        for outcome in outcomes {
            match outcome {
                Outcome::Written => written += 1,
                Outcome::Cut => (written, cut) = (written + 1, cut + 1),
                Outcome::Kept => kept += 1,
                Outcome::Expired => expired += 1,
            }
        }
    }
    let mut shown = json!({"written": written, "existed": kept, "expired": expired});
    if cut > 0 {
        shown["encodings_cut"] = json!(cut);
    }
    show(format, &shown)
}

enum Outcome {
    Written,
    /// Written with its encoding truncated to what zenoh carries, which is also what readers of the source
    /// received.
    Cut,
    Kept,
    Expired,
}

async fn write(
    client: &GridClient,
    collection: &CollectionName,
    key: ObjectKey,
    record: Record,
    condition: PutCondition,
) -> Result<Outcome, ClientError> {
    let ttl = match record.expires_unix_ms {
        0 => None,
        expires => match expires.saturating_sub(unix_ms(CoreRuntime::wall_clock())) {
            0 => return Ok(Outcome::Expired),
            left => Some(format!("{left}ms")),
        },
    };
    let Record { value, .. } = record;
    let encoding = wire::fitting_encoding(value.encoding.clone());
    let is_intact = encoding == value.encoding;
    let put = Put { value: value.payload, encoding, attachment: value.attachment, ttl, condition };
    match client.put(collection, &key, put, None).await {
        Ok(_) if is_intact => Ok(Outcome::Written),
        Ok(_) => Ok(Outcome::Cut),
        Err(error) if error.code() == Some(Code::Exists) => Ok(Outcome::Kept),
        Err(error) => Err(error),
    }
}

async fn ask(
    client: &GridClient,
    shard: &ShardArgument,
    op: &str,
    parameters: &[(&str, &str)],
) -> Result<Value, Failure> {
    let path = format!("shards/{}/{}", shard.collection, shard.partition);
    Ok(client.admin(&path, Some(op), parameters, None).await?)
}

fn open(file: &Path) -> Result<SnapshotFile, Failure> {
    SnapshotFile::open(&RealDisk, file).map_err(|error| Failure::Refused(error.to_string()))
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn io(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Refused(format!("{}: {error}", path.display()))
}
