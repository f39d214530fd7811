//! The metrics of the object shards. Each name is defined once, here.

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::{Plane, Refusal};

use super::write_counts::{CollectionCounts, WriteResult, reason_of, refusing_setting};

/// Requests completed, by collection, plane (`data`, `cmd`, `near`, `ev`) and `code` (`OK` or the error
/// code).
pub const REQUESTS: &str = "odgm_requests_total";
/// Requests that took longer than the threshold of the node.
pub const SLOW_REQUESTS: &str = "odgm_slow_requests_total";
/// Batches accepted, by collection. Their requests also count in [`REQUESTS`].
pub const BATCHES: &str = "odgm_batches_total";
/// Plain puts and deletes accepted, by collection.
pub const SAMPLES: &str = "odgm_samples_total";
/// Plain puts and deletes rejected or lost, by collection and `code`.
pub const SAMPLES_REFUSED: &str = "odgm_samples_refused_total";
/// Captured samples stored, by collection.
pub const CAPTURED: &str = "odgm_capture_stored_total";
/// Captured samples that were not stored, by collection and `reason`.
pub const CAPTURE_DROPPED: &str = "odgm_capture_dropped_total";
/// Events published, by collection. Events without subscribers are counted but not sent.
pub const EVENTS: &str = "odgm_events_total";
/// Events lost because the session was closed or the history no longer retained them, by collection.
pub const EVENTS_DROPPED: &str = "odgm_events_dropped_total";
/// Keys streamed by lists, by collection.
pub const LISTED: &str = "odgm_listed_keys_total";
/// Changes streamed by replays, by collection.
pub const REPLAYED: &str = "odgm_replayed_events_total";
/// 1 while this replica is serving, by collection and partition.
pub const SERVING: &str = "odgm_shard_serving";
/// Time from a command's arrival to its reply, by collection.
pub const COMMAND_SECONDS: &str = "odgm_command_seconds";
/// Time from a read's arrival to its reply, by collection.
pub const READ_SECONDS: &str = "odgm_read_seconds";
/// Time from the arrival of a list at a partition to its last reply, by collection.
pub const LIST_SECONDS: &str = "odgm_list_seconds";

/// The metric handles of one shard, looked up once.
#[derive(Debug)]
pub(crate) struct ShardMetrics {
    collection: String,
    counts: CollectionCounts,
    pub(crate) batches: Counter,
    pub(crate) samples: Counter,
    pub(crate) events: Counter,
    pub(crate) events_dropped: Counter,
    pub(crate) listed: Counter,
    pub(crate) replayed: Counter,
    pub(crate) serving: Gauge,
    pub(crate) command_seconds: Histogram,
    pub(crate) read_seconds: Histogram,
    pub(crate) list_seconds: Histogram,
    pub(crate) commands_ok: Counter,
    reads_ok: Counter,
    near_ok: Counter,
    events_ok: Counter,
}

impl ShardMetrics {
    pub(super) fn new(counts: CollectionCounts, partition: Partition) -> Self {
        let collection = counts.collection.as_str().to_owned();
        let ok = |plane: Plane| counter!(REQUESTS, "collection" => collection.clone(), "plane" => plane.name(), "code" => "OK");
        ShardMetrics {
            batches: counter!(BATCHES, "collection" => collection.clone()),
            samples: counter!(SAMPLES, "collection" => collection.clone()),
            events: counter!(EVENTS, "collection" => collection.clone()),
            events_dropped: counter!(EVENTS_DROPPED, "collection" => collection.clone()),
            listed: counter!(LISTED, "collection" => collection.clone()),
            replayed: counter!(REPLAYED, "collection" => collection.clone()),
            serving: gauge!(SERVING, "collection" => collection.clone(), "partition" => partition.to_string()),
            command_seconds: histogram!(COMMAND_SECONDS, "collection" => collection.clone()),
            read_seconds: histogram!(READ_SECONDS, "collection" => collection.clone()),
            list_seconds: histogram!(LIST_SECONDS, "collection" => collection.clone()),
            commands_ok: ok(Plane::Command),
            reads_ok: ok(Plane::Data),
            near_ok: ok(Plane::Near),
            events_ok: ok(Plane::Event),
            collection,
            counts,
        }
    }

    /// Returns the counter of successful reads on a plane.
    pub(crate) fn reads_ok(&self, plane: Plane) -> &Counter {
        match plane {
            Plane::Near => &self.near_ok,
            Plane::Event => &self.events_ok,
            Plane::Data | Plane::Command => &self.reads_ok,
        }
    }

    /// Counts a rejected request.
    pub(crate) fn refused(&self, plane: &'static str, code: &'static str) {
        counter!(REQUESTS, "collection" => self.collection.clone(), "plane" => plane, "code" => code)
            .increment(1);
    }

    /// Counts a rejected command if its collection rejects writes. Other rejections concern only their callers.
    pub(crate) fn command_refused(&self, refused: &Refusal) {
        if let Some(reason) = refusing_setting(refused) {
            self.counts.add(WriteResult::Refused(reason), 1);
        }
    }

    /// Counts samples that a series has dropped because their times are impossible.
    pub(crate) fn invalid_times(&self, samples: usize) {
        const REASON: &str = "invalid_time";
        if samples > 0 {
            counter!(CAPTURE_DROPPED, "collection" => self.collection.clone(), "reason" => REASON)
                .increment(samples as u64);
            self.counts.add(WriteResult::Dropped(REASON), samples);
        }
    }

    /// Counts a rejected plain put or delete. Its sender gets no reply.
    pub(crate) fn sample_refused(&self, refused: &Refusal) {
        counter!(SAMPLES_REFUSED, "collection" => self.collection.clone(), "code" => refused.code.name())
            .increment(1);
        self.counts.add(WriteResult::Refused(reason_of(refused)), 1);
    }
}
