//! The pages of a list. Each page is a consistent view of one partition, and its END record confirms that it
//! is complete.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use odgm_shard_protocol::model::series::Thinning;
use odgm_shard_protocol::model::{Aggregates, Filter, NameRange};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration_text};
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::{End, Plane, pack};
use odgm_transport::session::Call;

use super::error::invalid;
use super::{ClientError, Consistency, Found, GridClient, Result};

/// The selection of keys to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selected {
    /// The collection.
    pub collection: CollectionName,
    /// The object and entry chunks in zenoh's syntax, such as `*` or `alice/**`.
    pub pattern: String,
    /// The partition to list; with `None`, all partitions.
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

/// Requests the pages of one list.
#[derive(Debug, Clone)]
pub(super) struct Pages {
    pub(super) client: GridClient,
    pub(super) selected: Selected,
    /// The stored keys of the pattern, if that may be an own name.
    pub(super) resolved: Option<OnceLock<String>>,
    pub(super) range: NameRange,
    pub(super) thinning: Option<Thinning>,
    pub(super) last: Option<u32>,
    pub(super) is_reversed: bool,
    pub(super) undecodable: Arc<AtomicU64>,
    pub(super) filter: Filter,
    pub(super) aggregates: Aggregates,
}

impl Pages {
    pub(super) fn new(client: GridClient, selected: Selected) -> Self {
        Pages {
            client,
            selected,
            resolved: None,
            range: NameRange::default(),
            thinning: None,
            last: None,
            is_reversed: false,
            undecodable: Arc::default(),
            filter: Filter::default(),
            aggregates: Aggregates::default(),
        }
    }

    /// Resolves an own name, before the first request.
    pub(super) async fn resolve(&self) -> Result<()> {
        if let Some(resolved) = self.resolved.as_ref().filter(|resolved| resolved.get().is_none()) {
            let Selected { collection, pattern, .. } = &self.selected;
            let stored = Box::pin(self.client.locate_pattern(collection, pattern)).await?;
            resolved.get_or_init(|| stored);
        }
        Ok(())
    }

    /// Returns the pattern of the stored keys.
    pub(super) fn pattern(&self) -> &str {
        self.resolved.as_ref().and_then(OnceLock::get).unwrap_or(&self.selected.pattern)
    }

    /// Returns the key that an own name or a pattern without wildcards selects. The other partitions would refuse it.
    pub(super) fn only_key(&self) -> Option<ObjectKey> {
        self.resolved.as_ref().and_then(|_| self.pattern().parse().ok())
    }

    /// Returns whether the node parses values, for a filter or an aggregate.
    pub(super) fn evaluates(&self) -> bool {
        !self.filter.is_empty() || !self.aggregates.is_empty() || self.thinning.is_some()
    }

    /// Fails with `WRONG_PARTITION` if a list of all partitions, which began with `partitions`, has reached
    /// another layout.
    pub(super) fn check_layout(&self, end: &End, partitions: u32) -> Result<()> {
        if self.selected.partition.is_none() && self.only_key().is_none() && end.partitions != partitions {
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
        let (Selected { collection, consistency, find, .. }, pattern) = (&self.selected, self.pattern());
        let mut given = parameters.to_vec();
        given.push(("end", "1"));
        given.extend(cursor.map(|cursor| ("cursor", cursor)));
        given.extend(consistency.parameter());
        given.extend(self.is_reversed.then_some(("reverse", "1")));
        for bound in self.range.parameters() {
            given.push(bound);
        }
        let step = self.thinning.as_ref().map(|thinning| duration_text(thinning.step));
        given.extend(step.as_deref().map(|step| ("step", step)));
        given.extend(self.thinning.iter().flat_map(|thinning| &thinning.of).map(|of| ("of", of.as_str())));
        let last = self.last.filter(|_| cursor.is_none()).map(|count| count.to_string());
        given.extend(last.as_deref().map(|last| ("last", last)));
        let separator = client.known_partitioner(collection).to_string();
        given.extend((!separator.is_empty()).then_some(("partition_by", separator.as_str())));
        let (filter, timeout) =
            (self.filter.to_string(), duration_text(client.options.deadline.min(MAX_TIMEOUT)));
        given.extend((!self.filter.is_empty()).then_some(("where", filter.as_str())));
        given.extend(self.aggregates.parameters().map(|(name, pointer)| (name, pointer.as_str())));
        // The node ends such a page after half of the timeout, so that it arrives before the deadline.
        let has = |wanted: &str| given.iter().any(|(name, _)| *name == wanted);
        let needs_timeout = (self.evaluates() || has("step") || has("last")) && !has("timeout");
        let is_packable = !["pack", "tally", "count"].into_iter().any(has)
            && client.formats.load(Ordering::Relaxed) >= pack::ALL_FORMATS;
        given.extend(is_packable.then_some(pack::ALL));
        given.extend(needs_timeout.then_some(("timeout", timeout.as_str())));
        if let Some(Find { index, eq, ge, lt }) = find {
            given.push(("index", index));
            let bounds = [("eq", eq), ("ge", ge), ("lt", lt)];
            given.extend(bounds.into_iter().filter_map(|(name, bound)| Some((name, bound.as_deref()?))));
        }
        let key =
            client.options.keys.matching(Plane::Data, collection, partition, pattern).map_err(invalid)?;
        let call = Call { many: true, ..client.call(key, &given) };
        let (puts, end) = client.page(Plane::Data, (collection, partition), call).await?;
        self.undecodable.fetch_add(end.undecodable.unwrap_or(0), Ordering::Relaxed);
        Ok((puts.into_iter().map(|put| Listed { key: put.key, found: put.found }).collect(), end))
    }
}
