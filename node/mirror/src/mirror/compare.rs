//! Compares keys of the source with those of the target, and returns the writes that make the target equal.
//!
//! Both sides are read in key order, a page at a time. The keys of one source partition may be spread over
//! several partitions of the target, which are merged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hash;

use odgm_shard_client::copy::{CreationOrder, Held, Reader, Write};
use odgm_shard_client::{Found, Listed, Lister};
use odgm_shard_protocol::model::file::Sha256;
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Partition, Partitioner};
use xxhash_rust::xxh3::Xxh3;

use super::files::{ManifestLast, is_unused, used_chunks};
use crate::end::{End, next_page};
use crate::problem::{At, Problem, Retry, Side};
use crate::status::now_unix_ms;
use crate::terms::Terms;

/// The difference up to which two deadlines are equal. The target's is later by the duration of its write.
pub(super) const DEADLINE_TOLERANCE_MS: u64 = 1000;
/// Maximum number of writes that are returned together.
const WRITES: usize = 4096;
/// Maximum number of target partitions whose values are read for one source partition.
const VALUE_READERS: usize = 16;
/// Number of keys in the pages of all target partitions together, if only keys are read.
const LISTED_KEYS: usize = 32_768;

/// Keys of one source partition, from the first page on.
pub(super) struct Wanted {
    reader: Reader,
    keys: VecDeque<Listed>,
    is_finished: bool,
    terms: Terms,
    /// The revision and the incarnation of the first page.
    pub(super) revision: u64,
    pub(super) incarnation: String,
}

impl Wanted {
    /// Reads the first page of the keys that match a pattern.
    pub(super) async fn open(source: &End, partition: Partition, pattern: &str) -> Result<Self, Problem> {
        let mut reader = source.reader(partition, pattern);
        let page = next_page(&mut reader).await.at(Side::Source)?.expect("a reader returns a first page");
        let (keys, revision, incarnation) = (page.objects.into(), page.revision, page.incarnation);
        Ok(Wanted { reader, keys, is_finished: false, terms: source.terms.clone(), revision, incarnation })
    }

    /// Fails if the keys come from another history than expected.
    pub(super) fn check_incarnation(&self, incarnation: &str) -> Result<(), Problem> {
        if self.incarnation == incarnation {
            return Ok(());
        }
        Err(Side::Source.problem(Retry::Always, "the partition has a new incarnation"))
    }

    /// Returns whether a worker has claimed from the partition.
    pub(super) fn is_queue(&self) -> bool {
        self.reader.is_queue()
    }

    /// Returns whether the current page has an entry.
    pub(super) fn has_entries(&self) -> bool {
        self.keys.iter().any(|listed| listed.key.entry.is_some())
    }

    fn needs_page(&self) -> bool {
        self.keys.is_empty() && !self.is_finished
    }

    async fn fetch(&mut self) -> Result<(), Problem> {
        match next_page(&mut self.reader).await.at(Side::Source)? {
            Some(page) => {
                self.check_incarnation(&page.incarnation)?;
                self.keys = page.objects.into();
            }
            None => self.is_finished = true,
        }
        Ok(())
    }
}

/// The keys of the target that correspond to [`Wanted`] keys. The default has none.
#[derive(Default)]
pub(super) struct Present {
    cursors: Vec<Cursor>,
    /// The next key of each cursor that is not in `taken`, with the index of the cursor.
    heads: BTreeMap<ObjectKey, (Content, usize)>,
    taken: Vec<usize>,
    /// Whether to read only where the source has keys. The target of a series has many more.
    seeks: bool,
}

/// The keys in one target partition that belong to one source partition.
struct Cursor {
    pages: Pages,
    /// The source partition, the number of source partitions, and their `partition_by`.
    owner: (Partition, u32, Partitioner),
    keys: VecDeque<(ObjectKey, Content)>,
    /// Whether the keys so far were wanted, so that the next page may be larger.
    is_in_range: bool,
}

enum Pages {
    Values(Reader),
    Keys(Lister<'static>),
}

#[derive(Debug, Clone, Copy)]
struct Content {
    /// `None` if the value was not read.
    digest: Option<u128>,
    expires_unix_ms: u64,
    created_revision: u64,
}

/// What is read of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Keys,
    Values,
    /// The values, unless rewriting them transfers less.
    Cheapest,
}

impl Present {
    /// Selects the keys that belong to a partition of the source.
    pub(super) fn of_partition(source: &End, target: &End, partition: Partition, reading: Reading) -> Self {
        // If both sides take the remainder of the same hash, the remainders agree modulo the common divisor.
        let (sources, targets) = (source.partitions(), target.partitions());
        let partitioner = source.identity.meta.partitioner();
        let greatest = if partitioner == target.identity.meta.partitioner() { sources } else { 1 };
        let divisor =
            (1..=greatest).rfind(|n| sources.is_multiple_of(*n) && targets.is_multiple_of(*n)).unwrap_or(1);
        let related = (partition.0 % divisor..targets).step_by(divisor as usize).map(Partition);
        let count = (targets / divisor) as usize;
        // A target partition that serves several source partitions is read for each. Rewriting its values then
        // transfers less than reading them.
        let seeks =
            reading == Reading::Cheapest && source.terms.keeps_extra && source.terms.captures.is_series();
        let is_cheap = seeks || (divisor == sources && count <= VALUE_READERS);
        let pages = |related| match reading == Reading::Values || (reading == Reading::Cheapest && is_cheap) {
            true => Pages::Values(target.reader(related, &target.subset.pattern())),
            false => Pages::Keys(target.keys(related, (LISTED_KEYS / count).min(1024))),
        };
        let owner = if seeks { (Partition(0), 1, partitioner) } else { (partition, sources, partitioner) };
        Present { seeks, ..Present::new(related.map(pages), owner) }
    }

    pub(super) fn of_object(target: &End, object: &ObjectId) -> Self {
        let reader = target.reader(target.identity.meta.partition(object), &format!("{object}/**"));
        Present::new(std::iter::once(Pages::Values(reader)), (Partition(0), 1, Partitioner::default()))
    }

    fn new(pages: impl Iterator<Item = Pages>, owner: (Partition, u32, Partitioner)) -> Self {
        let cursors: Vec<_> =
            pages.map(|pages| Cursor { pages, owner, keys: VecDeque::new(), is_in_range: false }).collect();
        Present { taken: (0..cursors.len()).collect(), cursors, heads: BTreeMap::new(), seeks: false }
    }

    /// Takes the next key, unless it comes after `limit`.
    async fn take_up_to(
        &mut self,
        limit: Option<&ObjectKey>,
    ) -> Result<Option<(ObjectKey, Content)>, Problem> {
        if self.seeks && limit.is_none() {
            return Ok(None);
        }
        while let Some(index) = self.taken.pop() {
            if let Some(wanted) = limit.filter(|_| self.seeks) {
                self.cursors[index].seek(wanted);
            }
            if let Some((key, content)) = self.cursors[index].next().await? {
                self.heads.insert(key, (content, index));
            }
        }
        let first = self.heads.first_entry().filter(|first| limit.is_none_or(|limit| first.key() <= limit));
        let Some((key, (content, index))) = first.map(|first| first.remove_entry()) else { return Ok(None) };
        self.taken.push(index);
        Ok(Some((key, content)))
    }
}

impl Cursor {
    fn seek(&mut self, wanted: &ObjectKey) {
        let passed = self.keys.partition_point(|(key, _)| key < wanted);
        self.keys.drain(..passed);
        let was_in_range = std::mem::replace(&mut self.is_in_range, true) && passed == 0;
        if let (Pages::Values(reader), true) = (&mut self.pages, self.keys.is_empty() && !was_in_range) {
            reader.skip_to(wanted);
        }
    }

    async fn next(&mut self) -> Result<Option<(ObjectKey, Content)>, Problem> {
        while self.keys.is_empty() {
            let (page, has_values) = match &mut self.pages {
                Pages::Values(reader) => (next_page(reader).await, true),
                Pages::Keys(lister) => (lister.next_page().await, false),
            };
            let Some(page) = page.at(Side::Target)? else { break };
            for Listed { key, found } in page.objects {
                if found.has_value() && self.owner.2.partition(&key.object, self.owner.1) == self.owner.0 {
                    let digest = has_values.then(|| digest(&found));
                    let Found { expires_unix_ms, created_revision, .. } = found;
                    self.keys.push_back((key, Content { digest, expires_unix_ms, created_revision }));
                }
            }
        }
        Ok(self.keys.pop_front())
    }
}

impl Content {
    fn equals(&self, found: &Found) -> bool {
        self.expires_unix_ms.abs_diff(found.expires_unix_ms) <= DEADLINE_TOLERANCE_MS
            && self.digest.is_some_and(|own| own == digest(found))
    }
}

fn digest(found: &Found) -> u128 {
    let mut hasher = Xxh3::new();
    (&found.value, &found.encoding, &found.attachment).hash(&mut hasher);
    hasher.digest128()
}

/// How a key of the target differs from the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    None,
    /// The value or the deadline differs, or was not read.
    Content,
    Missing,
    Extra,
}

/// A key of either side.
enum Pair {
    Wanted(Listed, Option<Content>),
    Extra(ObjectKey, Content),
}

/// A comparison in progress.
pub(super) struct Comparison {
    wanted: Wanted,
    present: Present,
    /// The object whose entries are written even if they are equal, because the target may lose them when its
    /// own value is deleted or expires.
    rewritten: Option<ObjectId>,
    /// The object that was deleted or left to expire last, with all its entries.
    deleted: Option<ObjectId>,
    files: ManifestLast,
    /// The chunks of the last file of the source.
    used: BTreeSet<Sha256>,
    /// The objects that are deleted and written again, even if they are equal.
    pub(super) misplaced: BTreeSet<ObjectId>,
}

impl Comparison {
    pub(super) fn new(wanted: Wanted, present: Present) -> Self {
        Comparison {
            wanted,
            present,
            rewritten: None,
            deleted: None,
            files: ManifestLast::default(),
            used: BTreeSet::new(),
            misplaced: BTreeSet::new(),
        }
    }

    /// Returns the objects that would be too early in the target's queue, such as one that the source has deleted and
    /// created again.
    pub(super) async fn find_misplaced(mut self, target: &End) -> Result<BTreeSet<ObjectId>, Problem> {
        let mut objects = Vec::new();
        while let Some(pair) = self.next_pair().await? {
            if let Pair::Wanted(Listed { key: ObjectKey { object, entry: None }, found }, present) = pair {
                objects.push((found.created_revision, object, present.map(|it| it.created_revision)));
            }
        }
        objects.sort_unstable();
        // For each partition, the place behind which the next object must be. A new object comes last.
        let mut ends = BTreeMap::<Partition, u64>::new();
        let is_early = |(_, object, place): &(u64, ObjectId, Option<u64>)| {
            let end = ends.entry(target.identity.meta.partition(object)).or_default();
            let is_early = place.is_some_and(|place| place < *end);
            *end = place.filter(|_| !is_early).unwrap_or(u64::MAX);
            is_early
        };
        Ok(objects.into_iter().filter(is_early).map(|(_, object, _)| object).collect())
    }

    /// Returns all writes in the [order of creation](CreationOrder). Otherwise like [`Comparison::next`].
    pub(super) async fn sorted(&mut self, mut examined: impl FnMut(&Listed)) -> Result<Vec<Held>, Problem> {
        let (mut order, mut created) = (CreationOrder::default(), BTreeMap::new());
        loop {
            let note = |listed: &Listed| {
                created.insert(listed.key.object.clone(), listed.found.created_revision);
                examined(listed);
            };
            let Some(writes) = self.next(note).await? else { return Ok(order.take()) };
            for write in writes {
                order.add(created.get(&write.key.object).copied().unwrap_or(0), write);
            }
        }
    }

    /// Returns the next writes, or `None` at the end. `examined` sees every key of the source. After an error,
    /// start a new comparison.
    pub(super) async fn next(
        &mut self,
        mut examined: impl FnMut(&Listed),
    ) -> Result<Option<Vec<Write>>, Problem> {
        let mut writes = Vec::new();
        // The writes of a page are returned before the next page is read, which bounds their size.
        while writes.len() < WRITES && (writes.is_empty() || !self.wanted.needs_page()) {
            let write = match self.next_pair().await? {
                Some(Pair::Extra(key, present)) => self.delete(key, present),
                Some(Pair::Wanted(listed, present)) => {
                    examined(&listed);
                    if listed.key.entry.is_none() && self.misplaced.remove(&listed.key.object) {
                        self.rewritten = Some(listed.key.object.clone());
                        self.files.pass(
                            Some(Write { key: listed.key.clone(), value: None, expiry_ms: 0 }),
                            &mut writes,
                        );
                    }
                    self.put(listed, present)
                }
                None => {
                    self.files.finish(&mut writes);
                    break;
                }
            };
            self.files.pass(write, &mut writes);
        }
        Ok((!writes.is_empty()).then_some(writes))
    }

    /// Returns the next key of either side, or `None` at the end. Unused chunks are skipped, because each side
    /// removes them in its own time.
    pub(super) async fn next_difference(&mut self) -> Result<Option<(ObjectKey, Difference)>, Problem> {
        while let Some(pair) = self.next_pair().await? {
            if let Pair::Wanted(Listed { key: ObjectKey { entry: None, .. }, found }, _) = &pair {
                self.used = used_chunks(found);
            }
            let (key, difference) = match pair {
                Pair::Extra(key, _) => (key, Difference::Extra),
                Pair::Wanted(listed, None) => (listed.key, Difference::Missing),
                Pair::Wanted(listed, Some(present)) if present.equals(&listed.found) => {
                    (listed.key, Difference::None)
                }
                Pair::Wanted(listed, Some(_)) => (listed.key, Difference::Content),
            };
            if !is_unused(&key, &self.used) {
                return Ok(Some((key, difference)));
            }
        }
        Ok(None)
    }

    async fn next_pair(&mut self) -> Result<Option<Pair>, Problem> {
        while self.wanted.needs_page() {
            self.wanted.fetch().await?;
        }
        let mut has_deadline = true;
        if let Some(Listed { key, found }) = self.wanted.keys.front_mut() {
            let deadline = self.wanted.terms.deadline(key, found.expires_unix_ms);
            has_deadline = deadline.is_some();
            found.expires_unix_ms = deadline.unwrap_or(0);
        }
        let compared = |(_, content): (_, Content)| {
            if has_deadline { content } else { Content { expires_unix_ms: 0, ..content } }
        };
        let wanted = self.wanted.keys.front().map(|listed| &listed.key);
        Ok(match self.present.take_up_to(wanted).await? {
            Some((key, present)) if Some(&key) != wanted => Some(Pair::Extra(key, present)),
            present => self.wanted.keys.pop_front().map(|listed| Pair::Wanted(listed, present.map(compared))),
        })
    }

    fn delete(&mut self, key: ObjectKey, present: Content) -> Option<Write> {
        let terms = &self.wanted.terms;
        // The clock of a robot may have ended it early.
        if terms.is_robot && present.expires_unix_ms > 0 && time_of(&key).is_none() {
            if key.entry.is_none() {
                self.deleted = Some(key.object);
            }
            return None;
        }
        if terms.keeps_extra
            || terms.outlives_source(&key, now_unix_ms())
            || self.deleted.as_ref() == Some(&key.object)
        {
            return None;
        }
        if key.entry.is_none() {
            (self.deleted, self.rewritten) = (Some(key.object.clone()), Some(key.object.clone()));
        }
        Some(Write { key, value: None, expiry_ms: 0 })
    }

    fn put(&mut self, listed: Listed, present: Option<Content>) -> Option<Write> {
        let Listed { key, found } = &listed;
        if self.rewritten.as_ref() != Some(&key.object)
            && present.is_some_and(|present| present.equals(found))
        {
            return None;
        }
        if key.entry.is_none() && present.is_some_and(|present| present.expires_unix_ms > 0) {
            self.rewritten = Some(key.object.clone());
        }
        Some(listed.into())
    }
}
