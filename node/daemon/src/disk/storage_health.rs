//! Checks the health of the storage layers every `storage.health_interval`, and updates the metrics.

use std::sync::Arc;

use metrics::{counter, gauge};
use odgm_storage::composite::{Health, LayerMetrics, Status};
use tokio::time::MissedTickBehavior;

use crate::directory::stores::Stores;
use crate::member::Member;

/// Checks until the node stops.
pub(crate) async fn watch(member: Arc<Member>, stores: Arc<Stores>) {
    let mut checks = tokio::time::interval(member.config.storage.health_interval.duration());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while member.stop.run_until_cancelled(checks.tick()).await.is_some() {
        let checked = stores.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || checked.check()).await {
            tracing::error!(%error, "failed to check storage health");
        }
        update_metrics(&stores);
    }
}

/// Logs the layers whose status has changed, after a check or a failed storage call.
pub(crate) fn log_changes(before: &Health, now: &Health) {
    let layers = [
        ("log", &before.log, &now.log),
        ("snapshot", &before.snapshot, &now.snapshot),
        ("data", &before.data, &now.data),
    ];
    for (layer, before, now) in layers {
        if before == now {
            continue;
        }
        match now {
            Status::Healthy => tracing::info!(layer, "healthy again"),
            Status::Degraded { reason } => tracing::warn!(layer, reason, "degraded"),
            Status::Unhealthy { error } => tracing::error!(layer, error, "unhealthy"),
        }
    }
}

fn update_metrics(stores: &Stores) {
    let storage = &stores.storage;
    let (health, sums) = (storage.health(), storage.metrics());
    let layers = [
        ("log", &health.log, sums.log),
        ("snapshot", &health.snapshot, sums.snapshot),
        ("data", &health.data, sums.data),
    ];
    for (layer, status, sum) in layers {
        let LayerMetrics { operations, errors, bytes_read, bytes_written, latency } = sum;
        counter!("odgm_storage_operations_total", "layer" => layer).absolute(operations);
        counter!("odgm_storage_errors_total", "layer" => layer).absolute(errors);
        counter!("odgm_storage_read_bytes_total", "layer" => layer).absolute(bytes_read);
        counter!("odgm_storage_written_bytes_total", "layer" => layer).absolute(bytes_written);
        gauge!("odgm_storage_seconds_total", "layer" => layer).set(latency.as_secs_f64());
        gauge!("odgm_storage_healthy", "layer" => layer).set(u8::from(*status == Status::Healthy));
    }
    counter!("odgm_snapshots_created_total").absolute(sums.snapshots_created);
    counter!("odgm_snapshots_restored_total").absolute(sums.snapshots_restored);
    counter!("odgm_log_compactions_total").absolute(sums.log_compactions);
    gauge!("odgm_undismissed_losses").set(stores.losses.groups().len() as f64);
    gauge!("odgm_log_disk_bytes").set(stores.log.disk_bytes() as f64);
}
