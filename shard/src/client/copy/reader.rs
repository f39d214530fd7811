//! Reads a partition page by page, from one view that its serving replica holds.

use std::time::Instant;

use super::CopyOptions;
use super::pace::Pace;
use crate::client::page::Pages;
use crate::client::{ClientError, Consistency, GridClient, Page, Result, Selected};
use crate::object::{CollectionName, Partition};
use crate::protocol::Code;

/// Maximum number of keys per page. The node also ends a page after 4 MiB.
const MAX_KEYS: usize = 16_384;

/// Reads all keys of a partition in key order: objects by id, each with its own value before its entries.
#[derive(Debug)]
pub struct Reader {
    pages: Pages,
    partition: Partition,
    options: CopyOptions,
    pace: Pace,
    view: Option<String>,
    cursor: Option<String>,
    is_finished: bool,
}

impl Reader {
    /// Creates a reader of the keys that match a pattern, such as `**`. Sends no request.
    pub fn new(
        client: &GridClient,
        collection: &CollectionName,
        partition: Partition,
        pattern: &str,
        options: CopyOptions,
    ) -> Self {
        let selected = Selected {
            collection: collection.clone(),
            pattern: pattern.to_owned(),
            partition: Some(partition),
            values: true,
            consistency: Consistency::Strongest,
            page: MAX_KEYS,
            find: None,
        };
        let (pages, pace) = (Pages::new(client.clone(), selected), Pace::up_to(MAX_KEYS));
        Reader { pages, partition, options, pace, view: None, cursor: None, is_finished: false }
    }

    /// Returns the next page, or `None` at the end. The first page may be empty. An object may span pages.
    /// Cancel-safe.
    ///
    /// # Errors
    /// `COMPACTED` if the view was lost, because another replica is serving or no page was requested for two
    /// minutes. Call [`Reader::restart`] for a consistent copy; otherwise the next call continues after the
    /// last key in a new view. Other errors are those of [`Lister::next_page`](crate::client::Lister::next_page).
    pub async fn next_page(&mut self) -> Result<Option<Page>> {
        let first_attempt = Instant::now();
        while !self.is_finished {
            let mut parameters = vec![("pack", "1"), ("view", self.view.as_deref().unwrap_or("new"))];
            parameters.extend(self.options.restoring.then_some(("restoring", "1")));
            let (started, keys) = (Instant::now(), self.pace.keys());
            match self.pages.fetch(self.partition, self.cursor.as_deref(), keys, &parameters).await {
                Ok((objects, end)) => {
                    self.pace.record(objects.len(), started.elapsed());
                    (self.is_finished, self.cursor, self.view) = (end.next.is_none(), end.next, end.view);
                    let (partition, revision, incarnation) = (self.partition, end.revision, end.incarnation);
                    return Ok(Some(Page { partition, revision, incarnation, objects }));
                }
                Err(ClientError::Unknown { last, .. })
                    if first_attempt.elapsed() >= self.options.max_outage =>
                {
                    return Err(ClientError::Unknown { waited: first_attempt.elapsed(), last, rid: None });
                }
                Err(ClientError::Unknown { .. }) => self.pace.record(keys, started.elapsed()),
                Err(ClientError::Refused(mut refused)) => {
                    if refused.code == Code::Compacted {
                        self.view = None;
                    } else if refused.message.starts_with("unknown parameter") {
                        refused.message =
                            "a node runs a version that cannot copy partitions; upgrade it".to_owned();
                    }
                    return Err(ClientError::Refused(refused));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Starts again at the first key, in a new view.
    pub fn restart(&mut self) {
        (self.view, self.cursor, self.is_finished) = (None, None, false);
    }
}
