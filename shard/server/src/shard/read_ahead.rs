//! Read-ahead: while the replies of a long list or replay are sent, another thread reads the next ones.
//!
//! Sending a reply over zenoh costs about as much as reading and encoding it, so two threads are almost twice
//! as fast as one. The sending thread reads the first items itself, because starting a thread costs more than
//! reading a few rows.

use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, Scope, ScopedJoinHandle};
use std::vec;

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::unwind::{self, Panic};
use odgm_transport::session::Sample;

use crate::Result;

/// Number of items read before a second thread starts.
const ITEMS_BEFORE_THREAD: usize = 1024;
/// Maximum number of items in a group.
const GROUP: usize = 256;
/// Bytes at which a group is full.
const GROUP_BYTES: usize = 64 << 10;
/// Maximum number of queued groups. On a busy machine the two threads alternate rather than run in parallel.
const QUEUED_GROUPS: usize = 16;

/// Yields the items of an iterator in order. Buffers at most the bytes of `QUEUED_GROUPS + 2` groups, or
/// three items.
pub(super) struct ReadAhead<'scope, 'env, I: Iterator> {
    scope: &'scope Scope<'scope, 'env>,
    size_of: fn(&I::Item) -> usize,
    source: Source<'scope, I>,
    ready: vec::IntoIter<I::Item>,
}

enum Source<'scope, I: Iterator> {
    /// Read by the sending thread. Holds the iterator and the number of items read.
    Inline(I, usize),
    /// Read by a scoped thread, which exits when the items are exhausted or the receiver is dropped.
    Thread(Receiver<Vec<I::Item>>, ScopedJoinHandle<'scope, Result<(), Panic>>),
    Ended,
}

impl<'scope, 'env, I> ReadAhead<'scope, 'env, I>
where
    I: Iterator<Item: Send> + Send + 'scope,
{
    /// `size_of` returns the approximate size of an item in bytes.
    pub(super) fn new(scope: &'scope Scope<'scope, 'env>, items: I, size_of: fn(&I::Item) -> usize) -> Self {
        ReadAhead { scope, size_of, source: Source::Inline(items, 0), ready: Vec::new().into_iter() }
    }

    /// Starts a thread that reads the remaining items. If that fails, reading continues inline.
    fn start_thread(&self, items: I) -> Source<'scope, I> {
        let (groups, receiver) = sync_channel(QUEUED_GROUPS);
        let size_of = self.size_of;
        let shared = Arc::new(Mutex::new(Some(items)));
        let taken = shared.clone();
        let started = Builder::new().name("read-ahead".to_owned()).spawn_scoped(self.scope, move || {
            let items = taken.lock().unpoisoned().take();
            let mut items = items.into_iter().flatten();
            loop {
                let (group, bytes) = unwind::catch(|| gather(&mut items, size_of))?;
                if group.is_empty() || groups.send(group).is_err() {
                    return Ok(());
                }
                // A large group occupies several queue slots.
                for _ in 1..(bytes / GROUP_BYTES).min(QUEUED_GROUPS) {
                    if groups.send(Vec::new()).is_err() {
                        return Ok(());
                    }
                }
            }
        });
        let left = || shared.lock().unpoisoned().take();
        match started {
            Ok(reader) => Source::Thread(receiver, reader),
            Err(error) => {
                tracing::debug!(%error, "failed to spawn read-ahead thread");
                left().map_or(Source::Ended, |items| Source::Inline(items, 0))
            }
        }
    }
}

fn gather<T>(items: &mut impl Iterator<Item = T>, size_of: fn(&T) -> usize) -> (Vec<T>, usize) {
    let (mut group, mut bytes) = (Vec::new(), 0);
    while group.len() < GROUP && bytes < GROUP_BYTES {
        let Some(item) = items.next() else { break };
        bytes += size_of(&item);
        group.push(item);
    }
    (group, bytes)
}

impl<'scope, I> Iterator for ReadAhead<'scope, '_, I>
where
    I: Iterator<Item: Send> + Send + 'scope,
{
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        loop {
            if let Some(item) = self.ready.next() {
                return Some(item);
            }
            match std::mem::replace(&mut self.source, Source::Ended) {
                Source::Inline(mut items, read) if read < ITEMS_BEFORE_THREAD => {
                    let item = items.next()?;
                    self.source = Source::Inline(items, read + 1);
                    return Some(item);
                }
                Source::Inline(items, _) => self.source = self.start_thread(items),
                Source::Thread(groups, reader) => match groups.recv() {
                    Ok(group) => {
                        (self.ready, self.source) = (group.into_iter(), Source::Thread(groups, reader))
                    }
                    // A panic of the reader continues here, or it would look like the end of the items.
                    Err(_) => match reader.join() {
                        Ok(Ok(())) => return None,
                        Ok(Err(panic)) => resume_unwind(panic),
                        Err(panic) => unwind::fatal(|| resume_unwind(panic)),
                    },
                },
                Source::Ended => return None,
            }
        }
    }
}

/// Returns the approximate size of a queued reply in bytes.
pub(super) fn reply_bytes<T>(item: &Result<(T, Option<Sample>)>) -> usize {
    let Ok((_, Some(sample))) = item else { return 0 };
    sample.payload.as_ref().map_or(0, Bytes::len) + sample.attachment.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    use super::*;

    #[test]
    fn all_items_arrive_in_order() {
        for length in [
            0,
            1,
            ITEMS_BEFORE_THREAD - 1,
            ITEMS_BEFORE_THREAD,
            ITEMS_BEFORE_THREAD + 1,
            ITEMS_BEFORE_THREAD + GROUP,
            10 * ITEMS_BEFORE_THREAD + 7,
        ] {
            let came: Vec<usize> = thread::scope(|scope| ReadAhead::new(scope, 0..length, |_| 1).collect());
            assert!(came.into_iter().eq(0..length), "length {length}");
        }
    }

    #[test]
    fn a_panic_of_the_reader_does_not_look_like_the_end() {
        let items = (0..).inspect(|number| assert_ne!(*number, 2 * ITEMS_BEFORE_THREAD));
        let counted = thread::scope(|scope| unwind::catch(|| ReadAhead::new(scope, items, |_| 1).count()));
        assert!(counted.is_err());
    }

    #[test]
    fn short_input_is_read_on_the_calling_thread() {
        let me = thread::current().id();
        let readers = (0..ITEMS_BEFORE_THREAD).map(|_| thread::current().id());
        thread::scope(|scope| assert!(ReadAhead::new(scope, readers, |_| 1).all(|reader| reader == me)));
    }

    /// Returns the maximum number of items read ahead of the consumer, for the given item size.
    fn most_ahead(size_of: fn(&usize) -> usize) -> usize {
        let read = AtomicUsize::new(0);
        let items = (0..100_000).inspect(|_| {
            read.fetch_add(1, Ordering::Relaxed);
        });
        let mut most = 0;
        thread::scope(|scope| {
            let mut ahead = ReadAhead::new(scope, items, size_of);
            for taken in 0..2 * ITEMS_BEFORE_THREAD {
                assert_eq!(ahead.next(), Some(taken));
                most = most.max(read.load(Ordering::Relaxed) - taken);
            }
        });
        // Dropping the iterator stops the reader.
        most.max(read.into_inner() - 2 * ITEMS_BEFORE_THREAD)
    }

    #[test]
    fn buffering_is_limited_to_the_waiting_groups_or_three_large_items() {
        assert!(most_ahead(|_| GROUP_BYTES) <= QUEUED_GROUPS + 3);
        assert!(most_ahead(|_| 128 * GROUP_BYTES) <= 3);
    }
}
