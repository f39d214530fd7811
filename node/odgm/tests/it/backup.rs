//! Snapshots: exporting a shard's data to a file and importing it into a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_harness::{Node, collection, key, odgm, stdout};
use odgm_shard_client::Put;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use odgm_shard_server::state::{Batch, Command, Condition, Input, ObjectTable, Operation, Position};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::data::memory::MemoryData;
use odgm_storage::disk::RealDisk;
use odgm_storage::snapshot::{FileSnapshots, RaftSnapshotStorage, SnapshotMeta, SnapshotStoreOptions};

use crate::records::contents::{assert_equal, contents};

fn file(dir: &tempfile::TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

/// Starts a node with the collections `from` (one partition, with data) and `to` (four partitions, empty).
fn filled() -> Node {
    let node = Node::start();
    node.done(&["collection", "create", "from", "--partitions", "1"]);
    node.done(&["collection", "create", "to", "--partitions", "4"]);
    for n in 0..10 {
        node.done(&["put", &format!("from/object-{n}"), &format!("value {n}")]);
    }
    node.done(&["put", "from/alice/city", "Zürich"]);
    node
}

#[test]
fn an_exported_shard_is_verified_offline_and_imported_into_another_collection() {
    let (node, dir) = (filled(), tempfile::tempdir().unwrap());
    let backup = file(&dir, "from-0.snapshot");
    let exported = node.json(&["snapshot", "export", "from/0", &backup]);
    assert_eq!(exported["file"], backup.as_str());
    assert_eq!(std::fs::metadata(&backup).unwrap().len(), exported["stored_bytes"].as_u64().unwrap());
    let listed = node.json(&["snapshot", "list", "from/0"]);
    assert_eq!(listed[0]["id"], exported["id"]);

    let verified = odgm(&["-o", "json", "snapshot", "verify", &backup]);
    assert_eq!(verified.status.code(), Some(0), "{verified:?}");
    assert!(stdout(&verified).contains(exported["content_hash"].as_str().unwrap()), "{verified:?}");

    // An import does not overwrite existing keys by default.
    node.done(&["put", "to/object-3", "mine"]);
    let imported = node.json(&["snapshot", "import", &backup, "to"]);
    assert_eq!((&imported["written"], &imported["existed"]), (&10.into(), &1.into()), "{imported}");
    assert_eq!(node.done(&["get", "to/object-7"]), "value 7");
    assert_eq!(node.done(&["get", "to/alice/city"]), "Zürich");
    assert_eq!(node.done(&["get", "to/object-3"]), "mine");
    let imported = node.json(&["snapshot", "import", &backup, "to", "--overwrite"]);
    assert_eq!(imported["written"], 11, "{imported}");
    assert_eq!(node.done(&["get", "to/object-3"]), "value 3");
}

#[test]
fn a_damaged_backup_is_reported_and_nothing_is_imported() {
    let (node, dir) = (filled(), tempfile::tempdir().unwrap());
    let backup = file(&dir, "b");
    node.done(&["snapshot", "export", "from/0", &backup]);
    assert!(node.refused(&["snapshot", "export", "from/0", &backup]).contains("already exists"));
    let mut bytes = std::fs::read(&backup).unwrap();
    bytes[100] ^= 4;
    let damaged = file(&dir, "damaged");
    std::fs::write(&damaged, &bytes).unwrap();
    let verified = odgm(&["snapshot", "verify", &damaged]);
    assert_eq!(verified.status.code(), Some(1), "{verified:?}");
    assert!(String::from_utf8_lossy(&verified.stderr).contains("damaged"), "{verified:?}");
    node.refused(&["snapshot", "import", &damaged, "to"]);
    node.refused(&["get", "to/object-1"]);
    assert!(node.refused(&["snapshot", "export", "from/9", &file(&dir, "c")]).contains("NO_COLLECTION"));
    assert!(!dir.path().join("c").exists());
}

#[test]
fn a_lost_single_replica_shard_is_restored_from_its_backup() {
    let (node, dir) = (filled(), tempfile::tempdir().unwrap());
    let backup = file(&dir, "b");
    node.done(&["snapshot", "export", "from/0", &backup]);
    node.done(&["collection", "delete", "from"]);
    node.done(&["collection", "create", "from", "--partitions", "2"]);
    node.done(&["snapshot", "import", &backup, "from"]);
    assert_eq!(node.done(&["get", "from/object-5"]), "value 5");
}

/// Creates a shard snapshot with a value whose encoding is longer than zenoh can carry, which earlier
/// versions accepted.
fn snapshot_with_a_long_encoding(dir: &Path) -> PathBuf {
    let value = Value { payload: "v".into(), encoding: "e".repeat(300), attachment: None };
    let key = ObjectKey { object: ObjectId::parse("old").unwrap(), entry: None };
    snapshot_after(dir, Operation::Put { key, value, ttl_ms: None, condition: Condition::None })
}

fn snapshot_after(dir: &Path, operation: Operation) -> PathBuf {
    let data = Arc::new(MemoryData::new(u64::MAX));
    let commands = vec![Command { rid: None, operation }];
    let batch = Batch { time: 1 << 32, rid_window_ms: 1000, commands };
    let position = Position { term: 1, index: 1 };
    ObjectTable::open(data.clone()).unwrap().apply(vec![(position, Input::Batch(batch))]).unwrap();
    let store = FileSnapshots::open(Arc::new(RealDisk), dir, SnapshotStoreOptions::default()).unwrap();
    let meta = SnapshotMeta { id: uuid::Uuid::from_u128(1), position: None, membership: Default::default() };
    let mut writer = store.create(meta, 1).unwrap();
    data.view().export(&mut writer).unwrap();
    writer.finish().unwrap();
    let mut files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.extension().is_some_and(|ending| ending == "snapshot")).unwrap()
}

#[test]
fn cluster_records_cannot_be_imported_as_objects() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let snapshot = snapshot_after(dir.path(), odgm_shard_server::cluster::transaction::bootstrap(&[]));
    let refused = node.refused(&["snapshot", "import", snapshot.to_str().unwrap(), "default"]);
    assert!(refused.contains("contains the records of a cluster"), "{refused}");
    assert_eq!(node.json(&["list", "default"]).as_array().map(Vec::len), Some(0));
}

#[test]
fn an_overlong_encoding_is_truncated_on_import() {
    let (node, dir) = (filled(), tempfile::tempdir().unwrap());
    let backup = snapshot_with_a_long_encoding(dir.path());
    let imported = node.json(&["snapshot", "import", &backup.display().to_string(), "to"]);
    assert_eq!((&imported["written"], &imported["encodings_cut"]), (&1.into(), &1.into()), "{imported}");
    let found = node.json(&["get", "to/old"]);
    assert_eq!((&found["value"], &found["encoding"]), (&"v".into(), &"e".repeat(255).into()), "{found}");
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_keeps_or_replaces_each_object_as_a_whole() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    node.done(&["collection", "create", "from", "--partitions", "1"]);
    let (client, backup) = (node.client().await, file(&dir, "b"));
    let put = async |name: &str, text: &str, put: Put| {
        client.put(&collection(name), &key(text), put, None).await.unwrap();
    };
    for text in ["alice", "alice/admin", "bob/city", "dave", "dave/city", "erin/city"] {
        put("from", text, Put::value("then")).await;
    }
    put("from", "erin", Put { ttl: Some("1h".into()), ..Put::value("then") }).await;
    put("from", "dave/photo", Put { attachment: Some("camera".into()), ..Put::value("then") }).await;
    node.done(&["snapshot", "export", "from/0", &backup]);
    for text in ["alice", "alice/guest", "bob", "bob/street"] {
        put("default", text, Put::value("now")).await;
    }
    let (then, now) = (contents(&client, "from").await, contents(&client, "default").await);

    let output = node.run(&["-o", "json", "snapshot", "import", &backup, "default"]);
    // Only `dave` has several keys and an attachment.
    assert!(String::from_utf8_lossy(&output.stderr).contains("3 keys were written without a condition"));
    let imported: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(imported, serde_json::json!({"written": 5, "existed": 3, "expired": 0}));
    let mut expected = now;
    expected.extend(then.clone().split_off(&key("dave")));
    assert_equal(&contents(&client, "default").await, &expected);

    assert_eq!(node.json(&["snapshot", "import", &backup, "default", "--overwrite"])["written"], 8);
    assert_equal(&contents(&client, "default").await, &then);
}

#[test]
fn a_limit_on_the_write_rate_only_slows_an_import_down() {
    let (node, dir) = (filled(), tempfile::tempdir().unwrap());
    let (backup, description) = (file(&dir, "b"), file(&dir, "slow.yaml"));
    std::fs::write(&description, "{partitions: 1, limits: {writes_per_second: 2}}").unwrap();
    node.done(&["collection", "create", "slow", "--file", &description]);
    node.done(&["snapshot", "export", "from/0", &backup]);
    let imported =
        odgm(&["--connect", node.endpoint(), "--timeout", "3s", "snapshot", "import", &backup, "slow"]);
    assert_eq!(imported.status.code(), Some(0), "{imported:?}");
    assert_eq!(node.done(&["list", "slow", "--count"]), "11");
}
