# Unit tests of rules.yml: promtool test rules rules_test.yml. Each alert must be inactive at one time and firing at another.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: PontoonNoSequencer
    interval: 10s
    input_series:
      - series: 'pontoon_sequencer_serving{job="pontoon-etcd", instance="n1"}'
        values: 1x6 0x12
      - series: 'pontoon_sequencer_serving{job="pontoon-etcd", instance="n2"}'
        values: 0x18
    alert_rule_test:
      - {alertname: PontoonNoSequencer, eval_time: 2m}
      - alertname: PontoonNoSequencer
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: cluster has no sequencer
              description: 'No node of pontoon-etcd is the sequencer, so all writes are blocked.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-cluster-without-a-sequencer
  - name: PontoonRangesLeaderless
    interval: 30s
    input_series:
      - series: 'pontoon_ranges{job="pontoon-etcd", instance="n1", state="leaderless"}'
        values: 0x4 2x10
    alert_rule_test:
      - {alertname: PontoonRangesLeaderless, eval_time: 2m30s}
      - alertname: PontoonRangesLeaderless
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: ranges have no leader
              description: '2 ranges of pontoon-etcd have no leader. Requests for their keys wait or fail.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#ranges-without-a-leader
  - name: PontoonRangesThin
    interval: 5m
    input_series:
      - series: 'pontoon_ranges{job="pontoon-etcd", instance="n1", state="thin"}'
        values: 0x1 7x3 stale
      - series: 'pontoon_ranges{job="pontoon-etcd", instance="n2", state="thin"}'
        values: _x5 7x10
    alert_rule_test:
      - {alertname: PontoonRangesThin, eval_time: 35m}
      - alertname: PontoonRangesThin
        eval_time: 45m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: ranges are under-replicated
              description: '7 ranges of pontoon-etcd have been under-replicated for 30 minutes.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#too-few-replicas
  - name: PontoonNoNodeMayFail
    interval: 5m
    input_series:
      - series: 'pontoon_nodes_may_fail{job="pontoon-etcd", instance="n1"}'
        values: 1x4 0x24
      - series: 'pontoon_nodes{job="pontoon-etcd", instance="n1"}'
        values: 3x30
    alert_rule_test:
      - {alertname: PontoonNoNodeMayFail, eval_time: 1h20m}
      - alertname: PontoonNoNodeMayFail
        eval_time: 1h40m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: cluster cannot tolerate another node failure
              description: 'If one more node of pontoon-etcd fails, some ranges will lose quorum.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#too-few-replicas
  - name: PontoonReplicasDiffer
    interval: 1m
    input_series:
      - series: 'pontoon_range_corrupt_total{job="pontoon-etcd", instance="n1"}'
        values: 0x10 1x20
    alert_rule_test:
      - {alertname: PontoonReplicasDiffer, eval_time: 9m}
      - alertname: PontoonReplicasDiffer
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: range replicas are inconsistent
              description: 'A replica on n1 was inconsistent with the majority of its range and was replaced.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#replicas-that-differ
  - name: PontoonTableCorrupt
    interval: 1m
    input_series:
      - series: 'pontoon_storage_corrupt_files{job="pontoon-etcd", instance="n1", engine="data"}'
        values: 0x10 1x20
    alert_rule_test:
      - {alertname: PontoonTableCorrupt, eval_time: 9m}
      - alertname: PontoonTableCorrupt
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, engine: data, severity: warning}
            exp_annotations:
              summary: a node has found a corrupt table
              description: 'A table on n1 had a corrupt block. Check its disk, and that the replicas were replaced.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-corrupt-table
  - name: PontoonReplicaStopped
    interval: 1m
    input_series:
      - series: 'pontoon_raft_replicas_stopped{job="pontoon-etcd", instance="n1", group="data"}'
        values: 0x10 1x20
    alert_rule_test:
      - {alertname: PontoonReplicaStopped, eval_time: 9m}
      - alertname: PontoonReplicaStopped
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, group: data, severity: critical}
            exp_annotations:
              summary: a replica has stopped
              description: 'A replica on n1 cannot read or apply its log, so its range tolerates one failure less.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-stopped-replica
  - name: PontoonClusterSplit
    interval: 1m
    input_series:
      - series: 'pontoon_split_peers{job="pontoon-etcd", instance="n1"}'
        values: 0x10 1x20
    alert_rule_test:
      - {alertname: PontoonClusterSplit, eval_time: 9m}
      - alertname: PontoonClusterSplit
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: the cluster has split in two
              description: 'n1 and its peers disagree about who was removed. Both sides may accept writes.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-split-cluster
  - name: PontoonDiskFullSoon
    interval: 5m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="pontoon-etcd", instance="n1"}'
        values: 100000x100
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="pontoon-etcd", instance="n1"}'
        values: 10000+150x100
      - series: 'etcd_server_quota_backend_bytes{job="pontoon-etcd", instance="n2"}'
        values: 100000x100
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="pontoon-etcd", instance="n2"}'
        values: 10000+10x100
    alert_rule_test:
      - {alertname: PontoonDiskFullSoon, eval_time: 4h}
      - alertname: PontoonDiskFullSoon
        eval_time: 7h
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: node will run out of space within three days
              description: 'At the growth rate of the last six hours, n1 will run out of space within three days.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-full-node
  - name: PontoonDiskSlow
    interval: 1m
    input_series:
      - series: 'pontoon_storage_sync_duration_seconds_bucket{job="pontoon-etcd", instance="n1", engine="data", le="0.01"}'
        values: 0+100x5 500x20
      - series: 'pontoon_storage_sync_duration_seconds_bucket{job="pontoon-etcd", instance="n1", engine="data", le="0.08"}'
        values: 0+100x25
      - series: 'pontoon_storage_sync_duration_seconds_bucket{job="pontoon-etcd", instance="n1", engine="data", le="+Inf"}'
        values: 0+100x25
      - series: 'pontoon_raft_heartbeat_interval_seconds{job="pontoon-etcd", instance="n1", group="data"}'
        values: 0.1x25
      - series: 'pontoon_raft_heartbeat_interval_seconds{job="pontoon-etcd", instance="n1", group="placement"}'
        values: 0.1x25
    alert_rule_test:
      - {alertname: PontoonDiskSlow, eval_time: 14m}
      - alertname: PontoonDiskSlow
        eval_time: 18m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: disk sync latency is high
              description: 'The 99th percentile disk sync latency on n1 is 79.3ms.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-slow-disk
  - name: PontoonWatchersLate
    interval: 1m
    input_series:
      - series: 'pontoon_watch_lag_seconds{job="pontoon-etcd", instance="n1"}'
        values: 0x5 60x20
    alert_rule_test:
      - {alertname: PontoonWatchersLate, eval_time: 9m}
      - alertname: PontoonWatchersLate
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: watchers are lagging
              description: 'A watcher on n1 is lagging by 1m 0s.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#late-watchers
  - name: PontoonWatchersStalled
    interval: 1m
    input_series:
      - series: 'pontoon_watch_stalled_watchers{job="pontoon-etcd", instance="n1"}'
        values: 0x5 3x20
    alert_rule_test:
      - {alertname: PontoonWatchersStalled, eval_time: 6m}
      - alertname: PontoonWatchersStalled
        eval_time: 8m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: watchers are stalled
              description: '3 watchers on n1 receive no events, because a watched range is unavailable.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#stalled-watchers
  - name: PontoonLeasesWait
    interval: 1m
    input_series:
      - series: 'pontoon_lease_revocations_waiting{job="pontoon-etcd", instance="n1"}'
        values: 0x5 100+100x40
      - series: 'pontoon_lease_revocations_waiting{job="pontoon-etcd", instance="n2"}'
        values: 5000-100x45
    alert_rule_test:
      - {alertname: PontoonLeasesWait, eval_time: 20m}
      - alertname: PontoonLeasesWait
        eval_time: 30m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: lease revocation is falling behind
              description: 'The backlog of expired leases on n1 is growing. Their keys have not been deleted yet.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#late-leases
  - name: PontoonTransactionInDoubt
    interval: 30s
    input_series:
      - series: 'pontoon_lock_oldest_seconds{job="pontoon-etcd", instance="n1"}'
        values: 0x4 15x10
    alert_rule_test:
      - {alertname: PontoonTransactionInDoubt, eval_time: 2m30s}
      - alertname: PontoonTransactionInDoubt
        eval_time: 4m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: transaction is blocked
              description: 'A transaction has held locks on n1 for 15s. Writes to its keys are blocked.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#transactions-in-doubt
  - name: PontoonNodeProblem
    interval: 1m
    input_series:
      - series: 'pontoon_node_problems{job="pontoon-etcd", instance="n1", level="problem"}'
        values: 0x10 1x20
      - series: 'pontoon_node_problems{job="pontoon-etcd", instance="n1", level="warning"}'
        values: 1x30
    alert_rule_test:
      - {alertname: PontoonNodeProblem, eval_time: 14m}
      - alertname: PontoonNodeProblem
        eval_time: 17m
        exp_alerts:
          - exp_labels: {instance: n1, job: pontoon-etcd, level: problem, severity: critical}
            exp_annotations:
              summary: a node reports a problem
              description: Run pontoon cluster status on n1 for details.
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#problems-that-a-node-reports
  - name: PontoonCertificateExpires
    interval: 5m
    input_series:
      - series: 'pontoon_certificate_expires_seconds{job="pontoon-etcd", instance="n1", file="server.crt"}'
        values: 604860-300x25
      - series: 'pontoon_certificate_lifetime_seconds{job="pontoon-etcd", instance="n1", file="server.crt"}'
        values: 31536000x25
      - series: 'pontoon_certificate_expires_seconds{job="pontoon-etcd", instance="n2", file="server.crt"}'
        values: 80000-300x25
      - series: 'pontoon_certificate_lifetime_seconds{job="pontoon-etcd", instance="n2", file="server.crt"}'
        values: 86400x25
    alert_rule_test:
      - {alertname: PontoonCertificateExpires, eval_time: 50m}
      - alertname: PontoonCertificateExpires
        eval_time: 1h40m
        exp_alerts:
          - exp_labels: {file: server.crt, instance: n1, job: pontoon-etcd, severity: critical}
            exp_annotations:
              summary: certificate expires soon
              description: 'server.crt on n1 expires in 6d 22h 21m 0s.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#connections
  - name: PontoonAdoptionBehind
    interval: 1m
    input_series:
      - series: 'pontoon_adoption_behind{job="pontoon-etcd", instance="n1", adoption="blue"}'
        values: 0x3 1x9
      - series: 'pontoon_adoption_behind{job="pontoon-etcd", instance="n1", adoption="green"}'
        values: 0x13
    alert_rule_test:
      - {alertname: PontoonAdoptionBehind, eval_time: 7m}
      - alertname: PontoonAdoptionBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, adoption: blue, severity: warning}
            exp_annotations:
              summary: an adoption does not follow its source
              description: Run pontoon adopt status blue on pontoon-etcd for details.
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/deploy/adopting-etcd.md#standbys
  - name: PontoonBackupFailing
    interval: 5m
    input_series:
      - series: 'pontoon_backup_late_seconds{job="pontoon-etcd", instance="n1", archive="stalled"}'
        values: 0+300x12
      - series: 'pontoon_backup_interval_seconds{job="pontoon-etcd", instance="n1", archive="stalled"}'
        values: 300x12
      - series: 'pontoon_backup_failed{job="pontoon-etcd", instance="n1", archive="stalled"}'
        values: 0x12
      - series: 'pontoon_backup_failed{job="pontoon-etcd", instance="n1", archive="daily"}'
        values: 0x3 1x9
    alert_rule_test:
      - {alertname: PontoonBackupFailing, eval_time: 30m}
      - alertname: PontoonBackupFailing
        eval_time: 40m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, archive: stalled, severity: warning}
            exp_annotations:
              summary: scheduled backups are failing or overdue
              description: 'Backups of pontoon-etcd to location stalled are failing or overdue.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
          - exp_labels: {job: pontoon-etcd, archive: daily, severity: warning}
            exp_annotations:
              summary: scheduled backups are failing or overdue
              description: 'Backups of pontoon-etcd to location daily are failing or overdue.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
  - name: PontoonBackupOld
    interval: 5m
    input_series:
      - series: 'pontoon_backup_last_success_timestamp_seconds{job="pontoon-etcd", instance="n1", archive="a"}'
        values: 0x600
      - series: 'pontoon_backup_last_success_timestamp_seconds{job="weekly", instance="n1", archive="b"}'
        values: 0x600
      - series: 'pontoon_backup_interval_seconds{job="weekly", instance="n1", archive="b"}'
        values: 604800x600
    alert_rule_test:
      - {alertname: PontoonBackupOld, eval_time: 47h}
      - alertname: PontoonBackupOld
        eval_time: 49h
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: warning}
            exp_annotations:
              summary: no recent backup
              description: 'The newest backup of pontoon-etcd is more than two days old.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
  - name: PontoonHistoryHeld
    interval: 5m
    input_series:
      - series: 'pontoon_hold_age_seconds{job="pontoon-etcd", instance="n1", id="1", reader="the next backup"}'
        values: 7200+300x20
      - series: 'pontoon_hold_age_seconds{job="pontoon-etcd", instance="n1", id="3", reader="a backup"}'
        values: 0+300x20
    alert_rule_test:
      - {alertname: PontoonHistoryHeld, eval_time: 55m}
      - alertname: PontoonHistoryHeld
        eval_time: 75m
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, reader: a backup, severity: warning}
            exp_annotations:
              summary: compacted history is being retained on disk
              description: 'Compacted history of pontoon-etcd has been held for a backup for more than an hour.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
  - name: PontoonBalancePaused
    interval: 5m
    input_series:
      - series: 'pontoon_balance_paused{job="pontoon-etcd", instance="n1", scheduler="merge"}'
        values: 1x330
    alert_rule_test:
      - {alertname: PontoonBalancePaused, eval_time: 20h}
      - alertname: PontoonBalancePaused
        eval_time: 26h
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, scheduler: merge, severity: info}
            exp_annotations:
              summary: rebalancing scheduler is paused
              description: 'The scheduler merge of pontoon-etcd has been paused for a day.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/scaling-and-membership.md#changing-the-cluster
  - name: PontoonTwoVersions
    interval: 5m
    input_series:
      - series: 'pontoon_build_info{job="pontoon-etcd", instance="n1", version="0.4.0"}'
        values: 1x330
      - series: 'pontoon_build_info{job="pontoon-etcd", instance="n2", version="0.5.0"}'
        values: 1x330
    alert_rule_test:
      - {alertname: PontoonTwoVersions, eval_time: 20h}
      - alertname: PontoonTwoVersions
        eval_time: 26h
        exp_alerts:
          - exp_labels: {job: pontoon-etcd, severity: info}
            exp_annotations:
              summary: nodes run different versions
              description: 'Nodes of pontoon-etcd have run 2 versions for a day. A rolling upgrade is incomplete.'
              runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/rolling-upgrades-and-rollback.md#finish
