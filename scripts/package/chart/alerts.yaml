# Prometheus alert rules for etchd. See docs/monitoring.md. They expect one job per cluster, with any name.
#
# Rules on metrics that etcd also exports are joined with one that only etchd has, which excludes etcd members.
# The Helm chart ships this file too, and restricts each etcd_, etchd_ and process_ metric to its own release.
groups:
  - name: etchd
    rules:
      # If all members are gone, this fires for a day, or for a week while they remain targets.
      - alert: EtchdQuorumLost
        expr: >-
          group by (namespace, job) (up and on (job, instance) last_over_time(etchd_build_info[7d])
          or last_over_time(etchd_build_info[1d]))
          unless on (job) etcd_server_has_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member of {{ $labels.job }} has a leader, so all writes fail.
          description: >-
            Start the members that are down, or repair the network between them. If a majority is permanently lost,
            see docs/clusters.md#quorum-loss-and-disaster-recovery.

      - alert: EtchdNoLeader
        expr: >-
          etcd_server_has_leader == 0
          and on (job, instance) etchd_build_info
          and on (job) etcd_server_has_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.instance }} has no leader, although other members have one.
          description: >-
            Check its network and its peer certificate. If it is starting, its log says what it waits for.
            See docs/troubleshooting.md.

      - alert: EtchdMemberDown
        expr: >-
          up == 0 and on (job, instance) last_over_time(etchd_build_info[7d])
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.instance }} does not respond, so the cluster tolerates one failure fewer.
          description: >-
            Restart it. If its machine or disk is lost, see docs/clusters.md#replace-a-member.

      # This finds the members that are no target: a pod that is gone, or a member that was added and never started.
      - alert: EtchdPeerUnreachable
        expr: >-
          group by (namespace, job, Remote) (etcd_network_active_peers == 0
          and on (job, instance) etchd_build_info and on (job, instance) etcd_server_has_leader == 1
          unless on (job, instance, Remote) etcd_network_known_peers == 0)
          unless on (job) (up == 0 and on (job, instance) last_over_time(etchd_build_info[7d]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The member with the ID {{ $labels.Remote }} is unreachable from its peers in {{ $labels.job }}.
          description: >-
            Run `etcdctl member list` to find its name, and start it or repair its network. Remove it if it is gone for good.
            See docs/clusters.md#replace-a-member.

      # A rolling restart of five members stays below this.
      - alert: EtchdFrequentElections
        expr: >-
          max by (namespace, job) (increase(etcd_server_leader_changes_seen_total[15m])
          and on (job, instance) etchd_build_info) > 6
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The leader of {{ $labels.job }} has changed more than six times in 15 minutes.
          description: >-
            Check for CPU starvation, slow disks and a slow peer network. For distant members, raise `--heartbeat-interval`
            and `--election-timeout`. See docs/configuration.md#essential-settings.

      # Other codes are the clients' own mistakes, or have their own alerts.
      - alert: EtchdFailedRequests
        expr: >-
          sum without (grpc_code, grpc_method, grpc_service)
          (rate(grpc_server_handled_total{grpc_type="unary",grpc_code=~"Unavailable|DeadlineExceeded|Internal"}[5m]))
          / sum without (grpc_code, grpc_method, grpc_service) (rate(grpc_server_handled_total{grpc_type="unary"}[5m])) > 0.05
          and on (job, instance) etchd_build_info and on (job, instance) etcd_server_has_leader == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Over 5 % of the requests to {{ $labels.instance }} fail or time out.
          description: >-
            Run `etcdctl endpoint status -w table` against it, and read its ERRORS. See docs/troubleshooting.md.

      - alert: EtchdSlowPeer
        expr: >-
          histogram_quantile(0.9, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
          and on (job, instance) etchd_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Round trips from {{ $labels.instance }} to the member with the ID {{ $labels.To }} take over 150 ms.
          description: >-
            Check the network between them, and the CPU of both. See docs/configuration.md#essential-settings.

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

      # Every member reports the alarm. Its label names the one whose data differs.
      - alert: EtchdCorruptAlarm
        expr: >-
          group by (namespace, job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"} == 1
          and on (job, instance) etchd_log_load)
        labels: {severity: critical}
        annotations:
          summary: The member with the ID {{ $labels.server_id }} has a CORRUPT alarm, so {{ $labels.job }} rejects writes.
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

      # The counter covers a run that may not list its storage.
      - alert: EtchdBackupGap
        expr: >-
          time() - (etchd_backup_last_gap_timestamp_seconds > 0) < 3600 or increase(etchd_backup_holes_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The backup {{ $labels.instance }} could not continue its chain, so some revisions may not be restorable.
          description: >-
            Read its log for the cause, and run `etchd-backup list` to see what can be restored. If a compaction overtook the
            backup, retain more history. See docs/continuous-backup.md.
