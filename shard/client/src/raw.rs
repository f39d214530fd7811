//! Requests whose parameters are given as text, for a gateway that translates another protocol. The nodes parse
//! the parameters, and the retry rules are those of the other requests.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::parameters::{self, MAX_TIMEOUT};
use odgm_shard_protocol::protocol::request::Body;
use odgm_shard_protocol::protocol::{End, PartitionChunk, Plane};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Sample};

use super::ask::{Question, Repeats};
use super::error::invalid;
use super::page::{Pages, Selected};
use super::{Consistency, Event, GridClient, Listed, Result, wire};

/// A request with a single reply.
#[derive(Debug, Clone)]
pub struct RawRequest {
    /// The key.
    pub key: KeyExpr<'static>,
    /// The collection that the key belongs to, if the request goes to one of its partitions.
    pub collection: Option<CollectionName>,
    /// The parameters, not encoded.
    pub parameters: BTreeMap<String, String>,
    /// The payload, encoding and attachment.
    pub body: Body,
    /// Whether the request may change something. It then gets a `rid`, unless it has one.
    pub changes: bool,
}

impl GridClient {
    /// Sends a request until its outcome is known. Its `timeout` and `wait` extend the client's timeouts.
    pub(super) async fn send_raw_once(&self, request: RawRequest) -> Result<Sample> {
        let RawRequest { key, collection, mut parameters, body, changes } = request;
        let rid = changes.then(|| parameters.entry("rid".into()).or_insert_with(wire::generated_rid).clone());
        let longer = duration(&parameters, "timeout") + duration(&parameters, "wait");
        let attempt = if collection.is_some() { self.options.attempt } else { self.options.deadline };
        let Body { payload, encoding, attachment } = body;
        let call = self.call(key, &borrowed(&parameters));
        let call = Call { payload, encoding, attachment, timeout: attempt + longer, ..call };
        let repeats = if changes { Repeats::Once } else { Repeats::Harmless };
        let client = self.with_timeouts(self.options.deadline + longer, self.options.attempt);
        client.ask(&Question { call, collection, rid, changes, repeats }).await
    }

    /// Requests one page of a list from a partition. The parameters must not include `end`.
    ///
    /// # Errors
    /// As [`Lister::next_page`](super::Lister::next_page).
    pub async fn list_raw(
        &self,
        (collection, partition): (&CollectionName, Partition),
        pattern: &str,
        parameters: &BTreeMap<String, String>,
    ) -> Result<(Vec<Listed>, End)> {
        let selected = Selected {
            collection: collection.clone(),
            pattern: pattern.to_owned(),
            partition: Some(partition),
            values: true,
            consistency: Consistency::Strongest,
            page: 0,
            find: None,
        };
        Pages::new(self.extended(parameters), selected).request(partition, None, &borrowed(parameters)).await
    }

    /// Like [`GridClient::list_raw`] for all partitions, with one query that is not retried. Returns the pages that
    /// were complete within `timeout`. All partitions reply at once, so the pages should be small.
    ///
    /// # Errors
    /// If the pattern is invalid, the query cannot be sent, or a reply is malformed.
    pub async fn sweep_raw(
        &self,
        (collection, partitions): (&CollectionName, u32),
        pattern: &str,
        parameters: &BTreeMap<String, String>,
        timeout: Duration,
    ) -> Result<HashMap<Partition, (Vec<Listed>, End)>> {
        let separator = self.known_partitioner(collection).to_string();
        let (mut given, timeout_text) = (borrowed(parameters), parameters::duration_text(timeout));
        given.retain(|(name, _)| *name != "timeout");
        given.extend([("end", "1"), ("timeout", timeout_text.as_str())]);
        given.extend((!separator.is_empty()).then_some(("partition_by", separator.as_str())));
        let key = self.options.keys.matching(Plane::Data, collection, PartitionChunk::Any, pattern);
        let call = Call { many: true, timeout, ..self.call(key.map_err(invalid)?, &given) };
        let mut pages = self.collect_partitions(partitions, call).await?;
        // While a collection switches to new partitions, the old ones may still reply.
        if self.known_partitions(collection).is_some_and(|known| known != partitions) {
            pages.clear();
        }
        Ok(pages)
    }

    /// Requests one page of a replay from a partition. The parameters must not include `end` or `pack`.
    ///
    /// # Errors
    /// As [`GridClient::history`].
    pub async fn replay_raw(
        &self,
        (collection, partition): (&CollectionName, Partition),
        pattern: &str,
        parameters: &BTreeMap<String, String>,
    ) -> Result<(Vec<Event>, End)> {
        self.extended(parameters).replay(collection, partition, pattern, &borrowed(parameters)).await
    }

    fn extended(&self, parameters: &BTreeMap<String, String>) -> GridClient {
        self.with_timeouts(self.options.deadline + duration(parameters, "timeout"), self.options.attempt)
    }
}

fn borrowed(parameters: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// An invalid duration counts as zero. The node refuses it.
fn duration(parameters: &BTreeMap<String, String>, name: &str) -> Duration {
    parameters.get(name).and_then(|text| parameters::duration(text)).unwrap_or_default().min(MAX_TIMEOUT)
}
