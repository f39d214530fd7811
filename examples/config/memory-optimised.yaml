# Keeps everything in memory and syncs nothing: for tests, caches, and data that can be recreated.
#
# A node loses all data when it stops, and restarts as a new node. In a cluster, it waits for
# `odgm node replace` and then copies the data from the other replicas. If all nodes stop, the data is lost.
# Only the node's current identity and the backend list are written to node.data_dir.
#
#   odgm start --config examples/config/memory-optimised.yaml
storage:
  log:
    backend: memory_log
    max_entries: 20000        # per shard; a quarter of this triggers a snapshot, so older entries can be purged
  snapshot:
    backend: memory_snapshot
    compression: lz4
    retain: { strategy: latest, count: 1 }
  data:
    backend: memory
    max_bytes: 64MiB          # per shard; writes beyond this limit are rejected unless they free memory
limits:
  inflight_bytes: 16MiB
