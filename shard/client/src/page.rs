//! The pages of a list. Each page is a consistent view of one partition, and its END record confirms that it
//! is complete.

use std::time::Instant;

use odgm_shard_protocol::model::{Aggregates, Filter};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration_text, hex_16};
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::reply::{Answer, End, decode};
use odgm_shard_protocol::protocol::{Effect, Plane, Refusal};
use odgm_transport::session::Call;

use super::error::invalid;
use super::permissions::Action;
use super::watch::unpack;
use super::{ClientError, Consistency, Found, GridClient, Result, wire};

/// The selection of keys to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selected {
    /// The collection.
    pub collection: CollectionName,
    /// The object and entry chunks in zenoh's syntax, such as `*` or `alice/**`.
    pub pattern: String,
    /// The partition to list; with `None`, all partitions in turn.
    pub partition: Option<Partition>,
    /// Whether to return values as well as keys.
    pub values: bool,
    /// The read consistency.
    pub consistency: Consistency,
    /// Number of keys per page.
    pub page: usize,
    /// An index query, which restricts the list to the matching objects, in index order across all partitions.
    pub find: Option<Find>,
}

/// An index query for a value or a range. Values are JSON scalars or plain text.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Find {
    /// The name of the index.
    pub index: String,
    /// The exact value to match.
    pub eq: Option<String>,
    /// The inclusive lower bound.
    pub ge: Option<String>,
    /// The exclusive upper bound.
    pub lt: Option<String>,
}

/// A key in a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The key.
    pub key: ObjectKey,
    /// The value (empty if only keys were requested) and its metadata.
    pub found: Found,
}

/// Consecutive keys of a list that belong to one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The partition that the page belongs to.
    pub partition: Partition,
    /// The partition revision that the page reflects.
    pub revision: u64,
    /// The collection's incarnation, in hexadecimal.
    pub incarnation: String,
    /// The keys.
    pub objects: Vec<Listed>,
}

/// The outcome of one request for a page.
#[expect(clippy::large_enum_variant, reason = "returned and unpacked at once")]
enum Attempt {
    Complete(Vec<Listed>, End),
    /// The values exceeded the client's buffer after this number of keys.
    Overflowed {
        fitting: usize,
    },
    Refused(Refusal),
    Nothing,
}

/// Requests the pages of one list.
#[derive(Debug, Clone)]
pub(super) struct Pages {
    pub(super) client: GridClient,
    pub(super) selected: Selected,
    pub(super) filter: Filter,
    pub(super) aggregates: Aggregates,
}

impl Pages {
    pub(super) fn new(client: GridClient, selected: Selected) -> Self {
        Pages { client, selected, filter: Filter::default(), aggregates: Aggregates::default() }
    }

    /// Returns whether the node parses values, for a filter or an aggregate.
    pub(super) fn evaluates(&self) -> bool {
        !self.filter.is_empty() || !self.aggregates.is_empty()
    }

    /// Fails with `WRONG_PARTITION` if a list of all partitions, which began with `partitions`, has reached
    /// another layout.
    pub(super) fn check_layout(&self, end: &End, partitions: u32) -> Result<()> {
        if self.selected.partition.is_none() && end.partitions != partitions {
            return Err(ClientError::Refused(former_partition(end.partitions)));
        }
        Ok(())
    }

    /// Fetches up to `limit` keys after `cursor`.
    pub(super) async fn fetch(
        &self,
        partition: Partition,
        cursor: Option<&str>,
        limit: usize,
        parameters: &[(&str, &str)],
    ) -> Result<(Vec<Listed>, End)> {
        let limit = limit.max(1).to_string();
        let mut given = [parameters, &[("limit", limit.as_str())]].concat();
        given.extend((!self.selected.values).then_some(("keys", "1")));
        self.request(partition, cursor, &given).await
    }

    /// Retries the request until a complete page arrives.
    pub(super) async fn request(
        &self,
        partition: Partition,
        cursor: Option<&str>,
        parameters: &[(&str, &str)],
    ) -> Result<(Vec<Listed>, End)> {
        let client = &self.client;
        let Selected { collection, pattern, consistency, find, .. } = &self.selected;
        let mut given = parameters.to_vec();
        given.push(("end", "1"));
        given.extend(cursor.map(|cursor| ("cursor", cursor)));
        given.extend(consistency.parameter());
        let (filter, timeout) =
            (self.filter.to_string(), duration_text(client.options.deadline.min(MAX_TIMEOUT)));
        given.extend((!self.filter.is_empty()).then_some(("where", filter.as_str())));
        given.extend(self.aggregates.parameters().map(|(name, pointer)| (name, pointer.as_str())));
        // The node ends such a page after half of the timeout, so that it arrives before the deadline.
        given.extend(self.evaluates().then_some(("timeout", timeout.as_str())));
        if let Some(Find { index, eq, ge, lt }) = find {
            given.push(("index", index));
            let bounds = [("eq", eq), ("ge", ge), ("lt", lt)];
            given.extend(bounds.into_iter().filter_map(|(name, bound)| Some((name, bound.as_deref()?))));
        }
        let key =
            client.options.keys.matching(Plane::Data, collection, partition, pattern).map_err(invalid)?;
        let mut call = Call { many: true, ..client.call(key, &given) };
        let start = Instant::now();
        let deadline = start + client.options.deadline;
        let mut last: Option<Refusal> = None;
        let mut no_collection = 0;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ClientError::Unknown { waited: start.elapsed(), last, rid: None });
            }
            // A page may take until the deadline; only a query that ends without a result is worth retrying.
            call.timeout = left;
            let key = call.key.clone();
            match self.attempt(call.clone()).await? {
                Attempt::Overflowed { fitting } => {
                    client.shorten(&mut call, fitting)?;
                    continue;
                }
                Attempt::Complete(objects, end) => {
                    // While a collection switches to new partitions, the old ones may still reply.
                    let is_known =
                        client.known_partitions(collection).is_none_or(|known| known == end.partitions);
                    if is_known || client.meta(collection).await?.partitions == end.partitions {
                        return Ok((objects, end));
                    }
                }
                Attempt::Refused(refused)
                    if refused.code.retry() || refused.code.applied() == Effect::Unknown =>
                {
                    last = Some(refused)
                }
                Attempt::Refused(refused) => return Err(ClientError::Refused(refused)),
                Attempt::Nothing => {
                    if let Some(forbidden) = client.permissions.current_refusal(Action::Query, &key).await {
                        return Err(ClientError::Refused(forbidden));
                    }
                    match client.meta(collection).await {
                        Ok(meta) if partition.0 >= meta.partitions => {
                            return Err(ClientError::Refused(former_partition(meta.partitions)));
                        }
                        Err(refused @ ClientError::Refused(_)) if no_collection > 0 => return Err(refused),
                        Err(ClientError::Refused(_)) => no_collection += 1,
                        _ => {}
                    }
                }
            }
            tokio::time::sleep(std::time::Duration::from_millis(50).min(left)).await;
        }
    }

    async fn attempt(&self, call: Call) -> Result<Attempt> {
        let has = |flag| call.parameters.split(';').any(|parameter| parameter == flag);
        let (count_only, is_packed) = (has("count=1"), has("pack=1"));
        let mut replies = self.client.session.call(call)?;
        let (mut objects, mut refusal, mut bytes) = (Vec::new(), None, 0);
        while let Some(reply) = replies.next().await {
            let answer = decode(reply);
            if let Answer::Sample(sample) = &answer {
                bytes += sample.size();
                if bytes > self.client.buffer_bytes && !objects.is_empty() {
                    return Ok(Attempt::Overflowed { fitting: objects.len() });
                }
            }
            if let Answer::End(end) = &answer {
                // An old and a new partition with the same number may both be replying.
                let incarnation = hex_16(&end.incarnation);
                objects.retain(|listed: &Listed| Some(listed.found.incarnation) == incarnation);
            }
            match answer {
                Answer::Sample(sample) if is_packed => {
                    let keys = unpack(&self.client.options.keys, Plane::Data, &sample)?;
                    objects.extend(keys.map(|event| Listed { key: event.key, found: event.found }));
                }
                Answer::Sample(sample) => {
                    let (_, key) = wire::key(&self.client.options.keys, Plane::Data, &sample)?;
                    objects.push(Listed { key, found: Found::read(sample)? });
                }
                Answer::End(end) if count_only || end.count == objects.len() as u64 => {
                    return Ok(Attempt::Complete(objects, end));
                }
                Answer::End(end) => {
                    let message = format!("received {} keys, but END counts {}", objects.len(), end.count);
                    return Err(ClientError::Malformed(message));
                }
                Answer::Refused(refused) => refusal = Some(refused),
                Answer::Foreign(_) => {}
            }
        }
        Ok(refusal.map_or(Attempt::Nothing, Attempt::Refused))
    }
}
