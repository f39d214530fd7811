//! What a sync stores in the local cluster. `docs/internals/formats/sync.md` describes it.

use std::collections::BTreeSet;

use odgm_shard_client::{Consistency, Found, GridClient, Identity, Lister, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_server::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::reconcile::Row;
use crate::problem::{At, Problem, Retry, Side};
use crate::stored::SYNC_STATE;
use crate::subset::Subset;

const ROW_FORMAT: u8 = 1;

pub(super) fn collection() -> CollectionName {
    CollectionName::parse(SYNC_STATE).expect("the name is valid")
}

/// Whose data the rows describe, and which changes they include.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The origin of the collection of this record, which a restore changes.
    pub(super) origin: Option<String>,
    /// The local side and the site.
    pub(super) sides: [Followed; 2],
    /// The keys with changes before the positions that are not equal yet.
    pub(super) unsettled: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Followed {
    cluster: Option<String>,
    origin: Option<String>,
    pub(super) lineage: Option<String>,
    incarnation: String,
    /// The next revision of each partition; 0 if it has to be listed.
    pub(super) positions: Vec<u64>,
}

impl Followed {
    /// Returns whether a collection still has everything that it had.
    pub(super) fn is_continued_by(&self, now: &Identity) -> bool {
        (&self.cluster, &self.origin) == (&now.cluster, &now.origin) && !now.diverged
    }

    /// Keeps the positions unless the collection was repartitioned.
    pub(super) fn update(&mut self, now: &Identity) {
        let Identity { meta, cluster, origin, lineage, .. } = now.clone();
        let mut positions =
            if self.incarnation == meta.incarnation { self.positions.clone() } else { Vec::new() };
        positions.resize(meta.partitions.max(1) as usize, 0);
        *self = Followed { cluster, origin, lineage, incarnation: meta.incarnation, positions };
    }
}

pub(super) struct State {
    pub(super) client: GridClient,
    pub(super) subset: Subset,
}

impl State {
    /// Returns `None` if the record is missing or unreadable.
    pub(super) async fn record(&self) -> Result<Option<Record>, Problem> {
        Ok(self.find("").await?.and_then(|found| serde_json::from_slice(&found.value).ok()))
    }

    pub(super) async fn store(&self, record: &Record) -> Result<(), Problem> {
        self.put(
            "",
            Put { encoding: "application/json".into(), ..Put::value(serde_json::json!(record).to_string()) },
        )
        .await
    }

    /// Forgets what both sides agreed on, so that they are united.
    pub(super) async fn reset(&self) -> Result<(), Problem> {
        self.delete("").await?;
        self.delete(".base").await
    }

    pub(super) async fn load(&self, key: &ObjectKey) -> Result<Row, Problem> {
        self.find(&row_of(key)).await?.map_or_else(|| Ok(Row::default()), |found| Ok(self.decode(&found)?.1))
    }

    pub(super) async fn save(&self, key: &ObjectKey, row: &Row) -> Result<(), Problem> {
        if *row == Row::default() {
            return self.delete(&row_of(key)).await;
        }
        // A row can contain a value of the maximum size, and an attachment has a limit of its own.
        let mut bytes = bytes::Bytes::from(codec::encode_versioned(ROW_FORMAT, &(key.to_string(), row)));
        let attachment = Some(bytes.split_off(bytes.len() / 2));
        self.put(&row_of(key), Put { attachment, ..Put::value(bytes) }).await
    }

    /// Returns the keys that have a row.
    pub(super) async fn keys(&self) -> Result<BTreeSet<ObjectKey>, Problem> {
        let (mut rows, mut keys) = (self.rows()?, BTreeSet::new());
        while let Some(page) = rows.next_page().await.at(Side::Local)? {
            for listed in page.objects {
                keys.insert(self.decode(&listed.found)?.0);
            }
        }
        Ok(keys)
    }

    pub(super) async fn count(&self) -> Result<u64, Problem> {
        Ok(self.rows()?.totals().await.at(Side::Local)?.count)
    }

    fn rows(&self) -> Result<Lister<'static>, Problem> {
        Ok(self.client.collection(SYNC_STATE).at(Side::Local)?.list(&format!("{}.base/*", self.subset.id())))
    }

    fn decode(&self, found: &Found) -> Result<(ObjectKey, Row), Problem> {
        let decoded = codec::decode_versioned::<(String, Row)>(
            ROW_FORMAT,
            &[&found.value[..], &found.attachment].concat(),
        );
        decoded.and_then(|(key, row)| Some((key.parse().ok()?, row))).ok_or_else(|| {
            let message = format!(
                "the state of the sync is unreadable; delete {SYNC_STATE}/{} to unite both sides",
                self.subset.id()
            );
            Side::Local.problem(Retry::Never, &message)
        })
    }

    async fn find(&self, suffix: &str) -> Result<Option<Found>, Problem> {
        self.client
            .find(&collection(), &self.subset.key(suffix), Consistency::Strongest)
            .await
            .at(Side::Local)
    }

    pub(super) async fn put(&self, suffix: &str, put: Put) -> Result<(), Problem> {
        self.client.put(&collection(), &self.subset.key(suffix), put, None).await.map(drop).at(Side::Local)
    }

    async fn delete(&self, suffix: &str) -> Result<(), Problem> {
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
