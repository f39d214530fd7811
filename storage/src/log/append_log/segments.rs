//! Segment files: in use, prepared in advance, or kept for reuse.
//!
//! New files are allocated without being written, and get larger as the log grows. A reused file keeps its old
//! bytes, which a new random nonce in its header invalidates. A file is given a segment name only after its header
//! is durable.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use super::frame::{FrameHeader, LogOffset, SegmentHeader};
use crate::disk::{self, Disk, DiskFile, Margin, OpenMode};
use crate::log::LogSpace;
use crate::log::options::{AppendLogOptions, SyncPolicy};
use crate::repair::one_byte;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// File name suffix of a segment, preceded by the sequence as 16 hex digits.
const SEGMENT: &str = ".log";
/// File name suffix of a file kept for reuse, preceded by a unique id.
const SPARE: &str = ".spare";
/// Size of the segments of an empty log.
const FIRST_BYTES: u64 = 2 << 20;
/// The size of new segments doubles when the log would fill this many of the larger ones.
const GROWTH_SEGMENTS: u64 = 4;
/// Segments get smaller when they are this many times as large as needed.
pub(super) const SHRINK_FACTOR: u64 = 4;
/// Size of a segment when the disk has no space for a regular one; enough for votes, deletes and purges until space
/// is freed.
const SMALL_BYTES: u64 = 1 << 20;

/// A segment in use.
#[derive(Debug)]
pub(super) struct Segment {
    pub sequence: u64,
    pub nonce: u64,
    pub bytes: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// One byte of the header was corrupt when it was read.
    pub spoiled: bool,
    /// A frame whose header had a single corrupt byte when it was read.
    pub spoiled_frame: Option<u64>,
    /// The file is known to have been written before.
    pub is_reused: bool,
}

impl Segment {
    /// Rewrites the header.
    pub(super) fn write_header(&self) -> Result<()> {
        let Segment { sequence, nonce, bytes, .. } = *self;
        self.file.write_at(&SegmentHeader { sequence, nonce, bytes }.encode(), 0)
    }

    /// Rewrites the segment's contents between two log offsets: see [`disk::write_again`].
    pub(super) fn write_again(&self, disk: &dyn Disk, from: LogOffset, to: LogOffset) -> Result<()> {
        let start = match self.sequence.cmp(&from.sequence) {
            std::cmp::Ordering::Less => return Ok(()),
            std::cmp::Ordering::Equal => from.offset,
            std::cmp::Ordering::Greater => 0,
        };
        let end = if self.sequence == to.sequence { to.offset } else { self.bytes };
        disk::write_again(disk, &self.path, start..end)
    }
}

/// A file that can become a segment.
#[derive(Debug)]
struct Spare {
    path: PathBuf,
    bytes: u64,
    is_reused: bool,
}

/// All segment files of a log.
#[derive(Debug)]
pub(super) struct Segments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The open mode of the active segment.
    mode: OpenMode,
    /// The size of new segments, up to `max_bytes`.
    bytes: AtomicU64,
    max_bytes: u64,
    reserve: usize,
    /// Free space to leave for other writers on the disk.
    keep: AtomicU64,
    /// Number of retired files to keep in addition to the reserve.
    spare: usize,
    /// By sequence, the active one last.
    used: RwLock<BTreeMap<u64, Arc<Segment>>>,
    pool: Mutex<Pool>,
    ready: Condvar,
    /// Held while a segment is being prepared.
    preparing: Mutex<()>,
}

#[derive(Debug, Default)]
struct Pool {
    ready: VecDeque<Arc<Segment>>,
    spares: Vec<Spare>,
    /// Already renamed to spares, but possibly still being read.
    retired: Vec<(Arc<Segment>, PathBuf)>,
    next_sequence: u64,
    /// The result of the last attempt to prepare a segment.
    space: LogSpace,
    /// The size of segment that the writer is waiting for; zero if it is not waiting.
    needed_bytes: u64,
}

impl Pool {
    /// Returns whether the writer can continue in the next segment.
    fn has_next(&self) -> bool {
        self.ready.front().is_some_and(|next| next.bytes >= self.needed_bytes)
    }

    fn is_stalled(&self) -> bool {
        self.needed_bytes > 0 && !self.has_next()
    }
}

/// The log files in a directory.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// By sequence.
    pub segments: BTreeMap<u64, PathBuf>,
    pub spares: Vec<PathBuf>,
}

/// Lists the files of a log, ignoring other files.
pub(super) fn find(disk: &dyn Disk, dir: &Path) -> Result<Found> {
    let mut found = Found::default();
    for name in disk.list(dir)? {
        let Some(name) = name.to_str() else { continue };
        if let Some(sequence) = name.strip_suffix(SEGMENT).and_then(|s| u64::from_str_radix(s, 16).ok()) {
            found.segments.insert(sequence, dir.join(name));
        } else if name.ends_with(SPARE) {
            found.spares.push(dir.join(name));
        }
    }
    Ok(found)
}

/// Returns the size of the segments of a log of `bytes` bytes.
fn size_for(bytes: u64, max_bytes: u64) -> u64 {
    max_bytes.min(1 << (bytes / GROWTH_SEGMENTS).max(FIRST_BYTES).ilog2())
}

fn is_full(prepared: &Result<bool>) -> bool {
    matches!(prepared, Err(Error::Full { .. }))
}

fn random() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}

impl Segments {
    /// `used` are the segments that recovery found in use. The `spares` are kept if they have the right size
    /// and removed otherwise.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: &AppendLogOptions,
        used: BTreeMap<u64, Arc<Segment>>,
        spares: Vec<PathBuf>,
    ) -> Result<Self> {
        let max_bytes = options.segment_bytes;
        let next_sequence = used.keys().next_back().map_or(1, |last| last + 1);
        let mut kept = Vec::new();
        for path in spares {
            let bytes = disk.open(&path, OpenMode::Read)?.len()?;
            if bytes == max_bytes || (bytes.is_power_of_two() && (FIRST_BYTES..max_bytes).contains(&bytes)) {
                kept.push(Spare { path, bytes, is_reused: false });
            } else {
                disk.remove(&path)?;
            }
        }
        Ok(Segments {
            disk,
            dir,
            mode: match options.sync {
                SyncPolicy::Batch | SyncPolicy::Always => OpenMode::WriteDirect,
                // The page cache is faster for writers that do not wait for the disk.
                SyncPolicy::None => OpenMode::Write,
            },
            bytes: AtomicU64::new(size_for(used.values().map(|segment| segment.bytes).sum(), max_bytes)),
            max_bytes,
            reserve: options.reserve_segments,
            keep: AtomicU64::new(0),
            spare: options.spare_segments,
            used: RwLock::new(used),
            pool: Mutex::new(Pool { spares: kept, next_sequence, ..Pool::default() }),
            ready: Condvar::new(),
            preparing: Mutex::new(()),
        })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unpoisoned()
    }

    /// Returns a segment in use.
    pub(super) fn get(&self, sequence: u64) -> Option<Arc<Segment>> {
        self.used.read().unpoisoned().get(&sequence).cloned()
    }

    /// Returns the oldest and newest sequence in use.
    pub(super) fn ends(&self) -> (u64, u64) {
        let used = self.used.read().unpoisoned();
        let first = used.keys().next().copied().unwrap_or(0);
        (first, used.keys().next_back().copied().unwrap_or(0))
    }

    /// Returns the size of new segments.
    pub(super) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of segments in use. Those below [`Segments::size`] count in proportion.
    pub(super) fn used_count(&self) -> u64 {
        let size = self.size();
        self.used.read().unpoisoned().values().map(|segment| segment.bytes.min(size)).sum::<u64>() / size
    }

    /// Returns the size of the segments before the active one.
    pub(super) fn sealed_bytes(&self) -> u64 {
        self.used.read().unpoisoned().values().rev().skip(1).map(|segment| segment.bytes).sum()
    }

    /// Returns whether the next prepared segment has at least `bytes`.
    pub(super) fn has_ready(&self, bytes: u64) -> bool {
        self.pool().ready.front().is_some_and(|next| next.bytes >= bytes)
    }

    /// Makes new segments smaller if they are far too large for a log of `bytes` bytes. Returns whether the active
    /// segment is too large too.
    pub(super) fn shrink_to(&self, bytes: u64) -> bool {
        let wanted = size_for(bytes, self.max_bytes);
        if SHRINK_FACTOR * wanted <= self.size() {
            self.bytes.store(wanted, Ordering::Relaxed);
        }
        let used = self.used.read().unpoisoned();
        used.values().next_back().is_some_and(|active| active.bytes >= SHRINK_FACTOR * self.size())
    }

    /// Removes the prepared segments and spares that are larger than new ones, unless the disk could not replace them.
    pub(super) fn drop_outsized(&self) -> Result<()> {
        let (_alone, size) = (self.preparing.lock().unpoisoned(), self.size());
        let mut pool = self.pool();
        let is_outsized = |bytes: u64| bytes > size;
        // The next segment may have been made for a large frame, and the last never is.
        let has_outsized =
            pool.ready.back().is_some_and(|last| is_outsized(last.bytes)) && pool.needed_bytes == 0;
        if !has_outsized && !pool.spares.iter().any(|spare| is_outsized(spare.bytes)) {
            return Ok(());
        }
        drop(pool);
        if !self.has_free(self.keep.load(Ordering::Relaxed) + size * self.reserve as u64) {
            return Ok(());
        }
        pool = self.pool();
        let spares: Vec<_> = pool.spares.extract_if(.., |spare| is_outsized(spare.bytes)).collect();
        let ready = if has_outsized { std::mem::take(&mut pool.ready) } else { VecDeque::new() };
        pool.next_sequence = ready.front().map_or(pool.next_sequence, |next| next.sequence);
        drop(pool);
        // Newest first, so that the sequence numbers never have a gap.
        for segment in ready.iter().rev() {
            self.disk.remove(&segment.path)?;
            self.disk.sync_dir(&self.dir)?;
        }
        spares.iter().try_for_each(|spare| self.disk.remove(&spare.path))
    }

    pub(super) fn ready_count(&self) -> usize {
        self.pool().ready.len()
    }

    /// Returns the total size of all files.
    pub(super) fn disk_bytes(&self) -> u64 {
        let used: u64 = self.used.read().unpoisoned().values().map(|s| s.bytes).sum();
        let pool = self.pool();
        let others = pool.ready.iter().chain(pool.retired.iter().map(|(segment, _)| segment));
        used + others
            .map(|segment| segment.bytes)
            .chain(pool.spares.iter().map(|spare| spare.bytes))
            .sum::<u64>()
    }

    /// Activates the next prepared segment, if it has at least `bytes`. Otherwise the next preparation provides
    /// one, and the caller must ask for the same size until it succeeds.
    pub(super) fn take(&self, bytes: u64) -> Option<Arc<Segment>> {
        let mut pool = self.pool();
        pool.needed_bytes = bytes;
        let segment = pool.has_next().then(|| pool.ready.pop_front())??;
        pool.needed_bytes = 0;
        drop(pool);
        self.used.write().unpoisoned().insert(segment.sequence, Arc::clone(&segment));
        self.bytes.fetch_max(size_for(self.used_count() * self.size(), self.max_bytes), Ordering::Relaxed);
        Some(segment)
    }

    /// Reactivates the last segment of a log, which has no frame after its last valid one.
    pub(super) fn reactivate(&self, found: &Segment) -> Result<Arc<Segment>> {
        let file = self.disk.open(&found.path, self.mode)?;
        let segment = Arc::new(Segment { path: found.path.clone(), file, ..*found });
        let mut used = self.used.write().unpoisoned();
        used.insert(segment.sequence, Arc::clone(&segment));
        Ok(segment)
    }

    /// Waits up to `moment` for a prepared segment.
    pub(super) fn wait_ready(&self, moment: Duration) {
        let pool = self.pool();
        if !pool.has_next() {
            drop(self.ready.wait_timeout(pool, moment));
        }
    }

    pub(super) fn space(&self) -> LogSpace {
        self.pool().space
    }

    /// Returns whether the last attempt to prepare a regular segment failed because the disk was full.
    pub(super) fn disk_is_full(&self) -> bool {
        self.space() != LogSpace::Ample
    }

    /// Prepares one segment if the reserve is not complete; returns whether it did.
    ///
    /// A stalled writer may use the space kept for other writers, and a small segment: while it is stalled, no purge
    /// or delete is written, so no space could ever be reclaimed.
    pub(super) fn prepare(&self) -> Result<bool> {
        let _alone = self.preparing.lock().unpoisoned();
        let (is_stalled, keep) = (self.pool().is_stalled(), self.keep.load(Ordering::Relaxed));
        let keep = if is_stalled { keep.min(Margin::Log.space().bytes) } else { keep };
        let mut prepared = self.prepare_next(self.size(), keep);
        let mut space = if is_full(&prepared) { LogSpace::Reserve } else { LogSpace::Ample };
        if is_stalled && is_full(&prepared) {
            prepared = self.prepare_next(SMALL_BYTES.min(self.max_bytes), keep);
            space = if is_full(&prepared) { LogSpace::Exhausted } else { space };
        }
        self.pool().space = space;
        prepared
    }

    /// A new file has `bytes`, or more if the writer needs it.
    fn prepare_next(&self, bytes: u64, keep: u64) -> Result<bool> {
        let (sequence, spare, least) = {
            let mut pool = self.pool();
            // A frame never spans segments, so a file that holds it takes the place of the next one.
            let (sequence, least) = match pool.ready.front() {
                next if !pool.has_next() => {
                    (next.map_or(pool.next_sequence, |next| next.sequence), pool.needed_bytes)
                }
                _ if pool.ready.len() < self.reserve => (pool.next_sequence, 0),
                _ => return Ok(false),
            };
            (sequence, pool.spares.pop_if(|spare| spare.bytes >= least), least)
        };
        let spare = match spare {
            Some(spare) => spare,
            None => self.allocate(bytes.max(least), keep)?,
        };
        self.make_ready(sequence, &spare)?;
        Ok(true)
    }

    /// Prepares a small segment when the disk has no space for a full-sized one.
    pub(super) fn prepare_small(&self) -> Result<()> {
        let _alone = self.preparing.lock().unpoisoned();
        let spare = self.allocate(SMALL_BYTES.min(self.max_bytes), self.keep.load(Ordering::Relaxed))?;
        let sequence = self.pool().next_sequence;
        self.make_ready(sequence, &spare)
    }

    fn make_ready(&self, sequence: u64, spare: &Spare) -> Result<()> {
        let (&Spare { path: ref spare, bytes, is_reused }, nonce) = (spare, random());
        let path = self.dir.join(format!("{sequence:016x}{SEGMENT}"));
        let file = self.disk.open(spare, OpenMode::Write)?;
        file.write_at(&SegmentHeader { sequence, nonce, bytes }.encode(), 0)?;
        file.sync_data()?;
        self.disk.rename(spare, &path)?;
        self.disk.sync_dir(&self.dir)?;
        let file = self.disk.open(&path, self.mode)?;
        let segment = Arc::new(Segment {
            sequence,
            nonce,
            bytes,
            path,
            file,
            spoiled: false,
            spoiled_frame: None,
            is_reused,
        });
        let mut pool = self.pool();
        pool.next_sequence = pool.next_sequence.max(sequence + 1);
        match pool.ready.front_mut().filter(|next| next.sequence == sequence) {
            Some(replaced) => *replaced = segment,
            None => pool.ready.push_back(segment),
        }
        drop(pool);
        self.ready.notify_all();
        Ok(())
    }

    /// Creates a file, or fails if that would leave less than `keep` bytes free.
    fn allocate(&self, bytes: u64, keep: u64) -> Result<Spare> {
        // Check instead of trying: a failing attempt would temporarily use space that other writers need.
        if !self.has_free(bytes.saturating_add(keep)) {
            return Err(Error::Full { path: self.dir.clone() });
        }
        let path = spare_path(&self.dir);
        self.disk.allocate(&path, bytes)?;
        Ok(Spare { path, bytes, is_reused: false })
    }

    /// Returns whether enough space is free for other writers.
    fn leaves_enough(&self) -> bool {
        self.has_free(self.keep.load(Ordering::Relaxed))
    }

    fn has_free(&self, wanted: u64) -> bool {
        // If the free space is unknown, attempt the write.
        self.disk.free_bytes(&self.dir).map_or(true, |free| free >= wanted)
    }

    /// Sets the free space to leave for other writers; returns whether the log should release spare files to
    /// reach it.
    pub(super) fn keep_free(&self, bytes: u64) -> bool {
        self.keep.store(bytes, Ordering::Relaxed);
        !self.pool().spares.is_empty() && !self.leaves_enough()
    }

    /// Retires a segment. The rename is durable on return.
    pub(super) fn retire(&self, sequence: u64) -> Result<()> {
        let segment = self.used.write().unpoisoned().remove(&sequence);
        let Some(segment) = segment else { return Ok(()) };
        let spare = spare_path(&self.dir);
        self.disk.rename(&segment.path, &spare)?;
        self.disk.sync_dir(&self.dir)?;
        self.pool().retired.push((segment, spare));
        Ok(())
    }

    /// Turns retired files that have no more readers into spares; keeps a few and removes the rest.
    pub(super) fn reclaim(&self) -> Result<()> {
        let mut surplus = Vec::new();
        let spare = if self.leaves_enough() { self.spare } else { 0 };
        {
            let mut pool = self.pool();
            let (free, read): (Vec<_>, Vec<_>) =
                std::mem::take(&mut pool.retired).into_iter().partition(|(s, _)| Arc::strong_count(s) == 1);
            pool.retired = read;
            for (segment, path) in free {
                let wanted = spare + self.reserve.saturating_sub(pool.ready.len());
                // A file that the log has outgrown is still better than none on a full disk.
                let suits = segment.bytes == self.size()
                    || (pool.space != LogSpace::Ample && segment.bytes < self.size());
                if suits && pool.spares.len() < wanted {
                    pool.spares.push(Spare { path, bytes: segment.bytes, is_reused: true });
                } else {
                    surplus.push(path);
                }
            }
            let wanted = spare + self.reserve.saturating_sub(pool.ready.len());
            if spare == 0 && pool.spares.len() > wanted {
                surplus.extend(pool.spares.drain(wanted..).map(|spare| spare.path));
            }
        }
        for path in surplus {
            self.disk.remove(&path)?;
        }
        Ok(())
    }
}

/// Returns a unique path for a spare file.
pub(super) fn spare_path(dir: &Path) -> PathBuf {
    dir.join(format!("{:016x}{SPARE}", random()))
}

/// Opens a segment, rejecting a file whose header does not match its name. A single corrupt byte in its
/// header or in that of a frame is corrected in memory only.
pub(super) fn open_segment(
    disk: &dyn Disk,
    path: &Path,
    sequence: u64,
    into: &mut Vec<u8>,
) -> Result<Segment> {
    use super::frame::{BLOCK, BadSegment, VERSION};
    let corrupt = |what: &str| Error::Corrupt { path: path.to_owned(), offset: 0, what: what.to_owned() };
    let file = disk.open(path, OpenMode::Write)?;
    let len = usize::try_from(file.len()?).map_err(|_| corrupt("segment length"))?;
    // `resize` writes each byte, which takes seconds for a segment in a debug build.
    *into = vec![0; len];
    let read = file.read_at(into, 0)?;
    into.truncate(read);
    let is_sound =
        |block: &[u8]| SegmentHeader::decode(block).is_ok_and(|header| header.sequence == sequence);
    let spoiled = matches!(SegmentHeader::decode(into), Err(BadSegment::Checksum))
        && into.get_mut(..BLOCK).is_some_and(|block| one_byte(block, is_sound));
    let header = match SegmentHeader::decode(into) {
        Ok(header) => header,
        Err(BadSegment::Checksum) => return Err(corrupt("segment header, groups: all")),
        Err(BadSegment::Version(found)) => {
            return Err(Error::Format {
                path: path.to_owned(),
                found: found.to_string(),
                supported: VERSION.to_string(),
            });
        }
    };
    if header.sequence != sequence || header.bytes != into.len() as u64 {
        return Err(corrupt("segment name or length, groups: all"));
    }
    let SegmentHeader { nonce, bytes, .. } = header;
    let spoiled_frame = FrameHeader::correct_all(into, nonce, sequence);
    Ok(Segment {
        sequence,
        nonce,
        bytes,
        path: path.to_owned(),
        file,
        spoiled,
        spoiled_frame,
        is_reused: false,
    })
}
