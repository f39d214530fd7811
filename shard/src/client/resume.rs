//! A watch that misses no changes. It starts with the retained changes from a given revision, and replays
//! missing ones whenever there is a gap in the revisions. If the history does not reach back far enough, the
//! collection was recreated, or the partition went back in time, it lists all keys and continues from there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use odgm_transport::session::{Call, Replies};

use super::error::invalid;
use super::permissions::Action;
use super::watch::unpack;
use super::{ClientError, Consistency, Event, Found, GridClient, Lister, Result, Selected, Watch};
use crate::object::{CollectionName, Partition};
use crate::protocol::reply::{Answer, End, decode};
use crate::protocol::{Code, Plane, Refusal};

/// Number of changes in the first page of a replay, and in each page of a list.
const PAGE: usize = 1000;
/// Target size of a replay page, estimated from the previous page: large enough to amortize the request, and
/// small enough to hold two pages in memory.
const PAGE_BYTES: usize = 8 << 20;
/// Minimum and maximum number of changes per page.
const PAGES: RangeInclusive<usize> = 16..=20_000;
/// Size of a change, excluding its value.
const CHANGE_BYTES: usize = 256;
/// Idle time after which a watch queries for missed events, because a lost connection is not reported.
const QUIET: Duration = Duration::from_secs(5);

/// The source of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// Received live, as it was published.
    Live,
    /// Replayed from the history.
    Replayed,
    /// Taken from a list of the current values; earlier changes are unknown.
    Listed,
}

/// The position of a watch in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The next expected revision.
    pub next: u64,
    /// The incarnation that the revision belongs to, in hexadecimal; `None` until one is known.
    pub incarnation: Option<String>,
}

/// A resumed watch.
#[derive(Debug)]
pub struct Resumed<'a> {
    client: &'a GridClient,
    collection: CollectionName,
    pattern: String,
    live: Watch,
    places: BTreeMap<Partition, Place>,
    /// Partitions whose history may contain more changes.
    behind: BTreeSet<Partition>,
    listing: Option<(Partition, Lister<'a>)>,
    /// Buffered changes that were received together, and their source.
    ready: (Seen, std::vec::IntoIter<Event>),
    /// Maximum number of changes in the next page of a replay.
    page: usize,
    /// The next page, prefetched while the current one is consumed.
    ahead: Option<(Partition, Place, Replies)>,
}

impl GridClient {
    /// Watches the keys that match `pattern`, starting at revision `from` in each partition.
    ///
    /// # Errors
    /// Fails if the pattern is invalid, the session fails, or `@meta` does not reply.
    pub async fn resume(
        &self,
        collection: &CollectionName,
        pattern: &str,
        partition: Option<Partition>,
        from: u64,
    ) -> Result<Resumed<'_>> {
        let live = self.watch(collection, pattern)?;
        // Subscribe first, so that changes that a replay misses arrive as events.
        let meta = self.meta(collection).await?;
        let partitions: Vec<Partition> = match partition {
            Some(partition) => vec![partition],
            None => (0..meta.partitions).map(Partition).collect(),
        };
        let place = Place { next: from, incarnation: None };
        Ok(Resumed {
            client: self,
            collection: collection.clone(),
            pattern: pattern.to_owned(),
            live,
            places: partitions.iter().map(|partition| (*partition, place.clone())).collect(),
            behind: partitions.into_iter().collect(),
            listing: None,
            ready: (Seen::Live, Vec::new().into_iter()),
            page: PAGE,
            ahead: None,
        })
    }
}

impl Resumed<'_> {
    /// Returns the positions of the watch, which suffice to resume it later.
    pub fn places(&self) -> &BTreeMap<Partition, Place> {
        &self.places
    }

    /// Returns the next change, or `None` when the session is closed. Each change is returned once, in order
    /// within its partition. Replayed values share the memory of the pack that they arrived in, about 64 KiB,
    /// so copy any that you keep.
    ///
    /// # Errors
    /// Fails if the grid refuses a request or does not reply before the client's deadline. The call can be
    /// retried.
    pub async fn next(&mut self) -> Result<Option<(Seen, Event)>> {
        loop {
            if let (seen, Some(event)) = (self.ready.0, self.ready.1.next()) {
                return Ok(Some((seen, event)));
            }
            if let Some((partition, lister)) = &mut self.listing {
                let partition = *partition;
                match lister.next_page().await? {
                    Some(page) => self.listed(page, partition),
                    None => self.listing = None,
                }
                continue;
            }
            if let Some(partition) = self.behind.first().copied() {
                self.replay(partition).await?;
                continue;
            }
            match tokio::time::timeout(QUIET, self.live.next()).await {
                Ok(Ok(Some(event))) => {
                    if let Some(event) = self.take(event) {
                        return Ok(Some((Seen::Live, event)));
                    }
                }
                Ok(Ok(None)) => return Ok(None),
                Ok(Err(ClientError::Lagged)) | Err(_) => self.behind.extend(self.places.keys()),
                Ok(Err(error)) => match self.live.went_back() {
                    Some(partition) if self.places.contains_key(&partition) => self.list(partition),
                    Some(_) => {}
                    None => return Err(error),
                },
            }
        }
    }

    /// Returns the event if it is the next in sequence. After a gap, schedules a replay of the missing
    /// changes.
    fn take(&mut self, event: Event) -> Option<Event> {
        let place = self.places.get_mut(&event.partition)?;
        let same = place.incarnation.as_deref() == Some(hex(&event.found).as_str());
        if same && event.found.revision < place.next {
            return None;
        }
        if same && event.found.revision == place.next {
            place.next += 1;
            return Some(event);
        }
        // A gap means that changes were lost or belong to keys that do not match. The replay also includes
        // this event.
        self.behind.insert(event.partition);
        None
    }

    async fn replay(&mut self, partition: Partition) -> Result<()> {
        let place = self.places[&partition].clone();
        let asked = self.ahead.take().filter(|(of, from, _)| *of == partition && *from == place);
        let (call, limit) = (self.page(partition, &place)?, self.page);
        match self.ask(call, asked.map(|(_, _, replies)| replies)).await {
            Ok((events, end)) => {
                let whole = events.len() < limit;
                let bytes = |event: &Event| event.found.value.len() + event.found.attachment.len();
                self.page = next_page(events.len(), events.iter().map(bytes).sum());
                self.ready = (Seen::Replayed, events.into_iter());
                let next = end.next.as_deref().and_then(|next| next.parse().ok()).unwrap_or(place.next);
                let place = Place { next, incarnation: Some(end.incarnation) };
                if whole {
                    self.behind.remove(&partition);
                } else {
                    // A failed prefetch is retried when the page is needed.
                    let replies = self.page(partition, &place).ok();
                    let replies = replies.and_then(|call| self.client.session.call(call).ok());
                    self.ahead = replies.map(|replies| (partition, place.clone(), replies));
                }
                self.places.insert(partition, place);
                Ok(())
            }
            Err(ClientError::Refused(refused)) if refused.code == Code::Compacted => {
                self.list(partition);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Restarts a partition by listing its keys.
    fn list(&mut self, partition: Partition) {
        let selected = Selected {
            collection: self.collection.clone(),
            pattern: self.pattern.clone(),
            partition: Some(partition),
            values: true,
            consistency: Consistency::Strongest,
            page: PAGE,
            find: None,
        };
        self.live.reset(partition);
        self.places.insert(partition, Place { next: 0, incarnation: None });
        self.behind.insert(partition);
        self.listing = Some((partition, self.client.list(selected)));
    }

    /// Builds the request for the page that begins at `place`.
    fn page(&self, partition: Partition, place: &Place) -> Result<Call> {
        let (from, limit) = (place.next.to_string(), self.page.to_string());
        let mut given = vec![("from", from.as_str()), ("limit", limit.as_str()), ("pack", "1"), ("end", "1")];
        given.extend(place.incarnation.as_deref().map(|incarnation| ("incarnation", incarnation)));
        let keys = &self.client.options.keys;
        let key = keys.matching(Plane::Event, &self.collection, partition, &self.pattern).map_err(invalid)?;
        let call = self.client.call(key, &given);
        // A page may take until the deadline; only a query that ends without a result is worth retrying.
        Ok(Call { timeout: self.client.options.deadline, ..call })
    }

    /// Buffers a page of the list. Changes made since the first page are replayed afterwards.
    fn listed(&mut self, page: super::Page, partition: Partition) {
        if self.places[&partition].incarnation.is_none() {
            let place = Place { next: page.revision + 1, incarnation: Some(page.incarnation) };
            self.places.insert(partition, place);
        }
        let event =
            |listed: super::Listed| Event { partition, key: listed.key, deleted: false, found: listed.found };
        // An object without a value produces no event.
        let keys = page.objects.into_iter().filter(|listed| listed.found.has_value());
        let events: Vec<_> = keys.map(event).collect();
        self.ready = (Seen::Listed, events.into_iter());
    }

    /// Retries until a complete replay page arrives. `asked` holds the replies to a first attempt.
    async fn ask(&self, call: Call, mut asked: Option<Replies>) -> Result<(Vec<Event>, End)> {
        let start = Instant::now();
        let deadline = self.client.options.deadline;
        let mut last: Option<Refusal> = None;
        loop {
            let left = deadline.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Err(ClientError::Unknown { waited: start.elapsed(), last, rid: None });
            }
            let mut replies = match asked.take() {
                Some(asked) => asked,
                None => self.client.session.call(Call { timeout: left, ..call.clone() })?,
            };
            let mut events = Vec::with_capacity(self.page);
            while let Some(reply) = replies.next().await {
                match decode(reply) {
                    Answer::Sample(sample) => {
                        events.extend(unpack(&self.client.options.keys, &sample)?);
                    }
                    Answer::End(end) if end.count == events.len() as u64 => return Ok((events, end)),
                    Answer::Refused(refused) if !refused.code.retry() => {
                        return Err(ClientError::Refused(refused));
                    }
                    Answer::Refused(refused) => last = Some(refused),
                    Answer::End(_) | Answer::Foreign(_) => {}
                }
            }
            if let Some(forbidden) = self.client.permissions.current_refusal(Action::Query, &call.key).await {
                return Err(ClientError::Refused(forbidden));
            }
            tokio::time::sleep(Duration::from_millis(50).min(left)).await;
        }
    }
}

/// Returns the number of changes to request in the next page, based on the sizes in the previous one.
fn next_page(changes: usize, bytes: usize) -> usize {
    let mean = bytes / changes.max(1) + CHANGE_BYTES;
    (PAGE_BYTES / mean).clamp(*PAGES.start(), *PAGES.end())
}

fn hex(found: &Found) -> String {
    format!("{:032x}", u128::from_be_bytes(found.incarnation))
}

#[cfg(test)]
mod tests {
    use super::next_page;

    #[test]
    fn page_holds_as_many_changes_as_fit_and_at_least_one() {
        assert_eq!(next_page(0, 0), 20_000, "nothing is known");
        assert_eq!(next_page(1000, 1000 * 768), 8192);
        assert_eq!(next_page(1, 0), 20_000);
        assert_eq!(next_page(2, 16 << 20), 16);
    }
}
