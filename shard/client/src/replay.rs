//! Replays of the retained changes of a partition, and the history of a key.

use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::reply::{Answer, End, decode};
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_transport::session::Call;

use super::error::invalid;
use super::permissions::Action;
use super::watch::unpack;
use super::{ClientError, Collection, Event, GridClient, Result};

/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(50);

impl Collection<'_> {
    /// Returns the retained changes of a key, oldest first. [`Found::committed`](super::Found::committed) is
    /// the time of each.
    ///
    /// # Errors
    /// As [`GridClient::history`].
    pub async fn history(&self, key: &str) -> Result<Vec<Event>> {
        let key = key.parse::<ObjectKey>().map_err(|error| ClientError::Invalid(error.to_string()))?;
        self.client.history(self.name(), &key).await
    }
}

impl GridClient {
    /// Returns the retained changes of a key, oldest first. The collection's `events.retain` decides how far
    /// they reach back, so a value that has not changed for a long time may have none.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the collection has no events; [`ClientError::Unknown`] if no complete reply arrives.
    pub async fn history(&self, collection: &CollectionName, key: &ObjectKey) -> Result<Vec<Event>> {
        loop {
            let partition = self.partition(collection, &key.object).await?;
            match self.replay(collection, partition, &key.to_string(), &[]).await {
                Ok((events, _)) => return Ok(events),
                Err(error) => {
                    // The collection may have another number of partitions now.
                    self.forget(collection);
                    let may_have_moved =
                        matches!(error.code(), Some(Code::WrongPartition | Code::NoCollection));
                    if !may_have_moved || self.partition(collection, &key.object).await? == partition {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Retries a replay until a complete page arrives.
    pub(super) async fn replay(
        &self,
        collection: &CollectionName,
        partition: Partition,
        pattern: &str,
        parameters: &[(&str, &str)],
    ) -> Result<(Vec<Event>, End)> {
        let key =
            self.options.keys.matching(Plane::Event, collection, partition, pattern).map_err(invalid)?;
        let mut call = self.call(key, &[parameters, &[("pack", "1"), ("end", "1")]].concat());
        let start = Instant::now();
        let mut last: Option<Refusal> = None;
        'page: loop {
            let left = self.options.deadline.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Err(ClientError::Unknown { waited: start.elapsed(), last, rid: None });
            }
            // A page may take until the deadline; only a query that ends without a result is worth retrying.
            let mut replies = self.session.call(Call { timeout: left, ..call.clone() })?;
            let (mut events, mut is_answered, mut bytes) = (Vec::new(), false, 0);
            while let Some(reply) = replies.next().await {
                match decode(reply) {
                    Answer::Sample(sample)
                        if bytes + sample.size() > self.buffer_bytes && !events.is_empty() =>
                    {
                        self.shorten(&mut call, events.len())?;
                        continue 'page;
                    }
                    Answer::Sample(sample) => {
                        bytes += sample.size();
                        events.extend(unpack(&self.options.keys, Plane::Event, &sample)?)
                    }
                    Answer::End(end) if end.count == events.len() as u64 => return Ok((events, end)),
                    Answer::Refused(refused) if !refused.code.retry() => {
                        return Err(ClientError::Refused(refused));
                    }
                    Answer::Refused(refused) => (last, is_answered) = (Some(refused), true),
                    Answer::End(_) | Answer::Foreign(_) => {}
                }
            }
            if !is_answered && start.elapsed() < self.options.deadline {
                self.explain_silence(collection, partition, &call).await?;
            }
            tokio::time::sleep(PAUSE.min(left)).await;
        }
    }

    /// Fails if a request got no reply because it is forbidden, or because its partition does not exist.
    async fn explain_silence(
        &self,
        collection: &CollectionName,
        partition: Partition,
        call: &Call,
    ) -> Result<()> {
        if let Some(forbidden) = self.permissions.current_refusal(Action::Query, &call.key).await {
            return Err(ClientError::Refused(forbidden));
        }
        match tokio::time::timeout(self.options.attempt, self.meta(collection)).await {
            Ok(Err(refused @ ClientError::Refused(_))) => Err(refused),
            Ok(Ok(meta)) if partition.0 >= meta.partitions => {
                let message = format!("collection {collection} has no partition {partition}");
                Err(ClientError::Refused(Refusal::new(Code::NoCollection, message)))
            }
            _ => Ok(()),
        }
    }
}
