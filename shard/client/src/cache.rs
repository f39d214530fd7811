//! A local copy of the keys that match a pattern, which a background task keeps up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::resume::{Resumed, Step};
use super::track::Start;
use super::{ClientError, Collection, Event, Found, Listed, Result};

/// Interval at which a cache confirms with each partition that it has missed nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after an error, which the subscription may repeat at once.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// A local copy of keys with their values. Reads are synchronous and send no request.
///
/// The changes of a partition are applied in order and as whole transactions, usually within milliseconds. While
/// the cluster is unreachable the cache keeps its values, and [`Cache::is_current`] turns false. It catches
/// up by itself, also after the history was compacted or the collection was created again. A key that
/// expires stays until its delete event arrives. The revision and version of a value are those of its object
/// when the value was received.
///
/// Clones share the copy. The background task ends when the last clone is dropped.
///
/// ```no_run
/// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
/// let cache = robots.cache("**").await?;
/// if let Some(robot) = cache.get("r7").filter(|_| cache.is_current()) {
///     println!("{}", String::from_utf8_lossy(&robot.value));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cache {
    shared: Arc<Shared>,
    status: watch::Receiver<Status>,
    _task: Arc<AbortOnDropHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    values: RwLock<BTreeMap<ObjectKey, Found>>,
    /// Requests an immediate check.
    check: Notify,
}

#[derive(Debug, Default)]
struct Status {
    /// The cache has every write that was acknowledged before this time.
    synced: Option<Instant>,
    /// The last error since the cache was last in sync, and its time.
    error: Option<(Instant, ClientError)>,
}

impl Collection<'_> {
    /// Loads the keys that match a pattern, such as `**`, into a [`Cache`]. Returns when it is complete. All
    /// matching values must fit in memory.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the collection has no events, `FORBIDDEN` without the permissions `read` and
    /// `events`, and [`ClientError::Unknown`] if a partition does not reply.
    pub async fn cache(&self, pattern: &str) -> Result<Cache> {
        let mut changes = self.watch_listed(pattern, Start::Commits).await?;
        changes.check_interval = CHECK_INTERVAL;
        let (shared, start) = (Arc::new(Shared::default()), Instant::now());
        let (sender, status) = watch::channel(Status::default());
        let task = AbortOnDropHandle::new(tokio::spawn(follow(changes, shared.clone(), sender)));
        let cache = Cache { shared, status, _task: Arc::new(task) };
        cache.synced_since(start).await?;
        Ok(cache)
    }
}

impl Cache {
    /// The greatest [staleness](Cache::staleness) at which a cache is current.
    pub const MAX_STALENESS: Duration = Duration::from_secs(3);

    /// Returns the value of a key such as `alice/email`, or `None` if the cache has none.
    pub fn get(&self, key: &str) -> Option<Found> {
        let key = key.parse::<ObjectKey>().ok()?;
        self.values().get(&key).cloned()
    }

    /// Returns all keys with their values, in key order. The values are shared, not copied.
    pub fn snapshot(&self) -> Vec<Listed> {
        self.values().iter().map(|(key, found)| Listed { key: key.clone(), found: found.clone() }).collect()
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.values().len()
    }

    /// Returns whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.values().is_empty()
    }

    /// Returns whether the cache certainly has every write that was acknowledged more than
    /// [`Cache::MAX_STALENESS`] ago. This turns false at most that long after any partition becomes
    /// unreachable or loses its majority, and at once when the cache finds that it must list again.
    ///
    /// In `mst` and `eventual` collections, this covers the writes that the serving replica has received.
    pub fn is_current(&self) -> bool {
        self.staleness().is_some_and(|staleness| staleness <= Self::MAX_STALENESS)
    }

    /// Returns the age beyond which all acknowledged writes are certainly in the cache: the time since the
    /// oldest of the last confirmations was requested. Each partition confirms once per second. Returns
    /// `None` during a list and after an error.
    pub fn staleness(&self) -> Option<Duration> {
        self.status.borrow().synced.map(|synced| synced.elapsed())
    }

    /// Returns the last error of the background task, unless the cache has caught up since.
    pub fn error(&self) -> Option<ClientError> {
        self.status.borrow().error.as_ref().map(|(_, error)| error.clone())
    }

    /// Waits until the cache has every write that was acknowledged before this call.
    ///
    /// # Errors
    /// Returns the next error of the background task, which keeps trying.
    pub async fn sync(&self) -> Result<()> {
        let start = Instant::now();
        self.shared.check.notify_one();
        self.synced_since(start).await
    }

    async fn synced_since(&self, start: Instant) -> Result<()> {
        let mut status = self.status.clone();
        loop {
            match &*status.borrow_and_update() {
                Status { synced: Some(synced), .. } if *synced >= start => return Ok(()),
                Status { error: Some((at, error)), .. } if *at >= start => return Err(error.clone()),
                _ => {}
            }
            status.changed().await.map_err(|_| closed())?;
        }
    }

    fn values(&self) -> RwLockReadGuard<'_, BTreeMap<ObjectKey, Found>> {
        self.shared.values.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn closed() -> ClientError {
    ClientError::Transport(odgm_transport::Error::Session("closed".into()))
}

async fn follow(mut changes: Resumed<'static>, shared: Arc<Shared>, status: watch::Sender<Status>) {
    let fail = |error| status.send_replace(Status { synced: None, error: Some((Instant::now(), error)) });
    loop {
        let step = tokio::select! {
            step = changes.step() => step,
            () = shared.check.notified() => {
                changes.check_now();
                continue;
            }
        };
        match step {
            Ok(Step::Change(_, event)) => {
                shared.apply([event].into_iter().chain(changes.take_ready()));
                tokio::task::coop::consume_budget().await;
            }
            Ok(Step::Progress) => status.send_modify(|status| {
                status.synced = changes.synced();
                status.error.take_if(|_| status.synced.is_some());
            }),
            Ok(Step::Closed) => return drop(fail(closed())),
            Err(error) => {
                fail(error);
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

impl Shared {
    fn apply(&self, commits: impl Iterator<Item = Event>) {
        let mut values = self.values.write().unwrap_or_else(PoisonError::into_inner);
        for Event { key, deleted, mut found, .. } in commits {
            // A received value shares the memory of a much larger network buffer.
            found.value = Bytes::copy_from_slice(&found.value);
            found.attachment = Bytes::copy_from_slice(&found.attachment);
            if deleted {
                values.remove(&key);
            } else {
                values.insert(key, found);
            }
        }
    }
}
