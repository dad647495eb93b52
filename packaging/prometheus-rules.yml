# Alerts for scoutfs mounts that serve metrics (mount option metrics=PORT, docs/metrics.md).
#
# prometheus.yml:
#   rule_files: [ /etc/prometheus/scoutfs-rules.yml ]
#   scrape_configs:
#     - job_name: scoutfs
#       static_configs: [ { targets: [ 'host1:9400', 'host2:9400' ] } ]
#
# severity: critical means a failure now, warning means that a failure is likely later. For
# details, run `scoutfs doctor` and `scoutfs cluster` on the host.
groups:
  - name: scoutfs
    rules:
      - alert: ScoutfsMountDown
        expr: up{job="scoutfs"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'The mount at {{ $labels.instance }} does not respond'
          description: 'Its daemon has exited or hangs, or its host is unreachable.'

      - alert: ScoutfsNoServer
        expr: scoutfs_server_connected == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.mountpoint }} on {{ $labels.instance }} has no server'
          description: 'Operations wait until a majority of the quorum members has elected a leader that this host can reach.'

      - alert: ScoutfsFenceWaits
        expr: scoutfs_longest_wait_seconds{kind="fence"} > 60
        labels: { severity: critical }
        annotations:
          summary: 'A dead mount of volume {{ $labels.fsid }} is not fenced'
          description: 'Other mounts block on the locks it held. Start scoutfs-fenced on the quorum members, or fence the host manually and write to the request in fence/.'

      - alert: ScoutfsLongWait
        expr: scoutfs_longest_wait_seconds{kind!="fence"} > 120
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.mountpoint }} on {{ $labels.instance }} waits for: {{ $labels.kind }}'
          description: 'For {{ $value | humanizeDuration }}. Run `scoutfs cluster` on this host to see which mount it is waiting for.'

      - alert: ScoutfsIoErrors
        expr: increase(scoutfs_io_errors_total[10m]) > 0 or increase(scoutfs_unexpected_errors_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: 'Applications get I/O errors from {{ $labels.mountpoint }} on {{ $labels.instance }}'
          description: 'A device is failing or metadata is corrupt. The mount log gives the location.'

      - alert: ScoutfsCommitsFail
        expr: increase(scoutfs_commit_retries_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Commits of {{ $labels.mountpoint }} on {{ $labels.instance }} are failing and being retried'
          description: 'Writes since the last successful commit are not durable yet. Check the devices and the log.'

      - alert: ScoutfsSpaceLow
        expr: max by (fsid, kind) (scoutfs_volume_free_bytes) / max by (fsid, kind) (scoutfs_volume_size_bytes) < 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the {{ $labels.kind }} space of volume {{ $labels.fsid }} is free'
          description: 'Release archived files, remove files, or grow the device and run scoutfs resize-devices.'

      - alert: ScoutfsSpaceEnds
        expr: max by (fsid, kind) (predict_linear(scoutfs_volume_free_bytes[6h], 4 * 86400)) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: 'Volume {{ $labels.fsid }} will run out of {{ $labels.kind }} space within four days at the current rate'

      - alert: ScoutfsOfflineReadersWait
        expr: min_over_time(scoutfs_offline_waiters[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} operations on {{ $labels.mountpoint }} have waited for offline data for 15 minutes'
          description: 'Is the archive agent running, and is its archive storage reachable? `scoutfs data-waiting` lists the files.'

      - alert: ScoutfsMountLost
        expr: scoutfs_server_mounts{state="lost"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The leader of volume {{ $labels.fsid }} has lost {{ $value }} mounts'

      - alert: ScoutfsMergeHangs
        expr: scoutfs_log_merge_running_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: 'A merge of log trees of volume {{ $labels.fsid }} has taken {{ $value | humanizeDuration }}'
          description: 'Until it finishes, each commit writes more metadata. A hung mount may be blocking it: see `scoutfs cluster`.'

      - alert: ScoutfsLeaderChanges
        expr: changes(scoutfs_quorum_term[1h]) > 4
        labels: { severity: warning }
        annotations:
          summary: 'Volume {{ $labels.fsid }} has frequent leader elections'
          description: 'Quorum members are missing heartbeats. Check the network between them, and check for stalled hosts.'

      - alert: ScoutfsSlow
        expr: histogram_quantile(0.99, sum by (fsid, mountpoint, instance, operation, le) (rate(scoutfs_operation_duration_seconds_bucket{operation=~"lookup|getattr|create|open|readdir"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'p99 latency of {{ $labels.operation }} is {{ $value | humanizeDuration }} on {{ $labels.mountpoint }} of {{ $labels.instance }}'

      - alert: ScoutfsRefusals
        expr: increase(scoutfs_refusals_total[10m]) > 20
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is rejecting connections or messages ({{ $labels.what }})'
          description: 'The log lists the source addresses. Restrict access with peer_networks and a firewall.'
