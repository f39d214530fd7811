# Prometheus rules for odgm. docs/operate/monitoring.md explains each alert. They select the jobs whose names contain
# "odgm"; the chart replaces that selector by the job and namespace of its release.
groups:
  - name: odgm
    rules:
      - alert: OdgmDown
        expr: >-
          max by (namespace, job) (up{job=~".*odgm.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No node of {{ $labels.job }} responds." }
      - alert: OdgmNoMajority
        expr: >-
          max by (namespace, job) (odgm_cluster_has_majority{job=~".*odgm.*"}) == 0
        for: 20s
        labels: { severity: critical }
        annotations: { summary: "No node of {{ $labels.job }} reaches a majority." }
      - alert: OdgmNodeAbsent
        expr: >-
          max by (namespace, job) (odgm_nodes{job=~".*odgm.*", state="absent"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $value }} nodes of {{ $labels.job }} are absent." }
      - alert: OdgmPartitionsLeaderless
        expr: >-
          min by (namespace, job, collection) (odgm_partitions_leaderless{job=~".*odgm.*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $value }} partitions of {{ $labels.collection }} are not served." }
      - alert: OdgmDiskFull
        expr: >-
          odgm_disk_read_only{job=~".*odgm.*"} == 1
        for: 20s
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }} accepts only deletes." }
      - alert: OdgmDiskFillingUp
        expr: >-
          predict_linear(odgm_disk_free_bytes{job=~".*odgm.*"}[1h], 86400) < odgm_disk_kept_bytes{job=~".*odgm.*"} and
          odgm_disk_free_bytes{job=~".*odgm.*"} / odgm_disk_total_bytes{job=~".*odgm.*"} < 0.4
        for: 30m
        labels: { severity: warning }
        annotations: { summary: "The disk of {{ $labels.instance }} will be full within a day." }
      - alert: OdgmReplicaLagging
        expr: >-
          max by (namespace, job, collection, peer) (odgm_replica_lag_entries{job=~".*odgm.*"}) > 1000
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "The replicas of {{ $labels.collection }} on {{ $labels.peer }} are behind." }
      - alert: OdgmFrequentElections
        expr: >-
          sum by (namespace, job) (increase(odgm_elections_total{job=~".*odgm.*"}[30m])) > 8 * (1 + sum by (namespace,
          job) (max by (namespace, job, collection) (odgm_partitions{job=~".*odgm.*"})))
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The leaders of {{ $labels.job }} keep changing." }
      - alert: OdgmSlowSyncs
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, instance, le)
          (rate(odgm_log_sync_seconds_bucket{job=~".*odgm.*"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "The disk of {{ $labels.instance }} syncs slowly." }
      - alert: OdgmRequestsFailing
        expr: >-
          sum by (namespace, job) (rate(odgm_requests_total{job=~".*odgm.*",
          code=~"BUSY|NOT_LEADER|READ_ONLY|UNAVAILABLE|TIMEOUT|INTERNAL"}[5m])) / sum by (namespace, job)
          (rate(odgm_requests_total{job=~".*odgm.*"}[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "More than 5% of the requests to {{ $labels.job }} fail." }
      - alert: OdgmRequestPanicked
        expr: >-
          increase(odgm_request_panics_total{job=~".*odgm.*"}[1h]) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "A request to {{ $labels.instance }} was refused because of a bug." }
      - alert: OdgmReplicasDiffer
        expr: >-
          odgm_shards_inconsistent{job=~".*odgm.*"} > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "Replicas on {{ $labels.instance }} differ." }
      - alert: OdgmCapturedSamplesDropped
        expr: >-
          sum by (namespace, job, collection, reason) (increase(odgm_capture_dropped_total{job=~".*odgm.*",reason!="standby"}[10m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Samples for {{ $labels.collection }} were dropped: {{ $labels.reason }}." }
      - alert: OdgmWritesRefused
        expr: >-
          sum by (namespace, job, collection, reason) (max_over_time(odgm_recently_refused_writes{job=~".*odgm.*"}[10m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.collection }} refused writes: {{ $labels.reason }}." }
      - alert: OdgmQuotaNearlyReached
        expr: >-
          max by (namespace, job, collection, resource) (odgm_quota_used_ratio{job=~".*odgm.*"}) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.collection }} has used more than 90% of its quota of {{ $labels.resource }}." }
      - alert: OdgmQueueItemsFailed
        expr: >-
          sum by (namespace, job, collection) (odgm_queue_items{job=~".*odgm.*", state="failed"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $value }} items of {{ $labels.collection }} are set aside." }
      - alert: OdgmMirrorLagging
        expr: >-
          max by (namespace, job, collection) (odgm_mirror_lag_seconds{job=~".*odgm.*"}) > 900
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A mirror into {{ $labels.collection }} is more than 15 minutes behind." }
      - alert: OdgmRobotLagging
        expr: >-
          max by (namespace, job, robot, id) (odgm_fleet_lag_seconds{job=~".*odgm.*"}) > 900
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Robot {{ $labels.robot }} is more than 15 minutes behind." }
      - alert: OdgmRobotHasProblems
        expr: >-
          max by (namespace, job, robot, id) (odgm_fleet_problems{job=~".*odgm.*"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Robot {{ $labels.robot }} cannot pass on all changes." }
      - alert: OdgmBackupOverdue
        expr: >-
          time() - max by (namespace, job, collection) (odgm_backup_timestamp_seconds{job=~".*odgm.*"}) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations: { summary: "The last backup of {{ $labels.collection }} is more than two days old." }
      - alert: OdgmNotHealthy
        expr: >-
          max by (namespace, job) (odgm_problems{job=~".*odgm.*"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations: { summary: "The cluster has a problem, which odgm status names." }
      - alert: OdgmAccessProblems
        expr: >-
          odgm_access_problems{job=~".*odgm.*"} > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} could not apply all users, roles or certificates." }
      - alert: OdgmCertificateExpiring
        expr: >-
          odgm_certificate_expiry_timestamp_seconds{job=~".*odgm.*"} - time() < 14 * 86400 or
          odgm_http_certificate_expiry_timestamp_seconds{job=~".*odgm.*"} - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations: { summary: "A certificate of {{ $labels.instance }} expires within two weeks." }
      - alert: OdgmUpgradeNotFinalized
        expr: >-
          max by (namespace, job) (odgm_upgrade_pending{job=~".*odgm.*"}) > 0
        for: 3d
        labels: { severity: warning }
        annotations: { summary: "All nodes were upgraded three days ago, but the upgrade is not finalized." }
