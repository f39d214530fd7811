//! Divergent replicas: whatever happens between them, they eventually converge on the newest data.

mod contract;
mod removal;
mod schedules;
mod size;
mod world;

use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey, ReplicaId, Value};
use odgm_shard_server::replication::mst::MstTable;
use odgm_shard_server::state::{Command, Condition, Operation};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::data::memory::MemoryData;

/// One second in NTP64 format.
const SECOND: u64 = 1 << 32;
/// Initial wall clock time.
const NOW: u64 = 1_800_000_000 * SECOND;
/// How long responses are retained for deduplication.
const RID_WINDOW_MS: u64 = 60_000;

fn storage() -> Arc<dyn ApplicationDataStorage> {
    Arc::new(MemoryData::new(4 << 30))
}

fn table(replica: u64) -> MstTable {
    MstTable::open(storage(), ReplicaId(replica)).unwrap()
}

fn key(path: &str) -> ObjectKey {
    let (object, entry) = match path.split_once('/') {
        Some((object, entry)) => (object, Some(EntryName::parse(entry).unwrap())),
        None => (path, None),
    };
    ObjectKey { object: ObjectId::parse(object).unwrap(), entry }
}

fn value(text: &str) -> Value {
    Value {
        payload: Bytes::copy_from_slice(text.as_bytes()),
        encoding: "text/plain".into(),
        attachment: None,
    }
}

fn put(path: &str, text: &str) -> Command {
    let operation =
        Operation::Put { key: key(path), value: value(text), ttl_ms: None, condition: Condition::None };
    Command { rid: None, operation }
}

fn delete(path: &str) -> Command {
    Command { rid: None, operation: Operation::Delete { key: key(path), if_revision: None } }
}
