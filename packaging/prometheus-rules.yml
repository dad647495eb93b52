# Alerts for scoutfs mounts that serve metrics (mount option metrics=PORT, docs/reference/metrics.md).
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

      - alert: ScoutfsMemberDown
        expr: max by (fsid) (scoutfs_quorum_members{state="down"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} quorum members of volume {{ $labels.fsid }} are down'
          description: 'Run `scoutfs cluster` on any host to see which. Repair the host and mount it again.'

      - alert: ScoutfsQuorumNoSpare
        expr: min by (fsid) (scoutfs_quorum_spare_members) < 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The quorum of volume {{ $labels.fsid }} has no spare member'
          description: 'One more failure blocks the cluster. Mount the members that are down or unmounted.'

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

      - alert: ScoutfsCorruptMetadata
        expr: scoutfs_corruptions_present > 0 or increase(scoutfs_corruptions_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.mountpoint }} on {{ $labels.instance }} has found corrupt metadata'
          description: '`scoutfs doctor` names the blocks and files. Check the metadata device, unmount on all hosts and run `scoutfs repair META-DEVICE DATA-DEVICE`.'

      - alert: ScoutfsDataMismatch
        expr: increase(scoutfs_data_mismatches_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.mountpoint }} on {{ $labels.instance }} has refused file data that differs from its archived copy'
          description: '`scoutfs doctor` on that host names the files. Check the data device, and decide there with `scoutfs archive resolve --keep SIDE PATH`.'

      - alert: ScoutfsVolumeUnmountable
        expr: max by (fsid) (scoutfs_volume_unmountable) > 0
        labels: { severity: critical }
        annotations:
          summary: 'Volume {{ $labels.fsid }} cannot be mounted read-write again'
          description: 'A block that mounting and failover need is corrupt. Unmount on all hosts and run `scoutfs repair META-DEVICE DATA-DEVICE`.'

      - alert: ScoutfsMergeStalled
        expr: max by (fsid) (scoutfs_log_merge_stalled) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'Log merges of volume {{ $labels.fsid }} keep failing'
          description: 'Metadata usage grows and reads slow down. `scoutfs doctor` names the cause.'

      - alert: ScoutfsScrubOverdue
        expr: time() - max by (fsid) (scoutfs_scrub_time_seconds) > 15 * 86400
        labels: { severity: warning }
        annotations:
          summary: 'Volume {{ $labels.fsid }} was last scrubbed {{ $value | humanizeDuration }} ago'
          description: 'Check scoutfs-scrub.timer.'

      - alert: ScoutfsDumpOverdue
        # A mount forgets the time when it is unmounted, so earlier samples count too.
        # The dumps of a large volume have a longer period, which is added to the limit.
        expr: >-
          time() - max by (fsid) (max_over_time(scoutfs_dump_time_seconds[14d])) > 26 * 3600
          unless time() - max by (fsid) (max_over_time(scoutfs_dump_time_seconds[14d]))
          <= 26 * 3600 + max by (fsid) (max_over_time(scoutfs_dump_period_seconds[14d]))
        labels: { severity: warning }
        annotations:
          summary: 'The last good metadata dump of volume {{ $labels.fsid }} is {{ $value | humanizeDuration }} old'
          description: 'Check the journal of scoutfs-dump@.service.'

      - alert: ScoutfsCommitsFail
        expr: increase(scoutfs_commit_retries_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Commits of {{ $labels.mountpoint }} on {{ $labels.instance }} are failing and being retried'
          description: 'Writes since the last successful commit are not durable yet. Check the devices and the log.'

      - alert: ScoutfsSpaceLow
        expr: min by (fsid, kind) (scoutfs_volume_free_bytes - scoutfs_volume_reserved_bytes or scoutfs_volume_free_bytes) / max by (fsid, kind) (scoutfs_volume_size_bytes) < 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the {{ $labels.kind }} space of volume {{ $labels.fsid }} is free'
          description: 'Release archived files, remove files, or grow the device and run `scoutfs resize-devices -p MOUNT -d SIZE` (-m for metadata).'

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
          description: 'Is the archive agent running, and is its archive storage reachable? `scoutfs data-waiting -p MOUNT` lists the inodes.'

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

  # These need an archive agent (docs/archiver.md). For details, run `scoutfs archive status -p MOUNT`.
  - name: scoutfs-archive
    rules:
      # The second part covers a mount that was restarted without its agent.
      - alert: ScoutfsArchiveAgentDown
        expr: scoutfs_archive_agent_up == 0 or (0 * max_over_time(scoutfs_archive_agent_up[7d]) and scoutfs_server_connected unless scoutfs_archive_agent_up)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'No archive agent is running for {{ $labels.mountpoint }} on {{ $labels.instance }}'
          description: 'Reads of released files on this mount block. Start scoutfs-archive@.service.'

      - alert: ScoutfsArchiveDataLost
        expr: max by (fsid) (scoutfs_archive_lost_bytes) > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $value | humanize1024 }}B of volume {{ $labels.fsid }} has no good copy on any target'
          description: 'Reads of the affected released files fail with EIO. `scoutfs archive ls MOUNT` shows them as lost.'

      - alert: ScoutfsArchiveConflict
        expr: max by (fsid) (scoutfs_archive_conflicts) > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} files of volume {{ $labels.fsid }} differ from their archived copies'
          description: 'The data device may have corrupted them. Both sides are kept until `scoutfs archive resolve --keep SIDE PATH`; `scoutfs archive status -p MOUNT` names the files.'

      - alert: ScoutfsArchiveClockJump
        expr: max by (fsid) (scoutfs_archive_clock_jump_seconds) > 0
        labels: { severity: warning }
        annotations:
          summary: 'The clock of a host of volume {{ $labels.fsid }} has jumped by {{ $value | humanizeDuration }}'
          description: 'The archive manager deletes nothing because of it. Check the time on all hosts.'

      - alert: ScoutfsArchiveOpenTip
        expr: max by (fsid) (scoutfs_archive_open_tips) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The archive of volume {{ $labels.fsid }} has files that a recovery has left out'
          description: 'Nothing old expires until you decide. scoutfs archive status shows how.'

      - alert: ScoutfsArchiveRepeatedCopies
        expr: sum by (fsid) (scoutfs_archive_repeated_bytes) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Files of volume {{ $labels.fsid }} change so often that their versions will take {{ $value | humanize1024 }}B on each of their targets'
          description: 'The log of the agent names them. A rule with a longer `after` copies them less often, but a disaster then loses more of their changes.'

      - alert: ScoutfsArchiveKitOutdated
        expr: max by (fsid) (scoutfs_archive_kit_outdated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The recovery kit of volume {{ $labels.fsid }} is outdated'
          description: 'The policy or a key has changed. Update the kit with scoutfs archive kit -p MOUNT FILE.'

      - alert: ScoutfsArchiveCopiesOverdue
        expr: max by (fsid) (scoutfs_archive_uncopied_bytes and (scoutfs_archive_copy_overdue_seconds > 3600 or scoutfs_archive_uncopied_age_seconds > scoutfs_archive_copy_delay_seconds + 3600))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | humanize1024 }}B of volume {{ $labels.fsid }} has no copy, and a file is over an hour late'
          description: 'A target is unavailable, the agents cannot keep up, or a file never stops changing and waits for max_delay.'

      - alert: ScoutfsArchiveChangesUnrecoverable
        expr: max by (fsid) (scoutfs_archive_unrecoverable_age_seconds > scoutfs_archive_copy_max_delay_seconds + 3600 > scoutfs_archive_copy_delay_seconds + 3600 or (scoutfs_archive_unrecoverable_age_seconds and scoutfs_archive_recovery_overdue_seconds > 3600))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'A recovery of volume {{ $labels.fsid }} would lose a change that is {{ $value | humanizeDuration }} old'
          description: 'A file has no copy, or the catalogue is not being written. Run `scoutfs archive status -p MOUNT`.'

      - alert: ScoutfsArchiveBadCopies
        expr: max by (fsid) (scoutfs_archive_bad_copies) > 0 or sum by (fsid) (increase(scoutfs_archive_bad_copies_found_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: 'A target of volume {{ $labels.fsid }} has lost or corrupted copies'
          description: 'The agent replaces them from another target. Its log names the target; check that storage.'

      - alert: ScoutfsArchiveTargetUnavailable
        expr: scoutfs_archive_targets{state!="up"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} archive targets are in state {{ $labels.state }} for {{ $labels.instance }}'
          description: 'Files that lack a copy on them are not released, so the data device can fill up.'

      - alert: ScoutfsArchiveTargetExpires
        expr: max by (fsid) (scoutfs_archive_expiring_targets) > 0
        labels: { severity: critical }
        annotations:
          summary: 'A lifecycle rule of a bucket will delete archived objects of volume {{ $labels.fsid }}'
          description: 'Remove the rule. scoutfs archive status shows its name and the date.'

      - alert: ScoutfsArchiveTargetErrors
        expr: increase(scoutfs_archive_target_errors_total[1h]) > 10
        labels: { severity: warning }
        annotations:
          summary: 'Target operations of the agent on {{ $labels.instance }} fail repeatedly'

      - alert: ScoutfsArchiveAgentFailing
        expr: scoutfs_archive_failing_tasks > 0 or scoutfs_archive_status_age_seconds > 900
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The archive agent for {{ $labels.mountpoint }} on {{ $labels.instance }} is failing or stalled'

      - alert: ScoutfsArchiveTaskOverdue
        expr: scoutfs_archive_task_overdue > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The task {{ $labels.task }} of the archive agent on {{ $labels.instance }} is overdue'
          description: 'It hangs or keeps failing. `scoutfs archive status -p MOUNT` shows its last success and error.'

      - alert: ScoutfsArchiveFilesFail
        expr: max by (fsid) (scoutfs_archive_failed_files) > 0
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} files of volume {{ $labels.fsid }} cannot be copied or staged'

      - alert: ScoutfsArchiveTapeFault
        expr: max by (fsid) (scoutfs_archive_tape_faulty_drives) > 0 or max by (fsid) (scoutfs_archive_tape_faulty_changers) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'A tape drive or changer of volume {{ $labels.fsid }} has a fault'
          description: '`scoutfs tape status --target TARGET` shows the device and the error.'

      - alert: ScoutfsArchiveTapeNeedsCleaning
        expr: max by (fsid) (scoutfs_archive_tape_cleaning_requests) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'A tape drive of volume {{ $labels.fsid }} requests cleaning'
          description: '`scoutfs tape status --target TARGET` shows the drive.'

      - alert: ScoutfsArchiveTapeWanted
        expr: max by (fsid) (scoutfs_archive_tape_wanted_cartridges) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: 'Readers of volume {{ $labels.fsid }} wait for {{ $value }} absent cartridges'
          description: '`scoutfs tape status --target TARGET` names them. Insert them, and run `scoutfs tape import --target TARGET`.'

      - alert: ScoutfsArchiveTapeRejected
        expr: max by (fsid) (scoutfs_archive_tape_rejected_cartridges) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Drives have rejected {{ $value }} cartridges of volume {{ $labels.fsid }}'
          description: '`scoutfs tape status --target TARGET` names them. Export and inspect them.'

      - alert: ScoutfsArchiveTapePoolLow
        expr: min by (fsid) (scoutfs_archive_tape_writable_cartridges) < 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'A tape pool of volume {{ $labels.fsid }} has {{ $value }} writable cartridges left'
          description: 'Run `scoutfs tape label --target TARGET CARTRIDGE` for new cartridges, or `scoutfs tape reclaim --target TARGET`.'

      # Raise the threshold for tape and cold storage classes.
      - alert: ScoutfsArchiveStageSlow
        expr: histogram_quantile(0.99, rate(scoutfs_archive_stage_duration_seconds_bucket[30m])) > 600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'p99 stage latency is {{ $value | humanizeDuration }} on {{ $labels.mountpoint }} of {{ $labels.instance }}'
