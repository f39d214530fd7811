//! Notes the local writes that make a key expire sooner than agreed, also while the site is unreachable.
//!
//! A node measures its downtime by the wall clock, so it may expire such a key far too early, and its history with it.
//! Only the note then tells that expiry from a delete.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_client::{Event, Put};
use odgm_shard_protocol::object::ObjectKey;
use xxhash_rust::xxh3::xxh3_128;

use super::side::SyncSide;
use super::state::State;
use crate::problem::Problem;
use crate::status::now_unix_ms;

/// The events that may wait, and the delay after a failure.
const EVENT_BYTES: usize = 4 << 20;
const RETRY: Duration = Duration::from_secs(1);

/// The keys that this process has noted, with the commit time in the note. Their TTLs run without a downtime.
#[derive(Debug, Default)]
pub(super) struct Shortened(RefCell<BTreeMap<ObjectKey, u64>>);

impl Shortened {
    /// Never returns.
    pub(super) async fn watch(&self, state: &State) {
        let client = state.client.clone().with_buffer(EVENT_BYTES);
        loop {
            if let Ok(mut watch) = client.watch(&state.subset.collection, &state.subset.pattern()) {
                while let Ok(Some(event)) = watch.next().await {
                    // Before the first sync, there is no collection for notes, and nothing is agreed.
                    let _ = self.note(state, event).await;
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns the commit time of a write from before this process whose deadline has passed.
    pub(super) async fn find(&self, state: &State, key: &ObjectKey) -> Result<Option<u64>, Problem> {
        if self.0.borrow().contains_key(key) {
            return Ok(None);
        }
        let note = state
            .find(&name_of(key))
            .await?
            .and_then(|found| serde_json::from_slice::<[u64; 2]>(&found.value).ok());
        Ok(note.filter(|[_, expires_unix_ms]| *expires_unix_ms <= now_unix_ms()).map(|[written, _]| written))
    }

    pub(super) async fn forget(&self, state: &State, key: &ObjectKey) -> Result<(), Problem> {
        if state.find(&name_of(key)).await?.is_some() {
            state.delete(&name_of(key)).await?;
        }
        self.0.borrow_mut().remove(key);
        Ok(())
    }

    async fn note(&self, state: &State, Event { key, found, .. }: Event) -> Result<(), Problem> {
        let noted = self.0.borrow().get(&key).copied();
        if found.expires_unix_ms == 0 {
            return if noted.is_some() { self.forget(state, &key).await } else { Ok(()) };
        }
        let row = state.load(&key).await?;
        let agreed = row.agreed.stamp(SyncSide::Local);
        let is_sooner = agreed.deadline == 0 || found.expires_unix_ms < agreed.deadline;
        let is_copy = row.pending.is_some_and(|(step, _)| step.side == SyncSide::Local);
        let written = found.timestamp.map_or(0, |at| at.time);
        // A node that has restarted may publish an event again, whose deadline has then passed.
        let is_current = written > agreed.written && found.expires_unix_ms > now_unix_ms();
        if row.stored > 0
            && is_sooner
            && !is_copy
            && is_current
            && noted.is_none_or(|noted| noted <= agreed.written)
        {
            self.0.borrow_mut().insert(key.clone(), written);
            state
                .put(
                    &name_of(&key),
                    Put::value(serde_json::json!([written, found.expires_unix_ms]).to_string()),
                )
                .await?;
        }
        Ok(())
    }
}

fn name_of(key: &ObjectKey) -> String {
    format!(".shortened/{:032x}", xxh3_128(key.to_string().as_bytes()))
}
