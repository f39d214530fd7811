//! Follows the changes of a partition after its copy: a [`Resumed`] watch that returns its changes in batches.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use odgm_shard_protocol::object::{CollectionName, Partition};

use super::pace::Pace;
use crate::resume::Step;
use crate::track::{Start, Track};
use crate::{ClientError, Event, GridClient, Place, Result, Resumed, Seen};

/// Number of changes and of bytes at which a batch ends.
const BATCH_CHANGES: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;

/// Every change of a partition from a position on, once and in order. [`GridClient::with_buffer`] bounds its
/// memory.
#[derive(Debug)]
pub struct Feed {
    watch: Resumed<'static>,
    partition: Partition,
    pace: Pace,
}

/// Consecutive changes of a partition.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Fed {
    /// The changes, as in [`Changes::events`](super::Changes::events).
    pub events: Vec<Event>,
    /// The revision of the next change.
    pub next: u64,
    /// Whether any of the changes came from the history, as they do after a lost connection.
    pub was_replayed: bool,
    /// The last revision of the partition if it was checked meanwhile, and how long ago that check began.
    pub head: Option<(u64, Duration)>,
}

impl Feed {
    /// Subscribes to a partition.
    ///
    /// # Errors
    /// Fails if the session fails, or `@meta` does not reply.
    pub async fn open(
        client: &GridClient,
        collection: &CollectionName,
        partition: Partition,
        from: Place,
    ) -> Result<Self> {
        Feed::matching(client, collection, "**", partition, from).await
    }

    /// Like [`Feed::open`], for the keys that match a pattern.
    ///
    /// # Errors
    /// As [`Feed::open`].
    pub async fn matching(
        client: &GridClient,
        collection: &CollectionName,
        pattern: &str,
        partition: Partition,
        from: Place,
    ) -> Result<Self> {
        let mut watch =
            Resumed::open(client, collection, pattern, Some(partition), Start::Exact(from.next)).await?;
        // The checks suffice to find a failed node. Probes would be most of the traffic of an idle feed.
        watch.live.monitored.clear();
        let mut feed = Feed { watch, partition, pace: Pace::up_to(BATCH_CHANGES) };
        feed.track().place = from;
        Ok(feed)
    }

    /// Checks for missed events now, and then at this interval.
    pub fn check_every(&mut self, interval: Duration) {
        self.watch.check_interval = interval;
        self.watch.check_now();
    }

    /// Waits for a change or a completed check, and returns all that has arrived. Cancel-safe.
    ///
    /// # Errors
    /// `COMPACTED` if the changes are no longer retained or the incarnation differs, and `UNSUPPORTED` if the
    /// collection retains none: copy the partition again. After any error, open a new feed.
    pub async fn next(&mut self) -> Result<Fed> {
        self.track().max_page = self.pace.keys();
        let (mut fed, mut bytes, started) = (Fed::default(), 0, Instant::now());
        let mut next = Some(self.watch.step().await);
        while let Some(step) = next.take() {
            match step? {
                Step::Change(seen, event) => {
                    bytes += event.found.value.len() + event.found.attachment.len();
                    fed.was_replayed |= seen == Seen::Replayed;
                    fed.events.push(event);
                }
                Step::Progress => {}
                Step::Closed => return Err(ClientError::Invalid("the session is closed".to_owned())),
            }
            if fed.events.len() < BATCH_CHANGES && bytes < BATCH_BYTES {
                next = tokio::task::unconstrained(self.watch.step()).now_or_never();
            }
        }
        if let Some(replayed) = self.track().replayed.take() {
            let age = replayed.asked.elapsed();
            fed.head = replayed.head.map(|revision| (revision, age));
            if replayed.changes > 0 {
                // The time that the caller spends between calls says nothing about the link.
                self.pace.record(replayed.changes, age.min(started.elapsed()));
            }
        }
        Ok(Fed { next: self.watch.places()[&self.partition].next, ..fed })
    }

    fn track(&mut self) -> &mut Track {
        self.watch.tracks.get_mut(&self.partition).expect("the watch keeps its only partition")
    }
}
