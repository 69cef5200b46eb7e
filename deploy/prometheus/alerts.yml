# Alerts for clusters of Balsa and Go etcd. docs/monitoring.md says how to use them.
# Each cluster must have its own job label, which contains "etcd", and be scraped at least once a minute.
groups:
  - name: etcd-availability
    rules:
      # Followers count too, so that a failed scrape of the leader does not look like an outage.
      - alert: EtcdClusterUnavailable
        expr: count by (job) (up{job=~".*etcd.*"}) unless on (job) (etcd_server_has_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no member reports a leader."
          description: >-
            Start or reconnect a majority of the members. If that fails, run etcdctl diagnostic.

      - alert: EtcdMemberUnreachable
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot be scraped."
          description: >-
            Read the log of the member and start it, or replace it if its data is lost. Stop no other member.

      - alert: EtcdMemberIsolated
        expr: etcd_server_has_leader == 0 and on (job) etcd_server_has_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has no leader, but other members have one."
          description: Check the network, DNS and certificates between its peer port and those of the others.

      # The members know the membership, so this also finds a member that is missing among the targets.
      # The known peers of a member include the member itself.
      - alert: EtcdPeerDisconnected
        expr: |
          count by (job, Remote) (
            etcd_network_known_peers == 1
            unless on (job, instance, Remote) etcd_network_active_peers > 0
            unless on (job, instance, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.+)")
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.Remote }} is disconnected from {{ $value }} of its peers."
          description: Find the id in `etcdctl member list`. Start the member or repair its network. Replace it only if it is lost.

      - alert: EtcdMemberRestarting
        expr: changes(process_start_time_seconds{job=~".*etcd.*"}[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          description: Read the end of its previous log. Check whether the memory limit or a probe ends it.

      # Restarting three members one after the other changes the leader up to three times.
      - alert: EtcdFrequentElections
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader changed more than 5 times in 30 minutes."
          description: Look for slow disks, CPU throttling and packet loss. Only then raise --election-timeout.

      # Members are scraped at different times, so indexes of the same moment cannot be compared.
      - alert: EtcdMemberBehind
        expr: |
          etcd_server_proposals_applied_total
          < on (job) group_left () max by (job) (etcd_server_proposals_committed_total offset 2m)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is more than 2 minutes behind the cluster."
          description: Check its disk and its connection to the leader. Let a snapshot transfer finish.

      - alert: EtcdMetricsMissing
        expr: |
          absent(up{job=~".*etcd.*"})
          or count by (job) (last_over_time(up{job=~".*etcd.*"}[6h])) unless on (job) up{job=~".*etcd.*"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ or $labels.job "etcd" }}: Prometheus has no targets.'
          description: >-
            Check that the members exist, that Prometheus discovers them, and that the name of the job contains "etcd".

  - name: etcd-data
    rules:
      - alert: EtcdCorruptAlarm
        expr: count by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"} > 0)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the alarm CORRUPT is raised for member {{ $labels.server_id }}."
          description: >-
            The data of the members differs, and requests fail. Follow docs/recovery.md before you disarm the alarm.

      - alert: EtcdNoSpaceAlarm
        expr: count by (job) (etcd_debugging_server_alarms{alarm_type="NOSPACE"} > 0)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the alarm NOSPACE is raised, and puts fail."
          description: Run etcdctl diagnostic, which says what fills the database and how to make room.

      - alert: EtcdQuotaAlmostFull
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Run etcdctl diagnostic, which says what fills the database and how to make room.

      # The file grows only when its free pages are used up, so the used size shows the trend earlier. The window
      # covers more than one hourly compaction.
      - alert: EtcdQuotaFillingUp
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes[2h], 4 * 3600) > (etcd_server_quota_backend_bytes > 0)
          and etcd_mvcc_db_total_size_in_use_in_bytes > 0.4 * etcd_server_quota_backend_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} will reach its quota within 4 hours."
          description: Check that the history is compacted. `etcdctl debug --changes` shows which keys are written.

      - alert: EtcdHistoryCompactedEarly
        expr: sum by (job) (increase(balsa_early_compactions_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: history has nearly filled the quota, and was compacted early."
          description: Stop the writer that etcdctl top shows, or raise --quota-backend-bytes.

      # To receive a snapshot or to repair itself, a member needs room for a second copy of its database.
      - alert: EtcdDiskAlmostFull
        expr: |
          min by (job, instance) (
            (balsa_disk_free_bytes < 256e6 unless balsa_disk_free_bytes >= balsa_disk_size_bytes / 16)
            or balsa_disk_free_bytes{dir="database"} < ignoring (dir) etcd_mvcc_db_total_size_in_bytes
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the disk of {{ $labels.instance }} is almost full."
          description: Enlarge the volume, or delete files of other programs. The member exits when a file cannot grow.

      # The next segment of the WAL does not fit. It has 64 MB, or a 64th of a smaller volume.
      - alert: EtcdDiskFull
        expr: |
          min by (job, instance) (
            balsa_disk_free_bytes < 64e6 unless balsa_disk_free_bytes >= balsa_disk_size_bytes / 64
          )
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the disk of {{ $labels.instance }} is full."
          description: Enlarge the volume, or delete files of other programs. The member exits when a file cannot grow.

      - alert: EtcdPrefixQuotaAlmostFull
        expr: max by (job, pattern) (balsa_prefix_quota_used_bytes / balsa_prefix_quota_limit_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a prefix {{ $labels.pattern }} uses {{ $value | humanizePercentage }} of its quota."
          description: Run etcdctl diagnostic, which names the prefix, its hottest keys and the remedy.

      - alert: EtcdPrefixQuotaExceeded
        expr: sum by (job, pattern) (increase(balsa_prefix_quota_refused_requests_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a prefix {{ $labels.pattern }} is full, and writes to it fail."
          description: Run etcdctl diagnostic, which names the prefix, its hottest keys and the remedy.

  - name: etcd-performance
    rules:
      # Streams are left out, because they normally end with an error when a client or a member stops.
      - alert: EtcdRequestsFailing
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{
            job=~".*etcd.*", grpc_type="unary",
            grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss"
          }[5m]))
          / sum by (job, instance) (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_type="unary"}[5m]))
          > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of the calls to {{ $labels.instance }} fail."
          description: Look at the status codes on the dashboard, and run `etcdctl diagnostic`.

      - alert: EtcdRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, type, le) (
            rate(etcd_server_request_duration_seconds_bucket{type=~"Range|Put|DeleteRange|Txn"}[5m])
          )) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: 1 % of {{ $labels.type }} requests to {{ $labels.instance }} take over 500 ms."
          description: Check the disk and the CPU. `etcdctl debug` shows the slow requests and their clients.

      - alert: EtcdWalSyncSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: 1 % of the WAL syncs of {{ $labels.instance }} take over 100 ms."
          description: Move other programs off its disk, or use a faster one. Each write waits for such a sync.

      - alert: EtcdDatabaseCommitSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: 1 % of the database commits of {{ $labels.instance }} take over 500 ms."
          description: Check the throughput limit of its disk, and whether the database fits into memory.

      # Probes are seconds apart, so the 99th percentile would be a single probe.
      - alert: EtcdPeerLatencyHigh
        expr: histogram_quantile(0.9, rate(etcd_network_peer_round_trip_time_seconds_bucket[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: round trips from {{ $labels.instance }} to {{ $labels.To }} take over 100 ms."
          description: >-
            Check the network. If the members are far apart, raise --heartbeat-interval and --election-timeout.

      - alert: EtcdWatchersLagging
        expr: etcd_debugging_mvcc_slow_watcher_total > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: watchers on {{ $labels.instance }} have been behind for 15 minutes."
          description: Find the client that reads its events too slowly. A compaction can cancel its watches.

  - name: etcd-resources
    rules:
      - alert: EtcdFileDescriptorsLow
        expr: process_open_fds{job=~".*etcd.*"} / process_max_fds{job=~".*etcd.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} uses over 80 % of its file descriptors."
          description: Find the client that leaks connections, or raise the hard limit on open files.

      # Go etcd does not have the metrics of the following rules.
      - alert: EtcdCertificateExpiresSoon
        expr: etcd_tls_certificate_expiry_seconds < 14 * 86400 >= 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.file }} of {{ $labels.instance }} expires within 14 days."
          description: Renew the certificate and replace the file. The member needs no restart.

      - alert: EtcdCertificateExpiresNow
        expr: etcd_tls_certificate_expiry_seconds < 2 * 86400
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.file }} of {{ $labels.instance }} has less than 2 days left."
          description: Replace the file now. New connections fail once the certificate has expired.

      # A program that is locked out tries again at least every two minutes. A mistyped command does not last.
      - alert: EtcdHandshakesFailing
        expr: sum by (job, side) (increase(balsa_failed_handshakes_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: TLS handshakes with a {{ $labels.side }} keep failing."
          description: Run `etcdctl clients` for the address and the error. After a change of the CA, restart kube-apiserver.

      - alert: EtcdAuditLogFailing
        expr: |
          increase(balsa_audit_write_failures_total[10m]) > 0
          or increase(balsa_audit_refused_requests_total[10m]) > 0
          or increase(balsa_audit_dropped_records_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot write its audit log."
          description: Free or repair the disk of --audit-log. Until then, requests fail or are not recorded.

      - alert: EtcdMemberSick
        expr: balsa_member_sick == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot serve, although other members can."
          description: Run etcdctl diagnostic, which names the cause. Clients without another endpoint fail.

      - alert: EtcdDiskHung
        expr: balsa_member_fault{cause="hung_disk"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has a disk that hangs."
          description: Check the volume and the kernel log. If the disk does not recover, replace the member.

      - alert: EtcdDataDamaged
        expr: balsa_data_damaged == 1 or balsa_data_disputed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has other data than its peers."
          description: Run etcdctl diagnostic. Restart a damaged member with --auto-repair, or replace it.

      - alert: EtcdTwoHistories
        expr: balsa_data_contradicted == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has another history than a cluster that lists it."
          description: Run etcdctl diagnostic with all endpoints. Keep copies of all data directories.

      - alert: EtcdDataRepaired
        expr: time() - (balsa_data_last_repair_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has repaired its database."
          description: Check its disk and memory, and restart clients that cache data.

      - alert: EtcdBackupLagging
        expr: balsa_backup_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has changes that are not in the backup."
          description: Read the log of the member, and check the backup store. Save a snapshot meanwhile.

      - alert: EtcdBackupNotRestorable
        expr: |
          balsa_backup_restorable_timestamp_seconds
          and ((balsa_backup_problem == 1 unless balsa_backup_base_overdue == 1)
            or abs(time() - (balsa_backup_restorable_timestamp_seconds > 0)) > 1800)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.job }}: {{ $labels.instance }} knows
            {{ if $value }}a restore to work only up to {{ $value | humanizeTimestamp }}{{ else }}of no restorable moment{{ end }}.
          description: Read the log of the member, and check the backup store. Save a snapshot meanwhile.

      - alert: EtcdBackupBaseOverdue
        expr: balsa_backup_base_overdue == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} completes no new base of the backup."
          description: Restores get slower and nothing expires. Use a faster store, or raise --quota-backend-bytes.

      - alert: EtcdBackupLostHistory
        expr: increase(balsa_backup_losses_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has found a loss or a gap in the backup."
          description: Read the log of the member, and run etcdutl backup verify.
