# Run with: promtool test rules alerts_test.yml
# Series have one value per minute. Each test checks a time at which its alert is quiet, and one at which it fires.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a cluster without a leader or without running members is unavailable, one with a member down is not
    interval: 1m
    input_series:
      - series: up{job="etcd-a", instance="m1"}
        values: 1x10
      - series: etcd_server_has_leader{job="etcd-a", instance="m1"}
        values: 1x4 0x5
      - series: up{job="etcd-b", instance="m1"}
        values: 0x10
      - series: up{job="etcd-b", instance="m2"}
        values: 1x10
      - series: etcd_server_has_leader{job="etcd-b", instance="m2"}
        values: 1x10
      - series: up{job="etcd-c", instance="m1"}
        values: 1x4 0x5
      - series: etcd_server_has_leader{job="etcd-c", instance="m1"}
        values: 1x4 stale
    alert_rule_test:
      - {alertname: EtcdClusterUnavailable, eval_time: 5m, exp_alerts: []}
      - alertname: EtcdClusterUnavailable
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a}
            exp_annotations:
              summary: "etcd-a: no member reports a leader."
              description: >-
                Start or reconnect a majority of the members. If that fails, run etcdctl diagnostic.
          - exp_labels: {severity: critical, job: etcd-c}
            exp_annotations:
              summary: "etcd-c: no member reports a leader."
              description: >-
                Start or reconnect a majority of the members. If that fails, run etcdctl diagnostic.

  - name: a member that stays down is reported, a restart and other jobs are not
    interval: 1m
    input_series:
      - series: up{job="etcd-a", instance="m1"}
        values: 1x4 0x5
      - series: up{job="etcd-a", instance="m2"}
        values: 1 0 0 1x7
      - series: up{job="nginx", instance="web"}
        values: 0x10
    alert_rule_test:
      - {alertname: EtcdMemberUnreachable, eval_time: 2m, exp_alerts: []}
      - alertname: EtcdMemberUnreachable
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 cannot be scraped."
              description: >-
                Read the log of the member and start it, or replace it if its data is lost. Stop no other member.

  - name: a member is isolated only if its own cluster has a leader
    interval: 1m
    input_series:
      - series: etcd_server_has_leader{job="etcd-a", instance="m1"}
        values: 1x4 0x5
      - series: etcd_server_has_leader{job="etcd-a", instance="m2"}
        values: 1x10
      - series: etcd_server_has_leader{job="etcd-b", instance="m1"}
        values: 0x10
    alert_rule_test:
      - {alertname: EtcdMemberIsolated, eval_time: 6m, exp_alerts: []}
      - alertname: EtcdMemberIsolated
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 has no leader, but other members have one."
              description: Check the network, DNS and certificates between its peer port and those of the others.

  - name: a lost or never connected peer is reported, a removed one and the member itself are not
    interval: 1m
    input_series:
      - series: etcd_server_id{job="etcd-a", instance="m1", server_id="a1"}
        values: 1x10
      - series: etcd_network_known_peers{job="etcd-a", instance="m1", Local="a1", Remote="a1"}
        values: 1x10
      - series: etcd_network_known_peers{job="etcd-a", instance="m1", Local="a1", Remote="b2"}
        values: 1x10
      - series: etcd_network_known_peers{job="etcd-a", instance="m1", Local="a1", Remote="c3"}
        values: 1x10
      - series: etcd_network_known_peers{job="etcd-a", instance="m1", Local="a1", Remote="d4"}
        values: 0x10
      - series: etcd_network_known_peers{job="etcd-a", instance="m1", Local="a1", Remote="e5"}
        values: 1x10
      - series: etcd_network_active_peers{job="etcd-a", instance="m1", Local="a1", Remote="b2"}
        values: 1 0x9
      - series: etcd_network_active_peers{job="etcd-a", instance="m1", Local="a1", Remote="d4"}
        values: 0x10
      - series: etcd_network_active_peers{job="etcd-a", instance="m1", Local="a1", Remote="e5"}
        values: 1x10
    alert_rule_test:
      - {alertname: EtcdPeerDisconnected, eval_time: 4m, exp_alerts: []}
      - alertname: EtcdPeerDisconnected
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, Remote: b2}
            exp_annotations:
              summary: "etcd-a: member b2 is disconnected from 1 of its peers."
              description: Find the id in `etcdctl member list`. Start the member or repair its network. Replace it only if it is lost.
          - exp_labels: {severity: warning, job: etcd-a, Remote: c3}
            exp_annotations:
              summary: "etcd-a: member c3 is disconnected from 1 of its peers."
              description: Find the id in `etcdctl member list`. Start the member or repair its network. Replace it only if it is lost.

  - name: the third restart is reported
    interval: 1m
    input_series:
      - series: process_start_time_seconds{job="etcd-a", instance="m1"}
        values: 1 1 100 100 200 200 300
      - series: process_start_time_seconds{job="nginx", instance="web"}
        values: 1+60x6
    alert_rule_test:
      - {alertname: EtcdMemberRestarting, eval_time: 5m, exp_alerts: []}
      - alertname: EtcdMemberRestarting
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 restarted 3 times in 30 minutes."
              description: Read the end of its previous log. Check whether the memory limit or a probe ends it.

  - name: a rolling restart is not reported, continued elections are
    interval: 1m
    input_series:
      - series: etcd_server_leader_changes_seen_total{job="etcd-a", instance="m1"}
        values: 7x30 8 9 1x5 2+1x5
      - series: etcd_server_leader_changes_seen_total{job="etcd-a", instance="m2"}
        values: 7x30 1 2 3x5 4+1x5
    alert_rule_test:
      - {alertname: EtcdFrequentElections, eval_time: 37m, exp_alerts: []}
      - alertname: EtcdFrequentElections
        eval_time: 43m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a}
            exp_annotations:
              summary: "etcd-a: the leader changed more than 5 times in 30 minutes."
              description: Look for slow disks, CPU throttling and packet loss. Only then raise --election-timeout.

  - name: a stalled member is behind, one that is scraped earlier or belongs to another cluster is not
    interval: 1m
    input_series:
      - series: etcd_server_proposals_committed_total{job="etcd-a", instance="m2"}
        values: 50000+100000x20
      - series: etcd_server_proposals_applied_total{job="etcd-a", instance="m1"}
        values: 0+100000x10 1000000x9
      - series: etcd_server_proposals_applied_total{job="etcd-a", instance="m3"}
        values: 0+100000x20
      - series: etcd_server_proposals_committed_total{job="etcd-b", instance="m1"}
        values: 5x20
      - series: etcd_server_proposals_applied_total{job="etcd-b", instance="m1"}
        values: 5x20
    alert_rule_test:
      - {alertname: EtcdMemberBehind, eval_time: 10m, exp_alerts: []}
      - alertname: EtcdMemberBehind
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 is more than 2 minutes behind the cluster."
              description: Check its disk and its connection to the leader. Let a snapshot transfer finish.

  - name: a cluster whose targets disappear is reported while another one remains
    interval: 1m
    input_series:
      - series: up{job="etcd-a", instance="m1"}
        values: 1x5 stale
      - series: up{job="etcd-b", instance="m1"}
        values: 1x20
    alert_rule_test:
      - {alertname: EtcdMetricsMissing, eval_time: 10m, exp_alerts: []}
      - alertname: EtcdMetricsMissing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a}
            exp_annotations:
              summary: "etcd-a: Prometheus has no targets."
              description: >-
                Check that the members exist, that Prometheus discovers them, and that the name of the job contains
                "etcd".

  - name: a job without etcd in its name is reported
    interval: 1m
    input_series:
      - series: up{job="balsa", instance="m1"}
        values: 1x10
    alert_rule_test:
      - {alertname: EtcdMetricsMissing, eval_time: 4m, exp_alerts: []}
      - alertname: EtcdMetricsMissing
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "etcd: Prometheus has no targets."
              description: >-
                Check that the members exist, that Prometheus discovers them, and that the name of the job contains
                "etcd".

  - name: CORRUPT is reported once for all members, until it is disarmed
    interval: 1m
    input_series:
      - series: etcd_debugging_server_alarms{job="etcd-a", instance="m1", alarm_type="CORRUPT", server_id="c3"}
        values: 1 1 stale
      - series: etcd_debugging_server_alarms{job="etcd-a", instance="m2", alarm_type="CORRUPT", server_id="c3"}
        values: 1 1 0 0
      - series: etcd_debugging_server_alarms{job="etcd-a", instance="m1", alarm_type="NOSPACE", server_id="a1"}
        values: 1x3
    alert_rule_test:
      - {alertname: EtcdCorruptAlarm, eval_time: 3m, exp_alerts: []}
      - alertname: EtcdCorruptAlarm
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, server_id: c3}
            exp_annotations:
              summary: "etcd-a: the alarm CORRUPT is raised for member c3."
              description: >-
                The data of the members differs, and requests fail. Follow docs/recovery.md before you disarm the alarm.

  - name: NOSPACE is reported once for all members, until it is disarmed
    interval: 1m
    input_series:
      - series: etcd_debugging_server_alarms{job="etcd-a", instance="m1", alarm_type="NOSPACE", server_id="a1"}
        values: 1 1 stale
      - series: etcd_debugging_server_alarms{job="etcd-a", instance="m2", alarm_type="NOSPACE", server_id="b2"}
        values: 1 1 0 0
    alert_rule_test:
      - {alertname: EtcdNoSpaceAlarm, eval_time: 3m, exp_alerts: []}
      - alertname: EtcdNoSpaceAlarm
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a}
            exp_annotations:
              summary: "etcd-a: the alarm NOSPACE is raised, and puts fail."
              description: Run etcdctl diagnostic, which says what fills the database and how to make room.

  - name: a database above 80 % of its quota is reported, one without a quota is not
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd-a", instance="m1"}
        values: 790x9 850x9
      - series: etcd_server_quota_backend_bytes{job="etcd-a", instance="m1"}
        values: 1000x19
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd-b", instance="m1"}
        values: 900x19
      - series: etcd_server_quota_backend_bytes{job="etcd-b", instance="m1"}
        values: 0x19
    alert_rule_test:
      - {alertname: EtcdQuotaAlmostFull, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdQuotaAlmostFull
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 uses 85% of its quota."
              description: Run etcdctl diagnostic, which says what fills the database and how to make room.

  - name: steady growth is reported, growth that is compacted each hour is not
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd-a", instance="m1"}
        values: 0+3x180
      - series: etcd_server_quota_backend_bytes{job="etcd-a", instance="m1"}
        values: 1000x180
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd-b", instance="m1"}
        values: 300+3x59 300+3x59 300+3x60
      - series: etcd_server_quota_backend_bytes{job="etcd-b", instance="m1"}
        values: 1000x180
    alert_rule_test:
      - {alertname: EtcdQuotaFillingUp, eval_time: 119m, exp_alerts: []}
      - alertname: EtcdQuotaFillingUp
        eval_time: 179m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 will reach its quota within 4 hours."
              description: Check that the history is compacted. `etcdctl debug --changes` shows which keys are written.

  - name: an early compaction is reported for an hour
    interval: 1m
    input_series:
      - series: balsa_early_compactions_total{job="etcd-a", instance="m1"}
        values: 0x9 1x90
    alert_rule_test:
      - {alertname: EtcdHistoryCompactedEarly, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdHistoryCompactedEarly
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a}
            exp_annotations:
              summary: "etcd-a: history has nearly filled the quota, and was compacted early."
              description: Stop the writer that etcdctl top shows, or raise --quota-backend-bytes.
      - {alertname: EtcdHistoryCompactedEarly, eval_time: 80m, exp_alerts: []}

  - name: failures of the server are reported, mistakes of clients and ended streams are not
    interval: 1m
    input_series:
      - series: grpc_server_handled_total{job="etcd-a", instance="m1", grpc_type="unary", grpc_code="OK"}
        values: 0+90x40
      - series: grpc_server_handled_total{job="etcd-a", instance="m1", grpc_type="unary", grpc_code="Unavailable"}
        values: 0x19 10+10x20
      - series: grpc_server_handled_total{job="etcd-a", instance="m2", grpc_type="unary", grpc_code="NotFound"}
        values: 0+50x40
      - series: grpc_server_handled_total{job="etcd-a", instance="m2", grpc_type="bidi_stream", grpc_code="Unavailable"}
        values: 0+50x40
    alert_rule_test:
      - {alertname: EtcdRequestsFailing, eval_time: 19m, exp_alerts: []}
      - alertname: EtcdRequestsFailing
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: 10% of the calls to m1 fail."
              description: Look at the status codes on the dashboard, and run `etcdctl diagnostic`.

  - name: slow puts are reported, slow compactions are not
    interval: 1m
    input_series:
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="0.256", type="Put"}
        values: 0+95x40
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="1.024", type="Put"}
        values: 0+100x40
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="+Inf", type="Put"}
        values: 0+100x40
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="0.256", type="Compaction"}
        values: 0+0x40
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="1.024", type="Compaction"}
        values: 0+100x40
      - series: etcd_server_request_duration_seconds_bucket{job="etcd-a", instance="m1", le="+Inf", type="Compaction"}
        values: 0+100x40
    alert_rule_test:
      - {alertname: EtcdRequestsSlow, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdRequestsSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1, type: Put}
            exp_annotations:
              summary: "etcd-a: 1 % of Put requests to m1 take over 500 ms."
              description: Check the disk and the CPU. `etcdctl debug` shows the slow requests and their clients.

  - name: only the member with slow syncs is reported
    interval: 1m
    input_series:
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m1", le="0.008"}
        values: 0+95x40
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m1", le="0.256"}
        values: 0+100x40
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m1", le="+Inf"}
        values: 0+100x40
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m2", le="0.008"}
        values: 0+99x40
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m2", le="0.256"}
        values: 0+100x40
      - series: etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd-a", instance="m2", le="+Inf"}
        values: 0+100x40
    alert_rule_test:
      - {alertname: EtcdWalSyncSlow, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdWalSyncSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: 1 % of the WAL syncs of m1 take over 100 ms."
              description: Move other programs off its disk, or use a faster one. Each write waits for such a sync.

  - name: only the member with slow commits is reported
    interval: 1m
    input_series:
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m1", le="0.032"}
        values: 0+95x40
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m1", le="1.024"}
        values: 0+100x40
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m1", le="+Inf"}
        values: 0+100x40
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m2", le="0.032"}
        values: 0+99x40
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m2", le="1.024"}
        values: 0+100x40
      - series: etcd_disk_backend_commit_duration_seconds_bucket{job="etcd-a", instance="m2", le="+Inf"}
        values: 0+100x40
    alert_rule_test:
      - {alertname: EtcdDatabaseCommitSlow, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdDatabaseCommitSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: 1 % of the database commits of m1 take over 500 ms."
              description: Check the throughput limit of its disk, and whether the database fits into memory.

  - name: a slow link is reported, a few slow probes are not
    interval: 1m
    input_series:
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="0.0128", To="b2"}
        values: 0+50x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="0.2048", To="b2"}
        values: 0+100x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="+Inf", To="b2"}
        values: 0+100x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="0.0128", To="c3"}
        values: 0+95x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="0.2048", To="c3"}
        values: 0+100x40
      - series: etcd_network_peer_round_trip_time_seconds_bucket{job="etcd-a", instance="m1", le="+Inf", To="c3"}
        values: 0+100x40
    alert_rule_test:
      - {alertname: EtcdPeerLatencyHigh, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdPeerLatencyHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1, To: b2}
            exp_annotations:
              summary: "etcd-a: round trips from m1 to b2 take over 100 ms."
              description: >-
                Check the network. If the members are far apart, raise --heartbeat-interval and --election-timeout.

  - name: watchers that stay behind are reported, those that catch up are not
    interval: 1m
    input_series:
      - series: etcd_debugging_mvcc_slow_watcher_total{job="etcd-a", instance="m1"}
        values: 2x20
      - series: etcd_debugging_mvcc_slow_watcher_total{job="etcd-a", instance="m2"}
        values: 500x9 0 3x9
    alert_rule_test:
      - {alertname: EtcdWatchersLagging, eval_time: 14m, exp_alerts: []}
      - alertname: EtcdWatchersLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: watchers on m1 have been behind for 15 minutes."
              description: Find the client that reads its events too slowly. A compaction can cancel its watches.

  - name: more than 80 % of the file descriptors are reported
    interval: 1m
    input_series:
      - series: process_open_fds{job="etcd-a", instance="m1"}
        values: 790x14 900x14
      - series: process_max_fds{job="etcd-a", instance="m1"}
        values: 1000x29
    alert_rule_test:
      - {alertname: EtcdFileDescriptorsLow, eval_time: 14m, exp_alerts: []}
      - alertname: EtcdFileDescriptorsLow
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 uses over 80 % of its file descriptors."
              description: Find the client that leaks connections, or raise the hard limit on open files.

  - name: a certificate is a warning between 14 and 2 days before it expires
    interval: 1m
    input_series:
      - series: etcd_tls_certificate_expiry_seconds{job="etcd-a", instance="m1", file="server.crt"}
        values: 1210800-60x40
      - series: etcd_tls_certificate_expiry_seconds{job="etcd-a", instance="m1", file="peer.crt"}
        values: 3600-60x40
    alert_rule_test:
      - {alertname: EtcdCertificateExpiresSoon, eval_time: 19m, exp_alerts: []}
      - alertname: EtcdCertificateExpiresSoon
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1, file: server.crt}
            exp_annotations:
              summary: "etcd-a: server.crt of m1 expires within 14 days."
              description: Renew the certificate and replace the file. The member needs no restart.

  - name: an expired certificate is critical until it is replaced
    interval: 1m
    input_series:
      - series: etcd_tls_certificate_expiry_seconds{job="etcd-a", instance="m1", file="peer.crt"}
        values: -60 -120 7776000
    alert_rule_test:
      - {alertname: EtcdCertificateExpiresNow, eval_time: 2m, exp_alerts: []}
      - alertname: EtcdCertificateExpiresNow
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1, file: peer.crt}
            exp_annotations:
              summary: "etcd-a: peer.crt of m1 has less than 2 days left."
              description: Replace the file now. New connections fail once the certificate has expired.

  - name: handshakes that keep failing are reported, a short burst is not
    interval: 1m
    input_series:
      - series: balsa_failed_handshakes_total{job="etcd-a", instance="m1", side="client", reason="refused"}
        values: 0+1x20
      - series: balsa_failed_handshakes_total{job="etcd-a", instance="m1", side="peer", reason="refused"}
        values: 0x3 9x17
    alert_rule_test:
      - alertname: EtcdHandshakesFailing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, side: client}
            exp_annotations:
              summary: "etcd-a: TLS handshakes with a client keep failing."
              description: Run `etcdctl clients` for the address and the error. After a change of the CA, restart kube-apiserver.
      - {alertname: EtcdHandshakesFailing, eval_time: 9m, exp_alerts: []}

  - name: new failures of the audit log are reported, old ones are not
    interval: 1m
    input_series:
      - series: balsa_audit_write_failures_total{job="etcd-a", instance="m1"}
        values: 1x10 2
      - series: balsa_audit_refused_requests_total{job="etcd-a", instance="m2"}
        values: 0x10 5
      - series: balsa_audit_dropped_records_total{job="etcd-a", instance="m3"}
        values: 0x10 5
    alert_rule_test:
      - {alertname: EtcdAuditLogFailing, eval_time: 10m, exp_alerts: []}
      - alertname: EtcdAuditLogFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 cannot write its audit log."
              description: Free or repair the disk of --audit-log. Until then, requests fail or are not recorded.
          - exp_labels: {severity: critical, job: etcd-a, instance: m2}
            exp_annotations:
              summary: "etcd-a: m2 cannot write its audit log."
              description: Free or repair the disk of --audit-log. Until then, requests fail or are not recorded.
          - exp_labels: {severity: critical, job: etcd-a, instance: m3}
            exp_annotations:
              summary: "etcd-a: m3 cannot write its audit log."
              description: Free or repair the disk of --audit-log. Until then, requests fail or are not recorded.

  - name: a sick member is reported until it recovers
    interval: 1m
    input_series:
      - series: balsa_member_sick{job="etcd-a", instance="m1"}
        values: 0 1x3 0x3
    alert_rule_test:
      - {alertname: EtcdMemberSick, eval_time: 1m, exp_alerts: []}
      - {alertname: EtcdMemberSick, eval_time: 6m, exp_alerts: []}
      - alertname: EtcdMemberSick
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 cannot serve, although other members can."
              description: Run etcdctl diagnostic, which names the cause. Clients without another endpoint fail.

  - name: a hung disk is reported until it recovers
    interval: 1m
    input_series:
      - series: balsa_member_fault{job="etcd-a", instance="m1", cause="hung_disk"}
        values: 0 1x3 0x3
    alert_rule_test:
      - {alertname: EtcdDiskHung, eval_time: 1m, exp_alerts: []}
      - {alertname: EtcdDiskHung, eval_time: 6m, exp_alerts: []}
      - alertname: EtcdDiskHung
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1, cause: hung_disk}
            exp_annotations:
              summary: "etcd-a: m1 has a disk that hangs."
              description: Check the volume and the kernel log. If the disk does not recover, replace the member.

  - name: damage is reported until it is repaired, and the repair for an hour
    interval: 1m
    input_series:
      - series: balsa_data_contradicted{job="etcd-a", instance="m2"}
        values: 0 1x3 0x70
      - series: balsa_data_damaged{job="etcd-a", instance="m1"}
        values: 0 1x3 0x70
      - series: balsa_data_last_repair_timestamp_seconds{job="etcd-a", instance="m1"}
        values: 0x4 300x70
      - series: balsa_data_last_repair_timestamp_seconds{job="etcd-a", instance="m2"}
        values: 0x75
    alert_rule_test:
      - {alertname: EtcdDataDamaged, eval_time: 1m, exp_alerts: []}
      - alertname: EtcdDataDamaged
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 has other data than its peers."
              description: Run etcdctl diagnostic. Restart a damaged member with --auto-repair, or replace it.
      - {alertname: EtcdTwoHistories, eval_time: 1m, exp_alerts: []}
      - alertname: EtcdTwoHistories
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m2}
            exp_annotations:
              summary: "etcd-a: m2 has another history than a cluster that lists it."
              description: Run etcdctl diagnostic with all endpoints. Keep copies of all data directories.
      - {alertname: EtcdDataRepaired, eval_time: 70m, exp_alerts: []}
      - alertname: EtcdDataRepaired
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 has repaired its database."
              description: Check its disk and memory, and restart clients that cache data.

  - name: a growing lag of the backup is reported, the usual lag of a follower is not
    interval: 1m
    input_series:
      - series: balsa_backup_lag_seconds{job="etcd-a", instance="m1"}
        values: 0+60x15 0x5
      - series: balsa_backup_lag_seconds{job="etcd-a", instance="m2"}
        values: 40x20
    alert_rule_test:
      - {alertname: EtcdBackupLagging, eval_time: 9m, exp_alerts: []}
      - {alertname: EtcdBackupLagging, eval_time: 18m, exp_alerts: []}
      - alertname: EtcdBackupLagging
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 has changes that are not in the backup."
              description: Read the log of the member, and check the backup store. Save a snapshot meanwhile.

  - name: a backup that is broken or no longer checked is reported, a good or disabled one is not
    interval: 1m
    input_series:
      - series: balsa_backup_restorable_timestamp_seconds{job="etcd-a", instance="m1"}
        values: 60x40
      - series: balsa_backup_restorable_timestamp_seconds{job="etcd-a", instance="m2"}
        values: 0x40
      - series: balsa_backup_problem{job="etcd-a", instance="m2"}
        values: 1x40
      - series: balsa_backup_base_overdue{job="etcd-a", instance="slow"}
        values: 1x40
      - series: balsa_backup_losses_total{job="etcd-a", instance="m2"}
        values: 0 1x40
      - series: balsa_backup_restorable_timestamp_seconds{job="etcd-a", instance="good"}
        values: 0+60x40
      - series: balsa_backup_restorable_timestamp_seconds{job="etcd-a", instance="off"}
        values: 0x40
    alert_rule_test:
      - {alertname: EtcdBackupNotRestorable, eval_time: 2m, exp_alerts: []}
      - {alertname: EtcdBackupLostHistory, eval_time: 0m, exp_alerts: []}
      - {alertname: EtcdBackupBaseOverdue, eval_time: 20m, exp_alerts: []}
      - alertname: EtcdBackupBaseOverdue
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: slow}
            exp_annotations:
              summary: "etcd-a: slow completes no new base of the backup."
              description: Restores get slower and nothing expires. Use a faster store, or raise --quota-backend-bytes.
      - alertname: EtcdBackupNotRestorable
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: m1 knows a restore to work only up to 1970-01-01 00:01:00 +0000 UTC."
              description: Read the log of the member, and check the backup store. Save a snapshot meanwhile.
          - exp_labels: {severity: warning, job: etcd-a, instance: m2}
            exp_annotations:
              summary: "etcd-a: m2 knows of no restorable moment."
              description: Read the log of the member, and check the backup store. Save a snapshot meanwhile.
      - alertname: EtcdBackupLostHistory
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m2}
            exp_annotations:
              summary: "etcd-a: m2 has found a loss or a gap in the backup."
              description: Read the log of the member, and run etcdutl backup verify.

  - name: prefix quotas
    interval: 1m
    input_series:
      - series: balsa_prefix_quota_used_bytes{job="etcd-a", instance="m1", pattern="/t/*/"}
        values: 50x9 90x20
      - series: balsa_prefix_quota_limit_bytes{job="etcd-a", instance="m1", pattern="/t/*/"}
        values: 100x30
      - series: balsa_prefix_quota_refused_requests_total{job="etcd-a", instance="m1", pattern="/t/*/"}
        values: 0x15 3x14
    alert_rule_test:
      - {alertname: EtcdPrefixQuotaAlmostFull, eval_time: 12m, exp_alerts: []}
      - alertname: EtcdPrefixQuotaAlmostFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, pattern: "/t/*/"}
            exp_annotations:
              summary: "etcd-a: a prefix /t/*/ uses 90% of its quota."
              description: Run etcdctl diagnostic, which names the prefix, its hottest keys and the remedy.
      - {alertname: EtcdPrefixQuotaExceeded, eval_time: 12m, exp_alerts: []}
      - alertname: EtcdPrefixQuotaExceeded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, pattern: "/t/*/"}
            exp_annotations:
              summary: "etcd-a: a prefix /t/*/ is full, and writes to it fail."
              description: Run etcdctl diagnostic, which names the prefix, its hottest keys and the remedy.

  - name: free space of a small volume
    interval: 1m
    input_series:
      - series: balsa_disk_free_bytes{job="etcd-a", instance="m1", dir="wal"}
        values: 8000000x9 1900000x9
      - series: balsa_disk_size_bytes{job="etcd-a", instance="m1", dir="wal"}
        values: 128000000x19
    alert_rule_test:
      - {alertname: EtcdDiskAlmostFull, eval_time: 9m, exp_alerts: []}
      - {alertname: EtcdDiskFull, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdDiskFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: the disk of m1 is full."
              description: Enlarge the volume, or delete files of other programs. The member exits when a file cannot grow.

  - name: free disk space
    interval: 1m
    input_series:
      - series: balsa_disk_free_bytes{job="etcd-a", instance="m1", dir="database"}
        values: 2000000000x9 500000000x9 0x9
      - series: etcd_mvcc_db_total_size_in_bytes{job="etcd-a", instance="m1"}
        values: 1000000000x29
    alert_rule_test:
      - {alertname: EtcdDiskAlmostFull, eval_time: 9m, exp_alerts: []}
      - alertname: EtcdDiskAlmostFull
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: the disk of m1 is almost full."
              description: Enlarge the volume, or delete files of other programs. The member exits when a file cannot grow.
      - {alertname: EtcdDiskFull, eval_time: 18m, exp_alerts: []}
      - alertname: EtcdDiskFull
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: critical, job: etcd-a, instance: m1}
            exp_annotations:
              summary: "etcd-a: the disk of m1 is full."
              description: Enlarge the volume, or delete files of other programs. The member exits when a file cannot grow.
