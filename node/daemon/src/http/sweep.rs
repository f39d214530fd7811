//! Requests the first pages of many partitions with one query, if they are certain to be small.
//!
//! zenoh compares each query with every queryable, so one query per partition takes quadratic time.

use std::collections::HashMap;
use std::time::Duration;

use odgm_shard_client::Listed;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::End;
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration};
use tokio::sync::OwnedSemaphorePermit;

use super::site::Site;
use super::target::{Objects, Parameters};

/// Fewer partitions are requested one after another.
const MIN_PARTITIONS: u32 = 32;
/// Maximum number of keys in a sweep.
const MAX_KEYS: u32 = 4096;
/// Limits the time for which a sweep competes with other lists, or waits for a stalled node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The pages that have arrived and are not sent yet.
pub(super) struct Sweep {
    pages: HashMap<Partition, (Vec<Listed>, End)>,
    _permit: OwnedSemaphorePermit,
}

impl Sweep {
    /// Returns `None` if the list is not suitable, or the query failed.
    pub(super) async fn run(
        site: &Site,
        objects: &Objects,
        partitions: u32,
        parameters: &Parameters,
    ) -> Option<Self> {
        let timeout = timeout_if_suitable(partitions, parameters)?;
        let permit = site.sweeps.clone().try_acquire_owned().ok()?;
        let layout = (&objects.collection, partitions);
        let pages = site.client.sweep_raw(layout, &objects.pattern, parameters, timeout).await.ok()?;
        Some(Sweep { pages, _permit: permit })
    }

    pub(super) fn take(&mut self, partition: Partition) -> Option<(Vec<Listed>, End)> {
        self.pages.remove(&partition)
    }
}

fn timeout_if_suitable(partitions: u32, parameters: &Parameters) -> Option<Duration> {
    let is_set = |flag| parameters.get(flag).is_some_and(|value| value == "1");
    let limit = parameters.get("limit").and_then(|limit| limit.parse::<u32>().ok());
    let own: &[&str] = if is_set("count") {
        // With a filter, the shorter timeout would end the count early.
        &["count"]
    } else if is_set("keys") && limit?.saturating_mul(partitions) <= MAX_KEYS {
        &["keys", "where"]
    } else {
        return None;
    };
    let is_known = |name: &str| own.contains(&name) || ["limit", "cons", "timeout"].contains(&name);
    let timeout = parameters.get("timeout").map_or(Some(TIMEOUT), |text| duration(text))?;
    (partitions >= MIN_PARTITIONS && timeout <= MAX_TIMEOUT && parameters.keys().all(|name| is_known(name)))
        .then_some(timeout.min(TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_results_of_many_partitions_are_swept() {
        let seconds = |partitions, query: &str| {
            let pairs = query.split(';').filter_map(|pair| pair.split_once('='));
            let parameters = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            timeout_if_suitable(partitions, &parameters).map(|timeout| timeout.as_secs())
        };
        assert_eq!(seconds(1024, "keys=1;limit=4;where=[];timeout=10s"), Some(2));
        assert_eq!(seconds(1024, "count=1;timeout=1s"), Some(1));
        assert_eq!(seconds(4, "count=1"), None);
        assert_eq!(seconds(1024, "count=1;timeout=2h"), None);
        for query in ["limit=1", "keys=1", "keys=1;limit=5", "count=1;where=[]", "count=1;timeout=x"] {
            assert_eq!(seconds(1024, query), None, "{query}");
        }
    }
}
