//! The labels and the help text of every metric, from which `docs/reference/metrics.md` is generated.

/// The names and help texts.
pub const CATALOG: &[(&str, &str)] = &{
    let mut catalog = [("", ""); METRICS.len()];
    let mut index = 0;
    while index < METRICS.len() {
        let (name, _, help) = METRICS[index];
        catalog[index] = (name, help);
        index += 1;
    }
    catalog
};

/// The names, labels and help texts.
pub const METRICS: &[(&str, &str, &str)] = &[
    (
        "odgm_requests_total",
        "collection, plane, code",
        "Requests that this node completed, by plane and result code",
    ),
    (
        "odgm_request_panics_total",
        "",
        "Requests that were refused because the node panicked while processing them",
    ),
    (
        "odgm_batches_total",
        "collection",
        "Batches that were accepted. Their requests are also counted one by one",
    ),
    ("odgm_samples_total", "collection", "Plain puts and deletes that were stored"),
    (
        "odgm_samples_refused_total",
        "collection, code",
        "Plain puts and deletes that were refused or lost, by code",
    ),
    (
        "odgm_sync_lag_seconds",
        "collection, objects",
        "Time since a configured sync last found both sides equal, or since it started",
    ),
    (
        "odgm_outgoing_mirror_lag_seconds",
        "collection, objects, target",
        "Lag of a configured mirror, or the time since it started",
    ),
    ("odgm_sync_conflicts_total", "collection, objects", "Changes that lost a conflict in a configured sync"),
    ("odgm_capture_stored_total", "collection", "Captured samples that were stored"),
    ("odgm_capture_dropped_total", "collection, reason", "Captured samples that were not stored, by reason"),
    (
        "odgm_recently_refused_writes",
        "collection, reason",
        "Writes of the last minute that a setting of the collection refused, and plain puts and deletes that were lost",
    ),
    (
        "odgm_quota_limit",
        "collection, resource",
        "Quota of the collection: objects, bytes or writes_per_second",
    ),
    (
        "odgm_quota_used_ratio",
        "collection, resource",
        "Used part of its share of the quota in the fullest partition that this node serves",
    ),
    ("odgm_locks_held", "collection", "Held locks in the partitions that this node serves"),
    (
        "odgm_lock_waiters",
        "collection",
        "Callers that wait for a lock in the partitions that this node serves",
    ),
    (
        "odgm_queue_items",
        "collection, state",
        "Items in the queues that this node serves: ready, claimed, delayed or failed",
    ),
    (
        "odgm_queue_oldest_timestamp_seconds",
        "collection",
        "Unix time at which the oldest ready item in the queues that this node serves was written",
    ),
    ("odgm_census_partial", "collection", "1 if the search for locks and queue items reached its limit"),
    (
        "odgm_mirror_lag_seconds",
        "collection",
        "Greatest lag of the mirrors into the collection, or the time since the last report during a first copy",
    ),
    (
        "odgm_sync_command_lag_seconds",
        "collection",
        "Greatest lag of the syncs of the collection that run as commands",
    ),
    (
        "odgm_fleet_robots",
        "state",
        "Robots that have reported to this cluster, by the worst state of their syncs and mirrors",
    ),
    (
        "odgm_fleet_lag_seconds",
        "robot, id",
        "Greatest lag of a robot's syncs and mirrors, or the time since the last report during a first copy",
    ),
    (
        "odgm_fleet_last_contact_seconds",
        "robot, id",
        "Longest time since one of a robot's syncs and mirrors last reported",
    ),
    ("odgm_fleet_clock_error_seconds", "robot, id", "How far a robot's clock was ahead at its last report"),
    ("odgm_fleet_refused_keys", "robot, id", "Keys of a robot that either side refuses"),
    ("odgm_fleet_conflicts", "robot, id", "Conflicts that are listed on a robot"),
    (
        "odgm_fleet_problems",
        "robot, id",
        "Syncs and mirrors of a robot that report a problem or refused keys",
    ),
    (
        "odgm_backup_timestamp_seconds",
        "collection",
        "Unix time at which the last backup of the collection was completed",
    ),
    ("odgm_slow_requests_total", "", "Requests that took longer than limits.slow_request"),
    ("odgm_events_total", "collection", "Events that were published, or that had no subscriber"),
    ("odgm_events_dropped_total", "collection", "Events that could not be published"),
    ("odgm_listed_keys_total", "collection", "Keys that lists returned"),
    ("odgm_replayed_events_total", "collection", "Changes that replays returned"),
    ("odgm_command_seconds", "collection", "Time from the arrival of a successful command to its reply"),
    ("odgm_read_seconds", "collection", "Time from the arrival of a read of one key to its reply"),
    ("odgm_list_seconds", "collection", "Time from the arrival of a list at a partition to its last reply"),
    ("odgm_inflight_bytes", "", "Bytes of the requests in progress"),
    ("odgm_sessions", "", "Connections to the client port, including those of other nodes"),
    ("odgm_collection_objects", "collection", "Objects in the partitions that this node serves"),
    (
        "odgm_collection_bytes",
        "collection",
        "Bytes that count against the quota in the partitions that this node serves",
    ),
    (
        "odgm_collection_disk_bytes",
        "collection",
        "Disk space of the data of all replicas on this node, without the log and snapshots",
    ),
    ("odgm_partitions", "collection", "Partitions of the collection"),
    ("odgm_partitions_leaderless", "collection", "Partitions that no node serves, as seen by this node"),
    ("odgm_shard_serving", "collection, partition", "1 while this node serves the partition"),
    (
        "odgm_replica_lag_entries",
        "collection, peer",
        "Most log entries that a replica on the peer lacks, among the partitions that this node leads",
    ),
    (
        "odgm_elections_total",
        "",
        "Elections that replicas on this node have won, including planned transfers",
    ),
    ("odgm_problems", "state", "Problems of the cluster and of this node, by the state that they cause"),
    ("odgm_ready", "", "1 while this node is ready"),
    ("odgm_upgrade_pending", "", "1 while all nodes are upgraded, but the upgrade is not finalized"),
    (
        "odgm_nodes",
        "state",
        "Members of the cluster that this node reaches, including itself, and those that it does not",
    ),
    (
        "odgm_cluster_has_majority",
        "",
        "1 while this node reaches a majority of the replicas of the system shard",
    ),
    (
        "odgm_tolerated_failures",
        "",
        "How many more nodes may fail while all replicated partitions keep serving. Take the minimum over the nodes",
    ),
    (
        "odgm_peer_round_trip_seconds",
        "peer",
        "Round trip of a message to another node, measured every second",
    ),
    ("odgm_consistency_checks_total", "result", "Comparisons of the replicas of a shard, by result"),
    ("odgm_shards_inconsistent", "", "Shards on this node whose replicas differed in their last comparison"),
    ("odgm_replicas_quarantined", "", "Replicas on this node that differ from the majority and do not serve"),
    (
        "odgm_replica_rebuilds_total",
        "",
        "Replicas that were rebuilt because they were damaged or differed from the majority",
    ),
    (
        "odgm_replicas_damaged",
        "",
        "Replicas on this node that have failed or cannot be read, and are not rebuilt yet",
    ),
    ("odgm_client_backlog_bytes", "", "The part of `zenoh.backlog_bytes` that slow clients use"),
    ("odgm_slow_clients_total", "", "Clients that were disconnected because that budget was used up"),
    (
        "odgm_renewed_connections_total",
        "",
        "Connections of the client port that were closed to free the ids of their keys",
    ),
    (
        "odgm_silent_links_total",
        "",
        "Connections to other nodes that were reopened because they carried no replies",
    ),
    (
        "odgm_log_lines_dropped_total",
        "",
        "Log lines that were dropped because stderr did not accept them in time",
    ),
    ("odgm_log_sync_seconds", "", "Time from appending Raft log entries until they are durable on this node"),
    ("odgm_log_disk_bytes", "", "Disk space of the log"),
    ("odgm_log_compactions_total", "", "Compactions of the log"),
    ("odgm_snapshots_created_total", "", "Snapshots that were written"),
    ("odgm_snapshots_restored_total", "", "Snapshots that were installed"),
    ("odgm_storage_healthy", "layer", "1 while the storage layer is healthy"),
    ("odgm_storage_operations_total", "layer", "Calls to the storage layer"),
    ("odgm_storage_errors_total", "layer", "Calls to the storage layer that failed"),
    ("odgm_storage_read_bytes_total", "layer", "Bytes that were read from the storage layer"),
    ("odgm_storage_written_bytes_total", "layer", "Bytes that were written to the storage layer"),
    ("odgm_storage_seconds_total", "layer", "Time spent in calls to the storage layer"),
    (
        "odgm_memory_collections_bytes",
        "",
        "Memory that the collections in memory use, including their history",
    ),
    (
        "odgm_memory_collections_limit_bytes",
        "",
        "Memory that the collections in memory share (storage.memory_bytes)",
    ),
    ("odgm_undismissed_losses", "", "Salvages that have lost data, until `odgm cluster losses --dismiss`"),
    ("odgm_disk_free_bytes", "", "Free space on the disk of the data directory"),
    ("odgm_disk_kept_bytes", "", "Free space that the node reserves. Below it, only deletes are accepted"),
    ("odgm_disk_total_bytes", "", "Size of the disk of the data directory"),
    ("odgm_disk_free_inodes", "", "Free inodes on the disk of the data directory"),
    ("odgm_disk_kept_inodes", "", "Free inodes that the node reserves"),
    ("odgm_disk_total_inodes", "", "Inodes of the disk of the data directory"),
    ("odgm_disk_read_only", "", "1 while the disk is nearly full and only deletes are accepted"),
    ("odgm_disk_shortage", "resource", "1 for the resource of the disk that is exhausted"),
    ("odgm_access_problems", "", "Errors in the last reload of users, roles and certificates"),
    ("odgm_failed_logins_total", "", "Logins at the client port that failed"),
    ("odgm_failed_tls_handshakes_total", "", "TLS handshakes at the client port that failed"),
    ("odgm_http_failed_logins_total", "", "Logins at the HTTP port that failed"),
    (
        "odgm_certificate_expiry_timestamp_seconds",
        "",
        "Unix time at which the certificate of the client port expires",
    ),
    (
        "odgm_http_certificate_expiry_timestamp_seconds",
        "",
        "Unix time at which the certificate of the HTTP port expires",
    ),
    ("odgm_http_open", "kind", "Connections to the HTTP port, by the limit that they count against"),
    ("odgm_http_refused_total", "limit", "HTTP requests that were refused because a limit was reached"),
    ("odgm_http_requests_total", "route, method, status", "HTTP requests that were answered"),
    ("odgm_http_connections_total", "", "Connections that the HTTP port accepted"),
    ("odgm_http_event_streams_total", "", "Event streams that were opened over HTTP"),
    ("odgm_http_events_total", "", "Changes that were sent to HTTP event streams"),
    ("process_cpu_seconds_total", "", "Processor time of the process, in user and system mode"),
    ("process_start_time_seconds", "", "Unix time at which the process started"),
    ("process_threads", "", "Threads of the process"),
    ("process_open_fds", "", "Open file descriptors"),
    ("process_max_fds", "", "Limit of open file descriptors"),
    ("process_virtual_memory_bytes", "", "Virtual memory of the process"),
    ("process_resident_memory_bytes", "", "Resident memory of the process"),
];
