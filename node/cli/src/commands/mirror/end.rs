//! The source or the target collection, in the incarnation that an attempt works with.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_client::copy::{CopyOptions, Loader, Reader};
use odgm_shard_client::{ClientError, CollectionMeta, Consistency, GridClient, Lister, Page, Selected};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::Code;

use super::problem::{At, Problem, Retry, Side};

/// How long a copy waits for an unavailable partition before the problem is reported.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct End {
    side: Side,
    pub(super) client: GridClient,
    pub(super) name: CollectionName,
    pub(super) meta: Arc<CollectionMeta>,
}

impl End {
    pub(super) async fn find(
        side: Side,
        client: &GridClient,
        name: &CollectionName,
    ) -> Result<Self, ClientError> {
        Ok(End { side, client: client.clone(), name: name.clone(), meta: client.meta(name).await? })
    }

    pub(super) fn partitions(&self) -> u32 {
        self.meta.partitions.max(1)
    }

    /// Fails if the collection is gone or has another incarnation.
    pub(super) async fn check_incarnation(&self) -> Result<(), Problem> {
        if self.client.meta(&self.name).await.at(self.side)?.incarnation == self.meta.incarnation {
            return Ok(());
        }
        Err(self.side.problem(Retry::Always, &format!("collection {} has a new incarnation", self.name)))
    }

    pub(super) async fn is_empty(&self) -> Result<bool, Problem> {
        for partition in (0..self.partitions()).map(Partition) {
            let page = self.keys(partition, 1).next_page().await.at(self.side)?;
            if page.is_some_and(|page| !page.objects.is_empty()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lists the keys of a partition without their values.
    pub(super) fn keys(&self, partition: Partition, page: usize) -> Lister<'static> {
        self.client.list(Selected {
            collection: self.name.clone(),
            pattern: "**".to_owned(),
            partition: Some(partition),
            values: false,
            consistency: Consistency::Strongest,
            page,
            find: None,
        })
    }

    pub(super) fn reader(&self, partition: Partition, pattern: &str) -> Reader {
        Reader::new(&self.client, &self.name, partition, pattern, options())
    }

    pub(super) async fn loader(&self) -> Result<Loader, Problem> {
        Loader::new(&self.client, &self.name, options()).await.at(self.side)
    }
}

/// Returns the next page, from a new view if the reader's view was lost. The changes between the views are
/// replayed afterwards, so the copy need not start again.
pub(super) async fn next_page(reader: &mut Reader) -> Result<Option<Page>, ClientError> {
    match reader.next_page().await {
        Err(error) if error.code() == Some(Code::Compacted) => reader.next_page().await,
        page => page,
    }
}

fn options() -> CopyOptions {
    let mut options = CopyOptions::default();
    options.max_outage = MAX_OUTAGE;
    options
}
