# One test for each alert: it fires with these series. `sh scripts/deploy.sh` runs them.
rule_files: [alerts.yml]
tests:
  - name: OarlockClusterDown
    interval: 1m
    input_series: # One server fails, then the other; later both targets vanish.
      - {series: 'up{job="oarlock", instance="a:7190"}', values: '1 0x9 stale'}
      - {series: 'up{job="oarlock", instance="b:7190"}', values: '1x4 0x5 stale'}
      - {series: 'up{job="other", instance="c:7190"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: OarlockClusterDown, exp_alerts: []}
      - eval_time: 7m
        alertname: OarlockClusterDown
        exp_alerts: &cluster-down
          - exp_labels: {job: "oarlock", severity: "critical"}
            exp_annotations: {summary: "No server of oarlock answers: the cluster is down, or Prometheus cannot reach it."}
      - {eval_time: 11m, alertname: OarlockClusterDown, exp_alerts: *cluster-down}
      - {eval_time: 30m, alertname: OarlockClusterDown, exp_alerts: *cluster-down}
  - name: OarlockClusterStopped
    interval: 1m
    input_series:
      - {series: 'oarlock_verdict{job="oarlock", server="1"}', values: '1x20 3x20'}
      - {series: 'oarlock_verdict{job="oarlock", server="2"}', values: '2x62'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OarlockClusterStopped, exp_alerts: []}
      - eval_time: 35m
        alertname: OarlockClusterStopped
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "critical"}
            exp_annotations: {summary: "The cluster, a group or a shard accepts no writes. `oarlock status` says why."}
  - name: OarlockClusterDegraded
    interval: 1m
    input_series:
      - {series: 'oarlock_verdict{job="oarlock", server="1"}', values: '0x20 1x20 2x20'}
      - {series: 'oarlock_verdict{job="oarlock", server="2"}', values: '2x62'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OarlockClusterDegraded, exp_alerts: []}
      - eval_time: 35m
        alertname: OarlockClusterDegraded
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "A member is down or has a defect, or no server can judge the cluster. See `oarlock status`."}
      - eval_time: 60m
        alertname: OarlockClusterDegraded
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "A member is down or has a defect, or no server can judge the cluster. See `oarlock status`."}
  - name: OarlockServerDown
    interval: 1m
    input_series:
      - {series: 'up{job="oarlock", instance="a:7190"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockServerDown
        exp_alerts:
          - exp_labels: {job: "oarlock", instance: "a:7190", severity: "warning"}
            exp_annotations: {summary: "a:7190 does not answer. Another failure can stop the cluster."}
  - name: OarlockNoLeader
    interval: 1m
    input_series:
      - {series: 'oarlock_leader{job="oarlock", group="1", server="1"}', values: '0x10'}
      - {series: 'oarlock_leader{job="oarlock", group="1", server="2"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockNoLeader
        exp_alerts:
          - exp_labels: {job: "oarlock", group: "1", severity: "critical"}
            exp_annotations: {summary: "Group 1 has no leader: writes are unavailable. See `oarlock status`."}
  - name: OarlockShardsUnavailable
    interval: 1m
    input_series: # The catalog notices the first outage, and only a replica notices the second.
      - {series: 'oarlock_shards{job="oarlock", kind="kv", server="1", state="unavailable"}', values: '2x3 0x10'}
      - {series: 'oarlock_shard_replicas{job="oarlock", kind="kv", server="1", state="no_leader"}', values: '0x7 1x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockShardsUnavailable
        exp_alerts: &shards-unavailable
          - exp_labels: {job: "oarlock", kind: "kv", severity: "critical"}
            exp_annotations: {summary: "Shards of the kind kv have no leader, or a server cannot reach it. See `oarlock status`."}
      - {eval_time: 6m, alertname: OarlockShardsUnavailable, exp_alerts: []}
      - {eval_time: 10m, alertname: OarlockShardsUnavailable, exp_alerts: *shards-unavailable}
  - name: OarlockShardProblem
    interval: 1m
    input_series:
      - {series: 'oarlock_shard_replicas{job="oarlock", kind="kv", server="1", state="stopped"}', values: '2x10'}
      - {series: 'oarlock_shard_replicas{job="oarlock", kind="kv", server="1", state="moving"}', values: '5x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockShardProblem
        exp_alerts:
          - exp_labels: {job: "oarlock", server: "1", severity: "critical"}
            exp_annotations: {summary: "2 replicas of shards on server 1 have a problem. See `oarlock status`."}
  - name: OarlockServerStopped
    interval: 1m
    input_series:
      - {series: 'oarlock_stopped{server="1"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: OarlockServerStopped
        exp_alerts:
          - exp_labels: {server: "1", severity: "critical"}
            exp_annotations: {summary: "Server 1 has stopped after a failure. Read its log before you restart it."}
  - name: OarlockReplicasDiffer
    interval: 1m
    input_series:
      - {series: 'oarlock_differences{job="oarlock", group="1", server="2"}', values: '0 1x10'}
    alert_rule_test:
      - {eval_time: 0m, alertname: OarlockReplicasDiffer, exp_alerts: []}
      - eval_time: 1m
        alertname: OarlockReplicasDiffer
        exp_alerts:
          - exp_labels: {job: "oarlock", group: "1", severity: "critical"}
            exp_annotations: {summary: "The replicas of group 1 differ. Run `oarlock verify`."}
  - name: OarlockQuarantined
    interval: 1m
    input_series:
      - {series: 'oarlock_quarantined{server="1"}', values: '0 1x10'}
    alert_rule_test:
      - {eval_time: 0m, alertname: OarlockQuarantined, exp_alerts: []}
      - eval_time: 1m
        alertname: OarlockQuarantined
        exp_alerts:
          - exp_labels: {server: "1", severity: "critical"}
            exp_annotations: {summary: "Server 1 is quarantined: its state differs from that of the majority. Run `oarlock verify`."}
  - name: OarlockReadOnly
    interval: 1m
    input_series:
      - {series: 'oarlock_read_only{server="1"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: OarlockReadOnly
        exp_alerts:
          - exp_labels: {server: "1", severity: "critical"}
            exp_annotations: {summary: "New commands are refused, because no majority has disk space. `oarlock status` says how much to free."}
  - name: OarlockDiskLow
    interval: 1m
    input_series:
      - {series: 'oarlock_disk_low{server="1"}', values: '1x10'}
      - {series: 'oarlock_disk_full{server="1"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockDiskLow
        exp_alerts:
          - exp_labels: {server: "1", severity: "warning"}
            exp_annotations: {summary: "Server 1 is short of disk space. `oarlock status` says how much to free."}
  - name: OarlockStorageHung
    interval: 1m
    input_series:
      - {series: 'oarlock_storage_hung{server="1"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockStorageHung
        exp_alerts:
          - exp_labels: {server: "1", severity: "critical"}
            exp_annotations: {summary: "The disk of server 1 does not respond."}
  - name: OarlockDiskSlow
    interval: 1m
    input_series:
      - {series: 'oarlock_stage_seconds_bucket{job="oarlock", server="1", stage="disk", le="0.1024"}', values: '0x30'}
      - {series: 'oarlock_stage_seconds_bucket{job="oarlock", server="1", stage="disk", le="0.2048"}', values: '0+10x30'}
      - {series: 'oarlock_stage_seconds_bucket{job="oarlock", server="1", stage="disk", le="+Inf"}', values: '0+10x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: OarlockDiskSlow
        exp_alerts:
          - exp_labels: {job: "oarlock", server: "1", severity: "warning"}
            exp_annotations: {summary: "One in 100 writes to the log of server 1 takes 203.8ms or longer."}
  - name: OarlockStateMachineHung
    interval: 1m
    input_series:
      - {series: 'oarlock_apply_hung_seconds{server="1"}', values: '60x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: OarlockStateMachineHung
        exp_alerts:
          - exp_labels: {server: "1", severity: "critical"}
            exp_annotations: {summary: "The state machine of server 1 has executed nothing for 1m 0s."}
  - name: OarlockFollowerSilent
    interval: 1m
    input_series:
      - {series: 'oarlock_follower_silent_seconds{follower="3", server="1"}', values: '60x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: OarlockFollowerSilent
        exp_alerts:
          - exp_labels: {follower: "3", server: "1", severity: "warning"}
            exp_annotations: {summary: "The leader has had no response from server 3."}
  - name: OarlockFollowerBehind
    interval: 1m
    input_series:
      - {series: 'oarlock_follower_lag_entries{follower="3", server="1"}', values: '20000x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: OarlockFollowerBehind
        exp_alerts:
          - exp_labels: {follower: "3", server: "1", severity: "warning"}
            exp_annotations: {summary: "Server 3 is 20000 entries behind, and does not catch up."}
  - name: OarlockNoSpare
    interval: 1m
    input_series:
      - {series: 'oarlock_spares_ready{job="used", server="1"}', values: '1x4 0x4 stale'}
      - {series: 'oarlock_spares_ready{job="used", server="2"}', values: '_x10 0x10'}
      - {series: 'oarlock_spares_ready{job="ready", server="1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: OarlockNoSpare
        exp_alerts:
          - exp_labels: {job: "used", severity: "warning"}
            exp_annotations: {summary: "No spare is ready, so the next dead voter will not be replaced. `oarlock status` says why."}
  - name: OarlockManyElections
    interval: 1m
    input_series:
      - {series: 'oarlock_elections_total{job="oarlock", server="1"}', values: '0+1x15'}
      - {series: 'process_start_time_seconds{job="oarlock"}', values: '1x15'}
      - {series: 'oarlock_elections_total{job="rollout", server="1"}', values: '0+1x15'}
      - {series: 'process_start_time_seconds{job="rollout"}', values: '1x5 300x9'}
      - {series: 'oarlock_elections_total{job="crashing", server="1"}', values: '0+1x15'}
      - {series: 'process_start_time_seconds{job="crashing"}', values: '0+60x15'}
      - {series: 'oarlock_elections_total{job="shards", server="1"}', values: '0+100x15'}
      - {series: 'oarlock_shard_servers{job="shards", server="1", state="up"}', values: '3x15'}
      - {series: 'oarlock_term{job="shards", server="1", group="1"}', values: '1x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: OarlockManyElections
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "Leadership does not settle: 15 elections in 15 minutes. Check network, disks and CPU."}
          - exp_labels: {job: "crashing", severity: "warning"}
            exp_annotations: {summary: "Leadership does not settle: 15 elections in 15 minutes. Check network, disks and CPU."}
  - name: OarlockCommandsRefused
    interval: 1m
    input_series:
      - {series: 'oarlock_queue_refused_total{job="oarlock", group="1", queue="inbox", server="1"}', values: '0+5x20'}
    alert_rule_test:
      - eval_time: 11m
        alertname: OarlockCommandsRefused
        exp_alerts:
          - exp_labels: {job: "oarlock", queue: "inbox", server: "1", severity: "warning"}
            exp_annotations: {summary: "Server 1 refuses requests, because its queue inbox is full."}
  - name: OarlockCertificateExpires
    interval: 1m
    input_series:
      - {series: 'oarlock_expiry_timestamp_seconds{name="tls.certificate", server="1"}', values: '86460x10'}
      - {series: 'oarlock_lifetime_seconds{name="tls.certificate", server="1"}', values: '31536000x10'}
      - {series: 'oarlock_expiry_timestamp_seconds{name="tls.authorities", server="1"}', values: '691200x10'}
      - {series: 'oarlock_lifetime_seconds{name="tls.authorities", server="1"}', values: '31536000x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: OarlockCertificateExpires
        exp_alerts:
          - exp_labels: {name: "tls.certificate", server: "1", severity: "warning"}
            exp_annotations: {summary: "tls.certificate of server 1 expires in 1d 0h 0m 0s."}
  - name: a short-lived certificate is due in its last quarter
    interval: 1m
    input_series: # Server 1 has a certificate for two hours. Server 2 is old, and has one for a day.
      - {series: 'oarlock_expiry_timestamp_seconds{name="tls.certificate", server="1"}', values: '7200x100'}
      - {series: 'oarlock_lifetime_seconds{name="tls.certificate", server="1"}', values: '7200x100'}
      - {series: 'oarlock_expiry_timestamp_seconds{name="tls.certificate", server="2"}', values: '86400x1200'}
    alert_rule_test:
      - {eval_time: 89m, alertname: OarlockCertificateExpires, exp_alerts: []}
      - eval_time: 91m
        alertname: OarlockCertificateExpires
        exp_alerts:
          - exp_labels: {name: "tls.certificate", server: "1", severity: "warning"}
            exp_annotations: {summary: "tls.certificate of server 1 expires in 29m 0s."}
      - {eval_time: 17h, alertname: OarlockCertificateExpires, exp_alerts: []}
      - eval_time: 19h
        alertname: OarlockCertificateExpires
        exp_alerts:
          - exp_labels: {name: "tls.certificate", server: "2", severity: "warning"}
            exp_annotations: {summary: "tls.certificate of server 2 expires in 5h 0m 0s."}
  - name: OarlockArchiveBehind
    interval: 1m
    input_series: # The archiver of one shard stops after five minutes, and that shard's leader changes later.
      - {series: 'oarlock_archive_due_timestamp_seconds{job="stopped", server="1"}', values: '150+60x20'}
      - {series: 'oarlock_archive_due_timestamp_seconds{job="stopped", server="2"}', values: '150+60x5 450x2 stale'}
      - {series: 'oarlock_archive_due_timestamp_seconds{job="stopped", server="3"}', values: '_x9 450x10'}
      - {series: 'oarlock_archive_due_timestamp_seconds{job="working", server="1"}', values: '150+60x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OarlockArchiveBehind, exp_alerts: []}
      - eval_time: 10m
        alertname: OarlockArchiveBehind
        exp_alerts:
          - exp_labels: {job: "stopped", severity: "warning"}
            exp_annotations: {summary: "The archive is behind. Check that the archiver runs, and read its log."}
  - name: OarlockBackupOld
    interval: 5m
    input_series: # The newest time on any server counts.
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="1", server="1"}', values: '3600x340'}
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="1", server="2"}', values: '1x340'}
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="2", server="1"}', values: '0x340'}
    alert_rule_test:
      - {eval_time: 27h, alertname: OarlockBackupOld, exp_alerts: []}
      - eval_time: 28h
        alertname: OarlockBackupOld
        exp_alerts:
          - exp_labels: {job: "oarlock", group: "1", severity: "warning"}
            exp_annotations: {summary: "The last good backup of group 1 is 1d 3h 0m 0s old."}
  - name: OarlockNoBackup
    interval: 5m
    input_series:
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="1", server="1"}', values: '0x330'}
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="2", server="1"}', values: '0x330'}
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="2", server="2"}', values: '60x330'}
    alert_rule_test:
      - {eval_time: 25h, alertname: OarlockNoBackup, exp_alerts: []}
      - eval_time: 27h
        alertname: OarlockNoBackup
        exp_alerts:
          - exp_labels: {job: "oarlock", group: "1", severity: "warning"}
            exp_annotations: {summary: "Group 1 has no backup. Run `oarlock backup` or `oarlock archive`."}
  - name: the backup of a shard is old or missing, and that of group 1 is fresh
    interval: 5m
    input_series:
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="1", server="1"}', values: '1+300x340'}
      - {series: 'oarlock_oldest_backup_timestamp_seconds{job="oarlock", server="1"}', values: '1+300x340'}
      - {series: 'oarlock_oldest_backup_timestamp_seconds{job="oarlock", server="2"}', values: '3600x340'}
      - {series: 'oarlock_oldest_backup_timestamp_seconds{job="oarlock", server="3"}', values: '0x340'}
    alert_rule_test:
      - eval_time: 28h
        alertname: OarlockBackupOld
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "The last good backup of a shard or group is 1d 3h 0m 0s old."}
      - eval_time: 28h
        alertname: OarlockNoBackup
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "A shard or group has no backup. Run `oarlock backup` or `oarlock archive`."}
  - name: OarlockLogLinesLost
    interval: 1m
    input_series:
      - {series: 'oarlock_log_lines_lost_total{server="1"}', values: '0+1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: OarlockLogLinesLost
        exp_alerts:
          - exp_labels: {server: "1", severity: "warning"}
            exp_annotations: {summary: "Server 1 loses log lines. Check what reads its log."}
  - name: OarlockTrouble
    interval: 1m
    input_series:
      - {series: 'oarlock_troubles{server="1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 11m
        alertname: OarlockTrouble
        exp_alerts:
          - exp_labels: {server: "1", severity: "warning"}
            exp_annotations: {summary: "Server 1 needs an operator. `oarlock status` says why."}
  - name: OarlockVersionsDiffer
    interval: 1m
    input_series:
      - {series: 'oarlock_info{job="oarlock", server="1", version="0.1.0"}', values: '1x1600'}
      - {series: 'oarlock_info{job="oarlock", server="2", version="0.2.0"}', values: '1x1600'}
    alert_rule_test:
      - eval_time: 25h
        alertname: OarlockVersionsDiffer
        exp_alerts:
          - exp_labels: {job: "oarlock", severity: "warning"}
            exp_annotations: {summary: "An upgrade is not finished: the servers run 2 versions."}
  - name: none in a healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="oarlock", instance="a:7190"}', values: '1x2000'}
      - {series: 'oarlock_leader{job="oarlock", group="1", server="1"}', values: '1x2000'}
      - {series: 'oarlock_leader{job="oarlock", group="1", server="2"}', values: '0x2000'}
      - {series: 'oarlock_stopped{server="1"}', values: '0x2000'}
      - {series: 'oarlock_read_only{server="1"}', values: '0x2000'}
      - {series: 'oarlock_disk_low{server="1"}', values: '0x2000'}
      - {series: 'oarlock_disk_full{server="1"}', values: '0x2000'}
      - {series: 'oarlock_storage_hung{server="1"}', values: '0x2000'}
      - {series: 'oarlock_stage_seconds_bucket{job="oarlock", server="1", stage="disk", le="0.0064"}', values: '0+10x2000'}
      - {series: 'oarlock_stage_seconds_bucket{job="oarlock", server="1", stage="disk", le="+Inf"}', values: '0+10x2000'}
      - {series: 'oarlock_apply_hung_seconds{server="1"}', values: '0x2000'}
      - {series: 'oarlock_follower_silent_seconds{follower="2", server="1"}', values: '0.05x2000'}
      - {series: 'oarlock_follower_lag_entries{follower="2", server="1"}', values: '0 20000 0x2000'}
      - {series: 'oarlock_elections_total{job="oarlock", server="1"}', values: '1x2000'}
      - {series: 'oarlock_queue_refused_total{job="oarlock", group="1", queue="inbox", server="1"}', values: '7x2000'}
      - {series: 'oarlock_expiry_timestamp_seconds{name="tls.certificate", server="1"}', values: '8640000x2000'}
      - {series: 'oarlock_log_lines_lost_total{server="1"}', values: '3x2000'}
      - {series: 'oarlock_troubles{server="1"}', values: '0x2000'}
      - {series: 'oarlock_last_backup_timestamp_seconds{job="oarlock", group="1", server="1"}', values: '0+60x2000'}
      - {series: 'oarlock_info{job="oarlock", server="1", version="0.1.0"}', values: '1x2000'}
      - {series: 'oarlock_info{job="oarlock", server="2", version="0.1.0"}', values: '1x2000'}
    alert_rule_test:
      - {eval_time: 30h, alertname: OarlockClusterDown, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockArchiveBehind, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockBackupOld, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockNoBackup, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockServerDown, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockNoLeader, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockServerStopped, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockReadOnly, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockDiskLow, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockStorageHung, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockDiskSlow, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockStateMachineHung, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockFollowerSilent, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockFollowerBehind, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockNoSpare, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockManyElections, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockCommandsRefused, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockCertificateExpires, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockLogLinesLost, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockTrouble, exp_alerts: []}
      - {eval_time: 30h, alertname: OarlockVersionsDiffer, exp_alerts: []}
  - name: OarlockClustersMixed
    interval: 1m
    input_series:
      - {series: 'oarlock_info{job="oarlock", namespace="a", server="1", cluster="1a"}', values: '1x20'}
      - {series: 'oarlock_info{job="oarlock", namespace="a", server="2", cluster="2b"}', values: '1x20'}
      - {series: 'oarlock_info{job="oarlock", namespace="b", server="1", cluster="3c"}', values: '1x20'}
      - {series: 'oarlock_info{job="oarlock", namespace="b", server="2", cluster="00-00"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: OarlockClustersMixed
        exp_alerts:
          - exp_labels: {job: "oarlock", namespace: "a", severity: "warning"}
            exp_annotations: {summary: "2 clusters share a job and a namespace. Give the targets of each their own label `namespace`."}
  - name: A healthy namespace hides no other
    interval: 1m
    input_series:
      - {series: 'up{job="oarlock", namespace="healthy"}', values: '1x20'}
      - {series: 'up{job="oarlock", namespace="gone"}', values: '1 1 stale'}
      - {series: 'oarlock_leader{job="oarlock", namespace="healthy", group="1", server="1"}', values: '1x20'}
      - {series: 'oarlock_leader{job="oarlock", namespace="stopped", group="1", server="1"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: OarlockClusterDown
        exp_alerts:
          - exp_labels: {job: "oarlock", namespace: "gone", severity: "critical"}
            exp_annotations: {summary: "No server of oarlock answers: the cluster is down, or Prometheus cannot reach it."}
      - eval_time: 15m
        alertname: OarlockNoLeader
        exp_alerts:
          - exp_labels: {job: "oarlock", namespace: "stopped", group: "1", severity: "critical"}
            exp_annotations: {summary: "Group 1 has no leader: writes are unavailable. See `oarlock status`."}
