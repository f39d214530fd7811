//! The values that changes have replaced. Events do not carry them, so they are fetched from the history.

use std::collections::{HashMap, VecDeque};

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::Code;

use super::{Collection, Event, Found, GridClient, Result};

/// Number of changes per request. The node also limits their size.
const PAGE: &str = "256";

/// What a change has replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Previous {
    /// This value, with its own commit time and expiry. The revisions and the version are those of the change.
    Value(Box<Found>),
    /// The key had no value.
    Absent,
    /// The history no longer has the answer, or never had it.
    Unknown,
}

/// Looks up what the changes of a watch or a history have replaced. See [`Collection::previous_values`].
#[derive(Debug)]
pub struct PreviousValues {
    client: GridClient,
    collection: CollectionName,
    pattern: String,
    fetched: HashMap<Partition, Fetched>,
}

/// The known answers for a range of revisions.
#[derive(Debug, Default)]
struct Fetched {
    incarnation: [u8; 16],
    revisions: std::ops::Range<u64>,
    answers: VecDeque<Event>,
}

impl Collection<'_> {
    /// Returns a lookup for the changes of the keys that match a pattern. It needs the permission `events`.
    ///
    /// ```no_run
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let mut watch = robots.watch_from_now("*").await?;
    /// let mut previous = robots.previous_values("*");
    /// while let Some((_, event)) = watch.next().await? {
    ///     println!("{} was {:?}", event.key, previous.of(&event).await?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn previous_values(&self, pattern: &str) -> PreviousValues {
        let (client, collection) = ((*self.client).clone(), self.name.clone());
        PreviousValues { client, collection, pattern: pattern.to_owned(), fetched: HashMap::new() }
    }
}

impl PreviousValues {
    /// Returns what a change has replaced. One request also covers the following changes, so pass them in order. A
    /// [listed](super::Seen::Listed) value is no change. Cancel-safe.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the collection keeps no earlier states; otherwise as [`GridClient::history`].
    pub async fn of(&mut self, change: &Event) -> Result<Previous> {
        let Found { revision, incarnation, .. } = change.found;
        let fetched = self.fetched.entry(change.partition).or_default();
        if fetched.incarnation != incarnation || !fetched.revisions.contains(&revision) {
            let (from, hex) = (revision.to_string(), format!("{:032x}", u128::from_be_bytes(incarnation)));
            let parameters = [("previous", "1"), ("from", &from), ("incarnation", &hex), ("limit", PAGE)];
            let pattern = self.client.resolve_pattern(&self.collection, &self.pattern).await?;
            let (answers, end) =
                match self.client.replay(&self.collection, change.partition, &pattern, &parameters).await {
                    Err(error)
                        if matches!(
                            error.code(),
                            Some(Code::Compacted | Code::NoCollection | Code::WrongPartition)
                        ) =>
                    {
                        return Ok(Previous::Unknown);
                    }
                    page => page?,
                };
            let next = end.next.and_then(|next| next.parse().ok()).unwrap_or(revision);
            *fetched = Fetched { incarnation, revisions: revision..next, answers: answers.into() };
        }
        fetched.revisions.start = revision.saturating_add(1);
        let passed = fetched.answers.partition_point(|answer| answer.found.revision <= revision);
        let answer = fetched.answers.drain(..passed).next_back();
        Ok(match answer.filter(|answer| answer.found.revision == revision && answer.key == change.key) {
            None => Previous::Unknown,
            Some(answer) if answer.deleted => Previous::Absent,
            Some(answer) => Previous::Value(Box::new(answer.found)),
        })
    }
}
