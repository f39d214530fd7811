//! The publisher cache, which zenoh-ext's advanced subscribers query for missed events. It is served from the
//! history.

use std::collections::HashMap;

use odgm_shard_protocol::protocol::CacheRequest;
use odgm_storage::data::Direction;
use odgm_transport::session::{Query, ReplyStream};
use openraft_rt::Instant as _;
use xxhash_rust::xxh3::xxh3_128;

use super::handler::RequestHandler;
use crate::Result;
use crate::runtime::Runtime;
use crate::state::layout::value_key;
use crate::state::{HistoryBounds, ObjectView};

impl<R: Runtime> RequestHandler<R> {
    /// Streams the history to an advanced subscriber, newest change first. A subscriber that stops waiting
    /// keeps only changes newer than those it has, and would otherwise lose the newest.
    pub(super) fn stream_cache(
        &self,
        view: &ObjectView,
        cache: &CacheRequest,
        query: Query,
        deadline: R::Instant,
    ) {
        let replies = query.stream();
        let history = match view.history() {
            Ok(history) if history.enabled => history,
            Ok(_) => return,
            Err(error) => return tracing::error!(%error, "failed to read the history"),
        };
        if let Some(max) = cache.max {
            match self.stream_newest(view, &history, (cache, max), &replies, deadline) {
                Ok(count) => self.metrics.replayed.increment(count),
                Err(error) => tracing::error!(%error, "failed to read the history"),
            }
            return;
        }
        let mut count = 0;
        for change in view.changes(history.oldest, history.last, Direction::Backward) {
            let change = match change {
                Ok(change) => change,
                Err(error) => return tracing::error!(%error, "failed to read the history"),
            };
            if self.stop.is_cancelled() || R::Instant::now() > deadline {
                break;
            }
            let is_selected = cache.window.is_none_or(|window| window.contains(change.time));
            if is_selected && cache.selection.contains(&change.key) {
                if replies.send(Ok(self.encoder.event(change))).is_err() {
                    break; // the caller is gone
                }
                count += 1;
            }
        }
        self.metrics.replayed.increment(count);
    }

    /// Streams the newest `max` changes of each requested key in ascending revision order, because a
    /// subscriber that requests only a few delivers each on arrival and drops any older than the last.
    /// Returns the number of changes sent.
    fn stream_newest(
        &self,
        view: &ObjectView,
        history: &HistoryBounds,
        (cache, max): (&CacheRequest, u64),
        replies: &ReplyStream,
        deadline: R::Instant,
    ) -> Result<u64> {
        let is_over = || self.stop.is_cancelled() || R::Instant::now() > deadline;
        // `newest` holds revisions in descending order. `met` counts the changes per key, by key hash.
        let mut newest: Vec<u64> = Vec::new();
        let mut met: HashMap<u128, u64> = HashMap::new();
        let one_key = cache.selection.is_one_key();
        for change in view.changes(history.oldest, history.last, Direction::Backward) {
            let change = change?;
            if is_over() || (one_key && newest.len() as u64 >= max) {
                break;
            }
            let is_selected = cache.window.is_none_or(|window| window.contains(change.time));
            if is_selected && cache.selection.contains(&change.key) {
                let count = met.entry(xxh3_128(&value_key(&change.key))).or_default();
                if *count < max {
                    *count += 1;
                    newest.push(change.revision);
                }
            }
        }
        drop(met);
        let Some(first) = newest.last().copied() else { return Ok(0) };
        let (mut newest, mut sent) = (newest.into_iter().rev().peekable(), 0);
        for change in view.changes(first, history.last, Direction::Forward) {
            let change = change?;
            if newest.peek().is_none() || is_over() {
                break;
            }
            if newest.next_if_eq(&change.revision).is_some() {
                if replies.send(Ok(self.encoder.event(change))).is_err() {
                    break; // the caller is gone
                }
                sent += 1;
            }
        }
        Ok(sent)
    }
}
