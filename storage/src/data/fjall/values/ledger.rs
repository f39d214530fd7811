//! The hidden rows of [`Keyspace::Meta`] that list the value files and their payloads.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use fjall::{Readable, Snapshot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::row::{self, Origin, Reference};
use crate::data::Keyspace;
use crate::data::fjall::engine_error;
use crate::data::fjall::workarounds::trees::Trees;
use crate::{Error, Result, codec};

const PREFIX: &[u8] = b"\0values/";

/// The row of a file.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct FileRecord {
    pub(super) number: u64,
    /// The size of all payloads.
    pub(super) bytes: u64,
    /// The size of the list after them.
    pub(super) list_bytes: u64,
    /// The size of the payloads that have references.
    pub(super) live_bytes: u64,
    pub(super) xxh3: u128,
}

/// The row of a payload.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) references: u32,
    /// The position in the file that has the payload now.
    pub(super) offset: u64,
    pub(super) reference: Reference,
}

/// Returns whether a key belongs to the ledger.
pub(crate) fn has(keyspace: Keyspace, key: &[u8]) -> bool {
    keyspace == Keyspace::Meta && key.starts_with(PREFIX)
}

pub(super) fn file_key(first: u64) -> Bytes {
    [PREFIX, b"f", &first.to_be_bytes()].concat().into()
}

pub(super) fn entry_key(origin: Origin) -> Bytes {
    [PREFIX, b"p", &origin.file.to_be_bytes(), &origin.offset.to_be_bytes()].concat().into()
}

/// The ledger in a snapshot of a database.
#[derive(Clone, Copy)]
pub(crate) struct Ledger<'a> {
    pub(crate) trees: &'a Trees,
    pub(crate) snapshot: &'a Snapshot,
}

impl Ledger<'_> {
    pub(super) fn files(self) -> Result<BTreeMap<u64, FileRecord>> {
        self.scan(file_key(0)..file_key(u64::MAX), |mut key| key.try_get_u64().ok())
    }

    pub(super) fn entries(self, origins: &Range<Origin>) -> Result<BTreeMap<Origin, Entry>> {
        self.scan(entry_key(origins.start)..entry_key(origins.end), |mut key| {
            Some(Origin { file: key.try_get_u64().ok()?, offset: key.try_get_u64().ok()? })
        })
    }

    pub(super) fn entry(self, origin: Origin) -> Result<Entry> {
        self.get(Keyspace::Meta, &entry_key(origin))?
            .and_then(|row| codec::decode(&row))
            .ok_or_else(|| self.corrupt())
    }

    /// Returns the references in the row of a key.
    pub(super) fn references(self, keyspace: Keyspace, key: &[u8]) -> Result<Vec<Reference>> {
        let row = self.get(keyspace, key)?.and_then(|stored| row::decode(&stored));
        Ok(row.into_iter().flat_map(|row| row.parts).map(|(_, reference)| reference).collect())
    }

    pub(super) fn corrupt(self) -> Error {
        Error::Corrupt {
            path: self.trees.path.clone(),
            offset: 0,
            what: "ledger of the value files".to_owned(),
        }
    }

    fn get(self, keyspace: Keyspace, key: &[u8]) -> Result<Option<fjall::Slice>> {
        let row = self.snapshot.get(&self.trees.keyspaces[keyspace.slot()], key);
        row.map_err(|error| engine_error("read", &self.trees.path, error))
    }

    fn scan<K: Ord, V: DeserializeOwned>(
        self,
        keys: Range<Bytes>,
        parse: fn(&[u8]) -> Option<K>,
    ) -> Result<BTreeMap<K, V>> {
        let rows = self.snapshot.range(&self.trees.keyspaces[Keyspace::Meta.slot()], keys).map(|row| {
            let (key, value) =
                row.into_inner().map_err(|error| engine_error("read", &self.trees.path, error))?;
            key.get(PREFIX.len() + 1..)
                .and_then(parse)
                .zip(codec::decode(&value))
                .ok_or_else(|| self.corrupt())
        });
        rows.collect()
    }
}
