//! `odgm snapshot`. A file holds the data of a shard at one position, with checksums.
//!
//! An export takes a new snapshot of the serving replica, and reads it in ranges. An import puts the objects of a file
//! like any other client, so it works with every cluster, number of partitions and kind of collection. The objects get
//! new revisions, and the event history is not imported.

mod import;

use std::io::Write;
use std::path::{Path, PathBuf};

use base64::Engine;
use odgm_node_daemon::health::status;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::state::ObjectView;
use odgm_storage::data::{ApplicationDataStorage, DataStoreOptions, FjallEngine};
use odgm_storage::disk::RealDisk;
use odgm_storage::snapshot::SnapshotFile;
use serde_json::{Value, json};

use self::import::Existing;
use super::administration::{existing, show, show_list};
use super::arguments::ShardArgument;
use crate::output::{Failure, Format};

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

/// Writes the objects of a file into a collection. An existing object is kept as it is, or with
/// `overwrite` replaced entirely. Expired objects are skipped.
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
    let existing = if overwrite { Existing::Replace } else { Existing::Keep };
    let counts = import::copy(client, &view, collection, existing).await?;
    if counts.unconditional > 0 {
        crate::output::say(&format!(
            "warning: {} keys were written without a condition, and have replaced any that another client created at that moment",
            counts.unconditional
        ));
    }
    let mut shown = json!({"written": counts.written, "existed": counts.existed, "expired": counts.expired});
    if counts.encodings_cut > 0 {
        shown["encodings_cut"] = json!(counts.encodings_cut);
    }
    show(format, &shown)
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
