//! A watcher of one partition that repeatedly disconnects and resumes. It must see every change exactly once,
//! in order.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use odgm_shard_client::{ClientError, Event, GridClient, Seen};
use odgm_shard_protocol::object::Partition;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use super::connection::Connection;
use super::record::{any_change, change};
use super::worker::Shared;

/// How long the watcher stays connected, in seconds.
const STAYS: std::ops::Range<u64> = 5..40;
/// How long the watcher stays disconnected, in seconds.
const AWAY: std::ops::Range<u64> = 0..4;

/// A change reported by an event: its hash, and the hash for any change of its object.
pub(crate) type Told = (u64, u64);

/// The changes that a watcher saw, by revision starting at 1.
#[derive(Debug, Default)]
pub(crate) struct Sight {
    told: Mutex<Vec<Told>>,
    counted: Mutex<Counted>,
}

/// Counts of how the events were delivered.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counted {
    pub(crate) live: u64,
    pub(crate) replayed: u64,
    pub(crate) resumed: u64,
}

impl Sight {
    /// Returns the number of changes seen.
    pub(crate) fn count(&self) -> u64 {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    pub(crate) fn counted(&self) -> Counted {
        *self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn told(&self) -> Vec<Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records the next event. Returns an error message if the event is unexpected.
    fn take(&self, seen: Seen, event: &Event) -> Option<String> {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let expected = told.len() as u64 + 1;
        let (object, revision) = (event.key.object.as_str(), event.found.revision);
        if seen == Seen::Listed {
            return Some(format!("the history does not reach back to revision {expected}"));
        }
        if revision != expected {
            return Some(format!("received event {revision} of {object}, expected revision {expected}"));
        }
        let value = String::from_utf8_lossy(&event.found.value);
        told.push((change(object, (!event.deleted).then_some(&*value)), any_change(object)));
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        if seen == Seen::Live {
            counted.live += 1
        } else {
            counted.replayed += 1
        }
        None
    }
}

/// Watches a partition until the sender is dropped. The resume position carries over between sessions.
pub(crate) async fn run(
    (partition, seed): (u32, u64),
    mut connection: Connection,
    shared: Arc<Shared>,
    sight: Arc<Sight>,
    mut end: watch::Receiver<bool>,
) {
    let mut random = StdRng::seed_from_u64(seed);
    while !*end.borrow_and_update() {
        let stays = Duration::from_secs(random.random_range(STAYS));
        if let Some(client) = connection.client().await {
            tokio::select! {
                told = stay(client, partition, &shared, &sight, Instant::now() + stays) => {
                    if let Err(error) = told
                        && !matches!(error, ClientError::Unknown { .. } | ClientError::Transport(_))
                    {
                        shared.record.violated(format!("a watcher of partition {partition}: {error}"));
                        return;
                    }
                }
                _ = end.changed() => break,
            }
        }
        connection.close().await;
        let away = tokio::time::sleep(Duration::from_secs(random.random_range(AWAY)));
        tokio::select! {
            () = away => {}
            _ = end.changed() => break,
        }
    }
    connection.close().await;
}

async fn stay(
    client: &GridClient,
    partition: u32,
    shared: &Shared,
    sight: &Sight,
    until: Instant,
) -> Result<(), ClientError> {
    let from = sight.count() + 1;
    let mut watch =
        client.resume(&shared.workload.collection, "**", Some(Partition(partition)), from).await?;
    sight.counted.lock().unwrap_or_else(PoisonError::into_inner).resumed += 1;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let Ok(next) = tokio::time::timeout(left, watch.next()).await else { return Ok(()) };
        let Some((seen, event)) = next? else { return Ok(()) };
        if let Some(wrong) = sight.take(seen, &event) {
            return Err(ClientError::Malformed(wrong));
        }
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_client::Found;

    use super::*;
    use crate::key;

    fn event(revision: u64) -> Event {
        let found = Found {
            value: "x".into(),
            encoding: String::new(),
            attachment: "".into(),
            revision,
            created_revision: 1,
            version: 1,
            expires_unix_ms: 0,
            incarnation: [0; 16],
            timestamp: None,
        };
        Event { partition: Partition(0), key: key("a"), deleted: false, found }
    }

    #[test]
    fn lost_or_duplicated_change_is_detected() {
        let sight = Sight::default();
        assert_eq!(sight.take(Seen::Replayed, &event(1)), None);
        assert!(sight.take(Seen::Live, &event(3)).unwrap().contains("expected revision 2"));
        assert!(sight.take(Seen::Live, &event(1)).unwrap().contains("expected revision 2"));
        assert_eq!((sight.take(Seen::Live, &event(2)), sight.count()), (None, 2));
    }
}
