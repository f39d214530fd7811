//! Replays of the retained changes of a partition, and the history of a key.

use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Code, End, PartitionChunk, Plane, quiet};
use odgm_transport::session::{Call, Replies};

use super::error::invalid;
use super::{Collection, Event, GridClient, Place, Result};

impl Collection<'_> {
    /// Returns the retained changes of a key, oldest first. [`Found::committed`](super::Found::committed) is
    /// the time of each.
    ///
    /// # Errors
    /// As [`GridClient::history`].
    pub async fn history(&self, key: &str) -> Result<Vec<Event>> {
        let resolved = self.client.resolve(self.name(), key).await?;
        self.client.history_of(self.name(), &resolved.key.object, &resolved.pattern()).await
    }
}

impl GridClient {
    /// Returns the retained changes of a key, oldest first. The collection's `events.retain` decides how far
    /// they reach back, so a value that has not changed for a long time may have none.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the collection has no events; [`crate::ClientError::Unknown`] if no complete reply arrives.
    pub async fn history(&self, collection: &CollectionName, key: &ObjectKey) -> Result<Vec<Event>> {
        self.history_of(collection, &key.object, &key.to_string()).await
    }

    /// Returns the retained changes of those keys of an object that match a pattern.
    async fn history_of(
        &self,
        collection: &CollectionName,
        object: &ObjectId,
        pattern: &str,
    ) -> Result<Vec<Event>> {
        loop {
            let partition = self.partition(collection, object).await?;
            match self.replay(collection, partition, pattern, &[]).await {
                Ok((events, _)) => return Ok(events),
                Err(error) => {
                    // The collection may have another number of partitions now.
                    self.forget(collection);
                    let may_have_moved =
                        matches!(error.code(), Some(Code::WrongPartition | Code::NoCollection));
                    if !may_have_moved || self.partition(collection, object).await? == partition {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Returns the change at a position, or `None` if the partition does not retain it.
    ///
    /// # Errors
    /// [`crate::ClientError::Unknown`] if no complete reply arrives.
    pub async fn change_at(
        &self,
        collection: &CollectionName,
        partition: Partition,
        at: &Place,
    ) -> Result<Option<Event>> {
        let from = at.next.to_string();
        let mut parameters = vec![("from", from.as_str()), ("limit", "1")];
        parameters.extend(at.incarnation.as_deref().map(|incarnation| ("incarnation", incarnation)));
        match self.replay(collection, partition, "**", &parameters).await {
            Err(error) if matches!(error.code(), Some(Code::Compacted | Code::Unsupported)) => Ok(None),
            replayed => Ok(replayed?.0.pop().filter(|event| event.found.revision == at.next)),
        }
    }

    /// Sends a [`quiet`] request.
    pub(super) fn ask_quiet(
        &self,
        (collection, pattern): (&CollectionName, &str),
        incarnation: &str,
        from: &[u64],
    ) -> Option<Replies> {
        let key = self.options.keys.matching(Plane::Event, collection, PartitionChunk::Any, pattern).ok()?;
        let question = quiet::Question::encode(incarnation, from);
        self.session.call(Call { all: true, ..self.call(key, &[(quiet::PARAMETER, &question)]) }).ok()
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
        let call = self.call(key, &[parameters, &[("pack", "1"), ("end", "1")]].concat());
        self.page(Plane::Event, (collection, partition), call).await
    }
}
