# Alerts for oarlock clusters. Every alert has a test in alerts_test.yml. The scrape job is called "oarlock". The labels
# "job" and "namespace" tell clusters apart. For a job with another name, repeat the first two rules. The job needs
# "honor_labels: true", or a target's label such as "group" replaces the one that these rules use.
groups:
  - name: oarlock
    rules:
      # Without a server that answers, no other metric exists. Targets can also vanish, as pods do.
      - alert: OarlockClusterDown
        expr: >-
          max by (job, namespace) (up{job="oarlock"}) == 0 or absent(up{job="oarlock"})
          or max by (job, namespace) (max_over_time(up{job="oarlock"}[1d])) unless on (job, namespace) up{job="oarlock"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} answers: the cluster is down, or Prometheus cannot reach it."
      - alert: OarlockServerDown
        expr: up{job="oarlock"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Another failure can stop the cluster."
      - alert: OarlockClusterStopped
        expr: max by (job, namespace) (oarlock_verdict) == 3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster, a group or a shard accepts no writes. `oarlock status` says why."
      # One server's "unknown" does not count: it may be waiting to be added.
      - alert: OarlockClusterDegraded
        expr: max by (job, namespace) (oarlock_verdict == 1) or min by (job, namespace) (oarlock_verdict) == 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A member is down or has a defect, or no server can judge the cluster. See `oarlock status`."
      - alert: OarlockNoLeader
        expr: max by (job, namespace, group) (oarlock_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no leader: writes are unavailable. See `oarlock status`."
      - alert: OarlockShardsUnavailable
        expr: >-
          max by (job, namespace, kind) (oarlock_shards{state="unavailable"}) > 0
          or max by (job, namespace, kind) (oarlock_shard_replicas{state="no_leader"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shards of the kind {{ $labels.kind }} have no leader, or a server cannot reach it. See `oarlock status`."
      - alert: OarlockShardProblem
        expr: sum by (job, namespace, server) (oarlock_shard_replicas{state=~"problem|stopped"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} replicas of shards on server {{ $labels.server }} have a problem. See `oarlock status`."
      - alert: OarlockServerStopped
        expr: oarlock_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.server }} has stopped after a failure. Read its log before you restart it."
      - alert: OarlockReplicasDiffer
        expr: max by (job, namespace, group) (oarlock_differences) > 0
        labels: {severity: critical}
        annotations:
          summary: "The replicas of group {{ $labels.group }} differ. Run `oarlock verify`."
      - alert: OarlockQuarantined
        expr: oarlock_quarantined == 1
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.server }} is quarantined: its state differs from that of the majority. Run `oarlock verify`."
      - alert: OarlockReadOnly
        expr: oarlock_read_only == 1
        labels: {severity: critical}
        annotations:
          summary: "New commands are refused, because no majority has disk space. `oarlock status` says how much to free."
      - alert: OarlockDiskLow
        expr: oarlock_disk_low == 1 or oarlock_disk_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} is short of disk space. `oarlock status` says how much to free."
      - alert: OarlockStorageHung
        expr: oarlock_storage_hung == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of server {{ $labels.server }} does not respond."
      - alert: OarlockDiskSlow
        expr: histogram_quantile(0.99, sum by (job, namespace, server, le) (rate(oarlock_stage_seconds_bucket{stage="disk"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in 100 writes to the log of server {{ $labels.server }} takes {{ $value | humanizeDuration }} or longer."
      - alert: OarlockStateMachineHung
        expr: oarlock_apply_hung_seconds > 10
        labels: {severity: critical}
        annotations:
          summary: "The state machine of server {{ $labels.server }} has executed nothing for {{ $value | humanizeDuration }}."
      - alert: OarlockFollowerSilent
        expr: oarlock_follower_silent_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader has had no response from server {{ $labels.follower }}."
      - alert: OarlockFollowerBehind
        expr: min_over_time(oarlock_follower_lag_entries[5m]) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.follower }} is {{ $value }} entries behind, and does not catch up."
      # Only a cluster with spares has this metric.
      - alert: OarlockNoSpare
        expr: max by (job, namespace) (oarlock_spares_ready) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No spare is ready, so the next dead voter will not be replaced. `oarlock status` says why."
      # Every shard that is created or moved has an election, so a cluster with shards counts only those of group 1.
      # A rolling restart moves leaderships. It excuses the elections, unless a server has restarted more than twice.
      - alert: OarlockManyElections
        expr: >-
          ((sum by (job, namespace) (increase(oarlock_elections_total[15m])) > 5 unless on (job, namespace) oarlock_shard_servers)
          or (max by (job, namespace) (changes(oarlock_term{group="1"}[15m])) > 5 and on (job, namespace) oarlock_shard_servers))
          unless on (job, namespace) (max by (job, namespace) (changes(process_start_time_seconds[20m])) > 0 <= 2)
        labels: {severity: warning}
        annotations:
          summary: "Leadership does not settle: {{ $value | humanize }} elections in 15 minutes. Check network, disks and CPU."
      - alert: OarlockCommandsRefused
        expr: sum by (job, namespace, server, queue) (rate(oarlock_queue_refused_total[5m]) or rate(oarlock_server_queue_refused_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} refuses requests, because its queue {{ $labels.queue }} is full."
      # A short-lived certificate is due in the last quarter of its lifetime. Older servers do not report the lifetime,
      # so one day is assumed.
      - alert: OarlockCertificateExpires
        expr: >-
          oarlock_expiry_timestamp_seconds - time()
          < clamp_max((oarlock_lifetime_seconds or oarlock_expiry_timestamp_seconds * 0 + 86400) / 4, 7 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} of server {{ $labels.server }} expires in {{ $value | humanizeDuration }}."
      # Only a cluster with an archive has this metric.
      - alert: OarlockArchiveBehind
        expr: time() - min by (job, namespace) (oarlock_archive_due_timestamp_seconds) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The archive is behind. Check that the archiver runs, and read its log."
      # These two fit a daily backup. If you take backups more often, lower all three limits.
      - alert: OarlockBackupOld
        expr: >-
          time() - max by (job, namespace, group) (oarlock_last_backup_timestamp_seconds > 0) > 26 * 3600
          or on (job, namespace) time() - min by (job, namespace) (oarlock_oldest_backup_timestamp_seconds > 0) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last good backup of {{ with $labels.group }}group {{ . }}{{ else }}a shard or group{{ end }} is {{ $value | humanizeDuration }} old."
      - alert: OarlockNoBackup
        expr: >-
          max by (job, namespace, group) (oarlock_last_backup_timestamp_seconds) == 0
          or on (job, namespace) min by (job, namespace) (oarlock_oldest_backup_timestamp_seconds) == 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.group }}Group {{ . }}{{ else }}A shard or group{{ end }} has no backup. Run `oarlock backup` or `oarlock archive`."
      - alert: OarlockLogLinesLost
        expr: increase(oarlock_log_lines_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} loses log lines. Check what reads its log."
      - alert: OarlockTrouble
        expr: oarlock_troubles > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} needs an operator. `oarlock status` says why."
      - alert: OarlockVersionsDiffer
        expr: count by (job, namespace) (count by (job, namespace, version) (oarlock_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "An upgrade is not finished: the servers run {{ $value }} versions."
      # The rules above would take these clusters for one, so a healthy one could hide another. An id of zeros is no id yet.
      - alert: OarlockClustersMixed
        expr: count by (job, namespace) (count by (job, namespace, cluster) (oarlock_info{cluster!~"[0-]*"})) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} clusters share a job and a namespace. Give the targets of each their own label `namespace`."
