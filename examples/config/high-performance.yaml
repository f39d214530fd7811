# Tuned for throughput on fast disks with ample memory: large segments and caches, and cheap snapshots.
# Durability is the same as with the defaults: every acknowledged write is synced.
#
#   odgm start --config examples/config/high-performance.yaml
storage:
  log:
    backend: append_log
    sync: batch               # one fdatasync for all pending writes; an idle log syncs each write immediately
    segment_bytes: 256MiB     # new segments are prepared less often; segments are reused
  snapshot:
    backend: compressed_file
    compression: lz4          # about four times as fast as zstd, with about half of its space savings
    retain: { strategy: latest, count: 2 }
  data:
    backend: fjall
    cache_bytes: 1GiB         # block cache, shared by all shards
    write_buffer_bytes: 1GiB  # fewer, larger flushes
limits:
  inflight_bytes: 256MiB      # total size of the requests in flight before the node replies BUSY
