//! The parameter `last`: the newest changes of a replay. A replay only runs forward, so ever longer ends of the
//! history are read until one has enough changes.

use std::collections::VecDeque;

use odgm_shard_protocol::protocol::{Code, End};
use serde_json::Value;

use super::error::Result;
use super::headers::invalid;
use super::preview::Preview;
use super::target::Parameters;

/// The limit of `last`. With that of `preview`, it bounds the changes in memory to one page.
const MAX_CHANGES: usize = 1000;
/// The factor by which each attempt reaches further back.
const GROWTH: u64 = 16;

/// The number of changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Newest(usize);

impl Newest {
    /// Removes the parameter, which the shards do not know.
    pub(super) fn take(parameters: &mut Parameters, preview: Option<Preview>) -> Result<Option<Newest>> {
        let Some(count) = parameters.remove("last") else { return Ok(None) };
        let count = count.parse().ok().filter(|count| (1..=MAX_CHANGES).contains(count));
        let count =
            count.ok_or_else(|| invalid(&format!("last must be a number from 1 to {MAX_CHANGES}")))?;
        if preview.is_none() {
            return Err(invalid("last needs the parameter preview"));
        }
        if parameters.contains_key("from") || parameters.contains_key("limit") {
            return Err(invalid("last cannot be combined with from or limit"));
        }
        Ok(Some(Newest(count)))
    }

    /// Returns the newest changes, oldest first. `replay` reads the page at a value of `from`.
    pub(super) async fn read<F>(self, replay: impl Fn(Option<String>) -> F) -> Result<(Vec<Value>, End)>
    where
        F: Future<Output = Result<(Vec<Value>, End)>>,
    {
        let (newest, mut span) = (replay(Some("now".to_owned())).await?.1.revision, self.0 as u64);
        loop {
            let from = (span < newest).then(|| newest - span + 1);
            span = match self.read_between(&replay, from, newest).await {
                Ok((changes, _)) if from.is_some() && changes.len() < self.0 => span.saturating_mul(GROWTH),
                Err(error) if from.is_some() && error.refusal.code == Code::Compacted => u64::MAX,
                read => return read,
            };
        }
    }

    async fn read_between<F>(
        self,
        replay: &impl Fn(Option<String>) -> F,
        mut from: Option<u64>,
        newest: u64,
    ) -> Result<(Vec<Value>, End)>
    where
        F: Future<Output = Result<(Vec<Value>, End)>>,
    {
        let mut kept = VecDeque::new();
        loop {
            let (changes, mut end) = replay(from.map(|from| from.to_string())).await?;
            kept.extend(changes);
            kept.drain(..kept.len().saturating_sub(self.0));
            from = end.next.as_ref().and_then(|next| next.parse().ok());
            if from.is_none_or(|next| next > newest.min(end.revision)) {
                end.count = kept.len() as u64;
                return Ok((kept.into(), end));
            }
        }
    }
}
