//! Merges the partitions of a list by key or, for an index query, by indexed value and then by key.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use futures_util::future::try_join_all;
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::cursor;
use odgm_shard_protocol::protocol::end::Indexed;
use odgm_shard_protocol::protocol::request::{KEY_BYTES, MAX_INDEXED_KEYS, PAGE_BYTES_FORMATS};

use super::page::{Listed, Page, Pages};
use super::{ClientError, Result};

/// Minimum number of keys requested from a partition, unless the page size is lower.
const MIN_KEYS: usize = 16;
/// The size of the pages of all partitions together.
const HELD_BYTES: usize = 16 << 20;
const MIN_PAGE_BYTES: usize = 4 << 10;
/// Maximum number of pages in flight. Each may be one large value.
const CONCURRENT_PAGES: usize = 4;
/// A caller that reads beyond the first pages usually goes on, so later requests ask for this many pages.
const PAGES_PER_LATER_REQUEST: usize = 4;

type Rank = (Option<Indexed>, ObjectKey);

/// A merge in progress. It holds one page of each partition, or the second half of one and the next.
#[derive(Debug)]
pub(super) struct Ordered {
    partitions: usize,
    /// The cursor at which the merge began.
    start: Option<String>,
    /// The last returned key.
    returned: Option<Rank>,
    /// The partitions that need another page before any key can be returned, with their cursors.
    exhausted: Vec<(Partition, Option<String>)>,
    /// The pages that have arrived for some of those.
    fetched: VecDeque<Run>,
    /// The remaining pages, by their next keys.
    runs: BTreeMap<(Rank, Partition), Box<Run>>,
    /// The partition whose page was dropped, and is needed now.
    due: Option<Partition>,
    pub(super) held_bytes: usize,
}

/// The remaining keys of a page. Without any, the page was too large to hold, and `next` fetches it again.
#[derive(Debug)]
struct Run {
    /// The page without its keys.
    page: Page,
    keys: VecDeque<(Option<Indexed>, Listed)>,
    next: Option<String>,
    /// The number of keys that the page had.
    length: usize,
    /// The following page, if it was fetched together with one that was needed.
    ahead: Option<Box<Run>>,
}

impl Ordered {
    /// Starts a merge after a cursor, which is valid in every partition.
    pub(super) fn new(partitions: u32, cursor: Option<String>) -> Self {
        let exhausted =
            (0..partitions).rev().map(|partition| (Partition(partition), cursor.clone())).collect();
        Ordered {
            partitions: partitions as usize,
            start: cursor,
            returned: None,
            exhausted,
            fetched: VecDeque::new(),
            runs: BTreeMap::new(),
            due: None,
            held_bytes: 0,
        }
    }

    /// Returns the cursor after the last returned key.
    pub(super) fn cursor(&self) -> Option<String> {
        match &self.returned {
            Some((Some(value), key)) => Some(cursor::encode_hit(&value.0, key)),
            Some((None, key)) => Some(cursor::encode(key)),
            None => self.start.clone(),
        }
    }

    /// Returns the next keys, up to the first one that belongs to another partition. Cancel-safe.
    pub(super) async fn next_page(&mut self, pages: &Pages) -> Result<Option<Page>> {
        loop {
            let budget = HELD_BYTES.min(pages.client.buffer_bytes / 2);
            if self.fetched.is_empty() {
                // The fewer pages fit, the fewer may be in flight.
                let most = if self.held_bytes > budget { 1 } else { CONCURRENT_PAGES };
                let due = self.exhausted.iter().rev().take(most);
                let due = Vec::from_iter(due.map(|(partition, cursor)| (*partition, cursor.as_deref())));
                // The partitions run out at about the same key, and would otherwise be fetched one after another.
                let spare = if due.is_empty() || self.held_bytes > budget / 2 { 0 } else { most - due.len() };
                let early = self.runs.values().filter(|run| run.is_running_out()).take(spare);
                let early = early.map(|run| (run.page.partition, run.next.as_deref()));
                let runs = due.iter().copied().chain(early);
                let runs = runs.map(|(partition, cursor)| self.fetch(pages, partition, cursor, budget));
                let (needed, mut fetched) = (due.len(), try_join_all(runs).await?);
                for ahead in fetched.split_off(needed) {
                    self.keep_ahead(ahead, budget);
                }
                self.fetched = fetched.into();
            }
            let Some(run) = self.fetched.pop_front() else {
                match self.take(pages) {
                    None if !self.exhausted.is_empty() => continue,
                    page => return Ok(page),
                }
            };
            let index = self.exhausted.iter().rposition(|(partition, _)| *partition == run.page.partition);
            let (partition, cursor) =
                self.exhausted.remove(index.expect("only exhausted partitions are fetched"));
            let bytes: usize = run.keys.iter().map(|(_, listed)| weight(listed)).sum();
            // A page has at least one value, however large.
            let is_dropped = self.due.take() != Some(partition)
                && run.keys.len() == 1
                && self.held_bytes + bytes > 2 * budget;
            // An empty page still tells the revision of its partition.
            let empty = (run.keys.is_empty() && pages.selected.find.is_none()).then(|| run.page.clone());
            match run.rank().filter(|_| is_dropped) {
                Some(rank) => {
                    drop(self.runs.insert(rank, Box::new(Run { keys: VecDeque::new(), next: cursor, ..run })))
                }
                None => {
                    self.held_bytes += bytes;
                    self.keep(Box::new(run));
                }
            }
            if empty.is_some() {
                return Ok(empty);
            }
        }
    }

    /// Like [`Ordered::next_page`], but returns `None` if that needs a request.
    pub(super) fn take(&mut self, pages: &Pages) -> Option<Page> {
        let is_reversed = pages.is_reversed;
        if !self.exhausted.is_empty() {
            return None;
        }
        let ((_, partition), mut run) =
            if is_reversed { self.runs.pop_last() } else { self.runs.pop_first() }?;
        if run.keys.is_empty() {
            self.due = Some(partition);
            // Keys that were added since must not appear behind those that were returned.
            let returned = self.cursor().filter(|_| pages.client.moment.is_none());
            self.exhausted.push((partition, returned.or(run.next)));
            return None;
        }
        let bound = if is_reversed { self.runs.keys().next_back() } else { self.runs.keys().next() };
        let precedes = |(value, listed): &&(Option<Indexed>, Listed)| {
            bound.is_none_or(|((other, key), _)| ((value, &listed.key) <= (other, key)) != is_reversed)
        };
        // Usually only a few keys precede the next one of another partition.
        let count = 1 + run.keys.iter().take(pages.selected.page).skip(1).take_while(precedes).count();
        self.returned = run.keys.get(count - 1).map(|(value, listed)| (value.clone(), listed.key.clone()));
        let objects: Vec<_> = run.keys.drain(..count).map(|(_, listed)| listed).collect();
        self.held_bytes -= objects.iter().map(weight).sum::<usize>();
        let page = Page { objects, ..run.page.clone() };
        self.keep(run);
        Some(page)
    }

    async fn fetch(
        &self,
        pages: &Pages,
        partition: Partition,
        cursor: Option<&str>,
        budget: usize,
    ) -> Result<Run> {
        let (page, is_indexed) = (pages.selected.page, pages.selected.find.is_some());
        let knows_bytes = pages.client.formats.load(Ordering::Relaxed) >= PAGE_BYTES_FORMATS;
        let share = (page / self.partitions).saturating_mul(2).max(MIN_KEYS).min(MAX_INDEXED_KEYS as usize);
        let limit = match (knows_bytes && !is_indexed, cursor) {
            (true, Some(_)) => page.saturating_mul(PAGES_PER_LATER_REQUEST),
            (true, None) => page,
            (false, _) => page.min(share),
        };
        let bytes = (budget / self.partitions).max(MIN_PAGE_BYTES).to_string();
        let parameters =
            [is_indexed.then_some(("indexed", "1")), knows_bytes.then_some(("bytes", bytes.as_str()))];
        let parameters: Vec<_> = parameters.into_iter().flatten().collect();
        let (objects, end) = pages.fetch(partition, cursor, limit, &parameters).await?;
        pages.check_layout(&end, self.partitions as u32)?;
        let mut values = end.indexed.unwrap_or_default().into_iter();
        if is_indexed && values.len() != objects.len() {
            return Err(ClientError::Malformed("END lacks the indexed values".to_owned()));
        }
        let page =
            Page { partition, revision: end.revision, incarnation: end.incarnation, objects: Vec::new() };
        Ok(Run {
            page,
            length: objects.len(),
            ahead: None,
            keys: objects.into_iter().map(|listed| (values.next(), listed)).collect(),
            next: end.next,
        })
    }

    /// Drops a page that has no key or does not fit. It is fetched again when it is needed.
    fn keep_ahead(&mut self, ahead: Run, budget: usize) {
        let bytes: usize = ahead.keys.iter().map(|(_, listed)| weight(listed)).sum();
        let run = self.runs.values_mut().find(|run| run.page.partition == ahead.page.partition);
        if let Some(run) = run.filter(|_| bytes > 0 && self.held_bytes + bytes <= budget) {
            self.held_bytes += bytes;
            run.ahead = Some(Box::new(ahead));
        }
    }

    fn keep(&mut self, mut run: Box<Run>) {
        if let Some(ahead) = run.ahead.take_if(|_| run.keys.is_empty()) {
            run = ahead;
        }
        match run.rank() {
            Some(rank) => drop(self.runs.insert(rank, run)),
            None if run.next.is_some() => self.exhausted.push((run.page.partition, run.next)),
            None => {}
        }
    }
}

impl Run {
    fn is_running_out(&self) -> bool {
        self.next.is_some() && self.ahead.is_none() && (1..=self.length / 2).contains(&self.keys.len())
    }

    fn rank(&self) -> Option<(Rank, Partition)> {
        self.keys.front().map(|(value, listed)| ((value.clone(), listed.key.clone()), self.page.partition))
    }
}

fn weight(listed: &Listed) -> usize {
    listed.found.value.len() + listed.found.attachment.len() + KEY_BYTES
}
