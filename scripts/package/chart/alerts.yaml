# Prometheus alert rules for etchd. Load them in addition to etcd's rules: see docs/monitoring.md.
#
# Rules on metrics that etcd also exports end in `and on (job, instance) etchd_log_load`, which excludes etcd members.
# The Helm chart ships this file too, and restricts each etcd_, etchd_ and process_ metric to its own release.
groups:
  - name: etchd
    rules:
      - alert: EtchdSlowRequests
        expr: >-
          histogram_quantile(0.99, sum without (success)
          (rate(etcd_server_request_duration_seconds_bucket{type=~"Range|Put|DeleteRange|Txn"}[5m]))) > 0.25
          and on (job, instance) etchd_log_load
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of {{ $labels.type }} requests on {{ $labels.instance }} is over 250 ms.
          description: >-
            Check the WAL fsync latency, then run `etchd top` to find the client responsible.
            See docs/load-and-rate-limits.md#find-the-source-of-high-load.

      - alert: EtchdSlowWALFsync
        expr: >-
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
          and on (job, instance) etchd_log_load
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of WAL fsyncs on {{ $labels.instance }} is over 100 ms.
          description: >-
            Move other workloads off the disk, or move the WAL to a faster one. See docs/troubleshooting.md#slow-fsync.

      - alert: EtchdDiskFull
        expr: >-
          etchd_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.disk }} disk of {{ $labels.instance }} is full, so the member rejects writes.
          description: >-
            Free space or enlarge the volume, but never delete WAL or checkpoint files. Writes then resume automatically.
            See docs/troubleshooting.md#full-disk.

      # Without a quota, the divisor is -1.
      - alert: EtchdQuotaNearlyFull
        expr: >-
          etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
          and on (job, instance) etchd_log_load
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The data on {{ $labels.instance }} uses over 80 % of the quota.
          description: >-
            Compact old revisions, delete unneeded keys, or raise the quota. `etchd size` lists the largest prefixes.
            See docs/troubleshooting.md#nospace.

      # A member shows NOSPACE for the quota, for full memory and for a full disk. Only the disk has its own metric.
      - alert: EtchdMemoryOrQuotaExhausted
        expr: >-
          max without (server_id) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) == 1
          unless on (job, instance) etchd_disk_full == 1
          and on (job, instance) etchd_log_load
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.instance }} rejects writes, because its memory is full or the quota was reached.
          description: >-
            Run `etcdctl endpoint status -w table` against it. If ERRORS shows `no space in memory`, raise the memory limit,
            or delete keys and compact: see docs/troubleshooting.md#out-of-memory-oom. Otherwise compact, and run
            `etcdctl alarm disarm`: see docs/troubleshooting.md#nospace.

      - alert: EtchdMajorPageFaults
        expr: >-
          rate(etchd_core_major_faults_total[5m]) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The event loops of {{ $labels.instance }} keep blocking on major page faults.
          description: >-
            Give the member more memory, or move other workloads off its machine. See docs/sizing.md#memory.

      # Tools commonly renew a 90-day certificate when 30 days are left, which must not fire this alert.
      - alert: EtchdCertificateExpiresSoon
        expr: >-
          etchd_certificate_expiration_timestamp_seconds - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.flag }} certificate of {{ $labels.instance }} expires within 21 days, or has expired.
          description: >-
            Renew it and overwrite its files. See docs/tls-and-auth.md#certificate-rotation-and-expiry.

      # `for` exceeds the range, so the last few messages of a removed member do not fire this alert.
      - alert: EtchdForeignLeader
        expr: >-
          rate(etchd_foreign_leader_messages_total[3m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.instance }} considers itself the only voter, but hears another leader or candidate.
          description: >-
            This is a split brain. Decide which side has the right data and stop the other, before you run `member remove`.
            See docs/clusters.md#split-brain-a-member-returns-with-an-empty-or-old-disk.

      - alert: EtchdCorruptAlarm
        expr: >-
          max without (server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) == 1
          and on (job, instance) etchd_log_load
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.instance }} reports a CORRUPT alarm, so the cluster rejects writes.
          description: >-
            Run `etcdctl endpoint hashkv --cluster` to find the member whose data differs. See docs/corruption.md.

      # This counter and the next can rise at startup, before the first scrape, where increase() does not see it.
      - alert: EtchdCorruptFile
        expr: >-
          increase(etchd_corrupt_files_total[1h]) > 0
          or etchd_corrupt_files_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.instance }} found a corrupt or missing file in the last hour.
          description: >-
            Find the file in the member's log, and check the disk and the kernel log. See docs/corruption.md.

      - alert: EtchdRepaired
        expr: >-
          increase(etchd_repairs_total[1h]) > 0
          or etchd_repairs_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600
        labels: {severity: info}
        annotations:
          summary: The member {{ $labels.instance }} repaired its data in the last hour (source {{ $labels.source }}).
          description: >-
            Check the member's disk, and replace it if repairs recur. See docs/corruption.md.

      - alert: EtchdRepairStalled
        expr: >-
          etchd_repair_in_progress == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.instance }} has not restored its data from its peers after 15 minutes.
          description: >-
            Check in its log which peers it waits for, and bring them back. Do not delete its data. See docs/corruption.md.

      # A pass takes about a day, and the timestamp is 0 until the first one ends. An empty member has nothing to scrub.
      - alert: EtchdScrubOverdue
        expr: >-
          time() - etchd_scrub_last_completed_timestamp_seconds > 2 * 86400
          and on (job, instance) time() - process_start_time_seconds > 2 * 86400
          and on (job, instance) etcd_debugging_mvcc_keys_total offset 2d > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.instance }} has not completed a scrub for two days, so corruption may go unnoticed.
          description: >-
            Run `etcdctl defrag` against it to start a fast pass, and check its log for disk errors. See docs/corruption.md.

  - name: etchd-backup
    rules:
      # The last line keeps the alert quiet where no backup runs. The chart removes it, because it knows that one should.
      - alert: EtchdBackupIsNotCurrent
        expr: >-
          abs(time() - etchd_backup_safe_until_timestamp_seconds) > 60 or absent(etchd_backup_safe_until_timestamp_seconds)
          and on () last_over_time(etchd_backup_safe_until_timestamp_seconds[7d])
        # Each restart of the process leaves a short gap in the metric.
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: There is no up-to-date, restorable backup.
          description: >-
            Check that `etchd-backup run` is running, and read its log for the cause.
            See docs/continuous-backup.md#alerting-and-metrics.

      - alert: EtchdBackupGap
        expr: >-
          increase(etchd_backup_holes_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The backup {{ $labels.instance }} could not continue its chain, so some revisions may not be restorable.
          description: >-
            Read its log for the cause, and run `etchd-backup list` to see what can be restored. If a compaction overtook the
            backup, retain more history. See docs/continuous-backup.md.
