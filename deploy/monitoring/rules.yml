# Alerting and recording rules for Pontoon. docs/operate/monitoring.md explains them. etcd's own rules cover the rest: nodes that
# are down, slow requests, slow disks. Load them as well.
#
# Metrics of the placement leader move to another node after each election, so the rules take the maximum over all
# nodes of a cluster. The labels "cluster" and "namespace" are empty outside Kubernetes.
groups:
  - name: pontoon-recordings
    rules:
      - record: pontoon:left_bytes
        expr: etcd_server_quota_backend_bytes - etcd_mvcc_db_total_size_in_bytes
      - record: pontoon:requests:rate5m
        expr: sum by (cluster, namespace, job, grpc_method) (rate(pontoon_request_seconds_count[5m]))
      - record: pontoon:request_seconds:p99
        expr: histogram_quantile(0.99, sum by (cluster, namespace, job, grpc_method, le) (rate(pontoon_request_seconds_bucket[5m])))
      - record: pontoon:revisions:rate5m
        expr: sum by (cluster, namespace, job) (rate(pontoon_sequencer_revisions_total[5m]))
  - name: pontoon
    rules:
      - alert: PontoonNoSequencer
        expr: max by (cluster, namespace, job) (pontoon_sequencer_serving) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: cluster has no sequencer
          description: 'No node of {{ $labels.job }} is the sequencer, so all writes are blocked.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-cluster-without-a-sequencer
      - alert: PontoonRangesLeaderless
        expr: max by (cluster, namespace, job) (pontoon_ranges{state="leaderless"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: ranges have no leader
          description: '{{ $value }} ranges of {{ $labels.job }} have no leader. Requests for their keys wait or fail.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#ranges-without-a-leader
      - alert: PontoonRangesThin
        expr: max by (cluster, namespace, job) (pontoon_ranges{state="thin"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: ranges are under-replicated
          description: '{{ $value }} ranges of {{ $labels.job }} have been under-replicated for 30 minutes.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#too-few-replicas
      - alert: PontoonNoNodeMayFail
        expr: |-
          max by (cluster, namespace, job) (pontoon_nodes_may_fail) == 0
          and
          max by (cluster, namespace, job) (pontoon_nodes) >= 3
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: cluster cannot tolerate another node failure
          description: 'If one more node of {{ $labels.job }} fails, some ranges will lose quorum.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#too-few-replicas
      - alert: PontoonReplicasDiffer
        expr: increase(pontoon_range_corrupt_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: range replicas are inconsistent
          description: 'A replica on {{ $labels.instance }} was inconsistent with the majority of its range and was replaced.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#replicas-that-differ
      - alert: PontoonTableCorrupt
        expr: pontoon_storage_corrupt_files > 0
        labels:
          severity: warning
        annotations:
          summary: a node has found a corrupt table
          description: 'A table on {{ $labels.instance }} had a corrupt block. Check its disk, and that the replicas were replaced.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-corrupt-table
      - alert: PontoonReplicaStopped
        expr: pontoon_raft_replicas_stopped > 0
        labels:
          severity: critical
        annotations:
          summary: a replica has stopped
          description: 'A replica on {{ $labels.instance }} cannot read or apply its log, so its range tolerates one failure less.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-stopped-replica
      - alert: PontoonClusterSplit
        expr: pontoon_split_peers > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: the cluster has split in two
          description: '{{ $labels.instance }} and its peers disagree about who was removed. Both sides may accept writes.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-split-cluster
      - alert: PontoonDiskFullSoon
        expr: |-
          predict_linear(pontoon:left_bytes[6h], 3 * 24 * 3600) <= 0
          and
          pontoon:left_bytes offset 5h
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: node will run out of space within three days
          description: 'At the growth rate of the last six hours, {{ $labels.instance }} will run out of space within three days.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-full-node
      - alert: PontoonDiskSlow
        expr: |-
          histogram_quantile(0.99, sum by (cluster, namespace, job, instance, le) (rate(pontoon_storage_sync_duration_seconds_bucket[5m])))
          >
          max by (cluster, namespace, job, instance) (pontoon_raft_heartbeat_interval_seconds) / 3
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: disk sync latency is high
          description: 'The 99th percentile disk sync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#a-slow-disk
      - alert: PontoonWatchersLate
        expr: pontoon_watch_lag_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: watchers are lagging
          description: 'A watcher on {{ $labels.instance }} is lagging by {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#late-watchers
      - alert: PontoonWatchersStalled
        expr: pontoon_watch_stalled_watchers > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: watchers are stalled
          description: '{{ $value }} watchers on {{ $labels.instance }} receive no events, because a watched range is unavailable.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#stalled-watchers
      - alert: PontoonLeasesWait
        expr: |-
          deriv(pontoon_lease_revocations_waiting[10m]) > 0
          and
          min_over_time(pontoon_lease_revocations_waiting[10m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: lease revocation is falling behind
          description: 'The backlog of expired leases on {{ $labels.instance }} is growing. Their keys have not been deleted yet.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#late-leases
      - alert: PontoonTransactionInDoubt
        expr: pontoon_lock_oldest_seconds > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: transaction is blocked
          description: 'A transaction has held locks on {{ $labels.instance }} for {{ $value | humanizeDuration }}. Writes to its keys are blocked.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#transactions-in-doubt
      - alert: PontoonCertificateExpires
        expr: |-
          pontoon_certificate_expires_seconds < 7 * 24 * 3600
          and
          pontoon_certificate_expires_seconds <= pontoon_certificate_lifetime_seconds / 5
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: certificate expires soon
          description: '{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#connections
      - alert: PontoonNodeProblem
        expr: pontoon_node_problems{level="problem"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: a node reports a problem
          description: Run pontoon cluster status on {{ $labels.instance }} for details.
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/troubleshooting.md#problems-that-a-node-reports
      - alert: PontoonAdoptionBehind
        expr: max by (cluster, namespace, job, adoption) (pontoon_adoption_behind) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: an adoption does not follow its source
          description: Run pontoon adopt status {{ $labels.adoption }} on {{ $labels.job }} for details.
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/deploy/adopting-etcd.md#standbys
      - alert: PontoonBackupFailing
        expr: |-
          max by (cluster, namespace, job, archive) (pontoon_backup_late_seconds)
          >
          3 * max by (cluster, namespace, job, archive) (pontoon_backup_interval_seconds)
          or
          max by (cluster, namespace, job, archive) (pontoon_backup_failed) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: scheduled backups are failing or overdue
          description: 'Backups of {{ $labels.job }} to location {{ $labels.archive }} are failing or overdue.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
      - alert: PontoonBackupOld
        expr: |-
          time() - max by (cluster, namespace, job) (pontoon_backup_last_success_timestamp_seconds) > 2 * 24 * 3600
          unless
          min by (cluster, namespace, job) (pontoon_backup_interval_seconds) > 24 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: no recent backup
          description: 'The newest backup of {{ $labels.job }} is more than two days old.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
      - alert: PontoonHistoryHeld
        expr: |-
          max by (cluster, namespace, job, reader) (pontoon_hold_age_seconds) > 3600
          unless
          max by (cluster, namespace, job, reader) (pontoon_hold_age_seconds{reader="the next backup"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: compacted history is being retained on disk
          description: 'Compacted history of {{ $labels.job }} has been held for {{ $labels.reader }} for more than an hour.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/point-in-time-recovery.md#monitoring
      - alert: PontoonBalancePaused
        expr: max by (cluster, namespace, job, scheduler) (pontoon_balance_paused) == 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: rebalancing scheduler is paused
          description: 'The scheduler {{ $labels.scheduler }} of {{ $labels.job }} has been paused for a day.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/scaling-and-membership.md#changing-the-cluster
      - alert: PontoonTwoVersions
        expr: count by (cluster, namespace, job) (count by (cluster, namespace, job, version) (pontoon_build_info)) > 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: nodes run different versions
          description: 'Nodes of {{ $labels.job }} have run {{ $value }} versions for a day. A rolling upgrade is incomplete.'
          runbook_url: https://github.com/pontoon-kv/pontoon/blob/main/docs/operate/rolling-upgrades-and-rollback.md#finish
