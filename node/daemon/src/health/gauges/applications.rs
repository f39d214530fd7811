//! The metrics of applications. No label names an object or a partition, so their number depends only on the collections.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::gauge;
use odgm_shard_protocol::quantity::Size;
use odgm_shard_server::state::census::Census;

use crate::health::snapshot::NodeSnapshot;
use crate::reports::applications::Inventory;

pub(super) fn set_from_snapshot(node: &NodeSnapshot) {
    for (name, collection) in &node.records.collections {
        let limits = &collection.record.spec.limits;
        let quotas = [
            ("objects", limits.objects),
            // A series that drops its oldest samples is always at its limit.
            (
                "bytes",
                limits
                    .bytes
                    .map(Size::bytes)
                    .filter(|_| !collection.record.capture.iter().any(|it| it.drop_oldest)),
            ),
            ("writes_per_second", limits.writes_per_second),
        ];
        for (resource, limit) in quotas.into_iter().filter_map(|(resource, limit)| Some((resource, limit?))) {
            gauge!("odgm_quota_limit", "collection" => name.to_string(), "resource" => resource)
                .set(limit as f64);
        }
        if let Some(backup) = collection.record.backup {
            gauge!("odgm_backup_timestamp_seconds", "collection" => name.to_string())
                .set(Duration::from_millis(backup.unix_ms));
        }
    }
    for (name, writes) in node.recent_writes() {
        for (reason, count) in &writes.refused {
            gauge!("odgm_recently_refused_writes", "collection" => name.to_string(), "reason" => reason.clone()).set(*count as f64);
        }
    }
}

pub(super) fn set_from_inventory(inventory: &Inventory) {
    for (name, Census { locks, queue }) in &inventory.collections {
        let labels = [("collection", name.to_string())];
        gauge!("odgm_locks_held", &labels).set(locks.held as f64);
        gauge!("odgm_lock_waiters", &labels).set(locks.waiting as f64);
        gauge!("odgm_census_partial", &labels).set(u8::from(locks.is_partial || queue.is_partial));
        let items = [
            ("ready", queue.ready),
            ("claimed", queue.claimed),
            ("delayed", queue.delayed),
            ("failed", queue.failed),
        ];
        for (state, count) in items.into_iter().filter(|_| queue.is_used) {
            gauge!("odgm_queue_items", "collection" => name.to_string(), "state" => state).set(count as f64);
        }
        if let Some(unix_ms) = queue.oldest_unix_ms {
            gauge!("odgm_queue_oldest_timestamp_seconds", &labels).set(Duration::from_millis(unix_ms));
        }
    }
    let mut lags = BTreeMap::<_, u64>::new();
    for mirror in &inventory.mirrors {
        let name = if mirror.is_sync { "odgm_sync_command_lag_seconds" } else { "odgm_mirror_lag_seconds" };
        let worst = lags.entry((name, &mirror.collection)).or_default();
        *worst = mirror.lag_ms.unwrap_or(mirror.age_ms).max(*worst);
    }
    for ((name, collection), lag_ms) in lags {
        gauge!(name, "collection" => collection.clone()).set(Duration::from_millis(lag_ms));
    }
}
