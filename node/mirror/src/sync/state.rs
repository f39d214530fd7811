//! What a sync stores in the local cluster. `docs/internals/formats/sync.md` describes it.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;

use odgm_shard_client::{Consistency, Found, GridClient, Lister, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_state::codec;
use xxhash_rust::xxh3::xxh3_128;

use super::reconcile::Row;
use super::record::Record;
use super::version::Times;
use crate::problem::{At, Problem, Retry, Side};
use crate::stored::SYNC_STATE;
use crate::subset::Subset;

/// The formats of a row without and with its [`Times`].
const UNTIMED_ROW: u8 = 1;
const TIMED_ROW: u8 = 2;

pub(super) fn collection() -> CollectionName {
    CollectionName::parse(SYNC_STATE).expect("the name is valid")
}

pub(super) struct State {
    pub(super) client: GridClient,
    pub(super) subset: Subset,
    /// Whether the local cluster can no longer return to version 0.3.
    pub(super) is_upgraded: bool,
    /// The record that this attempt has stored last, and its revision.
    record: RefCell<Record>,
    revision: Cell<u64>,
    storing: tokio::sync::Mutex<()>,
}

impl State {
    pub(super) fn new(client: &GridClient, subset: &Subset) -> Self {
        State {
            client: client.clone(),
            subset: subset.clone(),
            is_upgraded: false,
            record: RefCell::default(),
            revision: Cell::new(0),
            storing: tokio::sync::Mutex::default(),
        }
    }

    /// Returns `None` if the record is missing or unreadable.
    pub(super) async fn read_record(&self) -> Result<Option<Record>, Problem> {
        Ok(self.find("").await?.and_then(|found| Record::decode(&found.value)))
    }

    pub(super) fn record(&self) -> Ref<'_, Record> {
        self.record.borrow()
    }

    /// Changes the record, and stores it unless it stays the same.
    pub(super) async fn update(&self, change: impl FnOnce(&mut Record)) -> Result<(), Problem> {
        let _storing = self.storing.lock().await;
        let mut record = self.record().clone();
        change(&mut record);
        if record != *self.record() {
            let put = Put { encoding: "application/json".into(), ..Put::value(record.encode()) };
            let done =
                self.client.put(&collection(), &self.subset.key(""), put, None).await.at(Side::Local)?;
            self.revision.set(done.revision);
            self.record.replace(record);
        }
        Ok(())
    }

    /// Returns whether no other sync has run since this attempt began. Each stores the record at its start.
    pub(super) async fn is_undisturbed(&self) -> Result<bool, Problem> {
        Ok(self.find("").await?.is_some_and(|found| found.revision == self.revision.get()))
    }

    /// Forgets what both sides agreed on, so that they are united.
    pub(super) async fn reset(&self) -> Result<(), Problem> {
        self.delete(".base").await
    }

    pub(super) async fn load(&self, key: &ObjectKey) -> Result<Row, Problem> {
        self.find(&row_of(key)).await?.map_or_else(|| Ok(Row::default()), |found| Ok(self.decode(&found)?.1))
    }

    pub(super) async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem> {
        let times =
            [row.agreed.times, row.pending.as_ref().map(|(step, _)| step.then.times).unwrap_or_default()];
        let mut bytes = bytes::Bytes::from(match self.is_upgraded {
            true => codec::encode_versioned(TIMED_ROW, &(key.to_string(), row, times)),
            false => codec::encode_versioned(UNTIMED_ROW, &(key.to_string(), row)),
        });
        // A row can contain a value of the maximum size, and an attachment has a limit of its own.
        let attachment = Some(bytes.split_off(bytes.len() / 2));
        self.put(&row_of(key), Put { attachment, ..Put::value(bytes) }).await
    }

    pub(super) async fn forget(&self, key: &ObjectKey) -> Result<(), Problem> {
        self.delete(&row_of(key)).await
    }

    /// Returns the keys that have a row, and the commit time of the newest row.
    pub(super) async fn keys(&self) -> Result<(BTreeSet<ObjectKey>, u64), Problem> {
        let mut rows = self.entries("base")?;
        let mut keys = BTreeSet::new();
        let mut newest = 0;
        while let Some(page) = rows.next_page().await.at(Side::Local)? {
            for listed in page.objects {
                let (key, row) = self.decode(&listed.found)?;
                keys.insert(key);
                newest = row.stored.max(newest);
            }
        }
        Ok((keys, newest))
    }

    pub(super) async fn count(&self) -> Result<u64, Problem> {
        Ok(self.entries("base")?.totals().await.at(Side::Local)?.count)
    }

    pub(super) async fn count_conflicts(&self) -> Result<u64, Problem> {
        Ok(self.entries("conflicts")?.totals().await.at(Side::Local)?.count)
    }

    fn entries(&self, object: &str) -> Result<Lister<'static>, Problem> {
        Ok(self
            .client
            .collection(SYNC_STATE)
            .at(Side::Local)?
            .list(&format!("{}.{object}/*", self.subset.id())))
    }

    fn decode(&self, found: &Found) -> Result<(ObjectKey, Row), Problem> {
        let bytes = [&found.value[..], &found.attachment].concat();
        let untimed =
            || codec::decode_versioned(UNTIMED_ROW, &bytes).map(|(key, row)| (key, row, Default::default()));
        let complete = |(key, mut row, times): (String, Row, [Times; 2])| {
            row.agreed.times = times[0];
            row.pending.iter_mut().for_each(|(step, _)| step.then.times = times[1]);
            row.stored = found.timestamp?.time;
            Some((key.parse().ok()?, row))
        };
        codec::decode_versioned(TIMED_ROW, &bytes).or_else(untimed).and_then(complete).ok_or_else(|| {
            let message = format!(
                "the state of the sync is unreadable; delete {SYNC_STATE}/{} to unite both sides",
                self.subset.id()
            );
            Side::Local.problem(Retry::Never, &message)
        })
    }

    pub(super) async fn find(&self, suffix: &str) -> Result<Option<Found>, Problem> {
        self.client
            .find(&collection(), &self.subset.key(suffix), Consistency::Strongest)
            .await
            .at(Side::Local)
    }

    pub(super) async fn put(&self, suffix: &str, put: Put) -> Result<(), Problem> {
        self.client.put(&collection(), &self.subset.key(suffix), put, None).await.map(drop).at(Side::Local)
    }

    pub(super) async fn delete(&self, suffix: &str) -> Result<(), Problem> {
        self.client
            .delete(&collection(), &self.subset.key(suffix), None, None)
            .await
            .map(drop)
            .at(Side::Local)
    }
}

fn row_of(key: &ObjectKey) -> String {
    format!(".base/{:032x}", xxh3_128(key.to_string().as_bytes()))
}
