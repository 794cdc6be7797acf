# Tests of both files of rules: `cargo xtask test alerts`. The member `a` has the fault, and `b` is healthy.
# An alert without `exp_alerts` must not fire.
rule_files:
  - alerts.yaml
  - standby-alerts.yaml

tests:
  - name: an election is no outage, and a lost quorum is
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="etcd", instance="a"}'
        values: 1 0 1 1 0 0 0
      - series: 'etcd_server_has_leader{job="etcd", instance="b"}'
        values: 1x6
    alert_rule_test:
      - { alertname: InstarNoLeader, eval_time: 1m }
      - alertname: InstarNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                a has no leader. `instarctl doctor` says why.

  - name: an upgrade waits for a week, for changing reasons
    interval: 30m
    input_series:
      - series: 'instar_upgrade_waiting{job="etcd", instance="a", reason="members"}'
        values: 1x99 0x240
      - series: 'instar_upgrade_waiting{job="etcd", instance="a", reason="hold"}'
        values: 0x100 1x239
      - series: 'instar_upgrade_waiting{job="other", instance="b", reason="delay"}'
        values: 1 0x339
    alert_rule_test:
      - { alertname: InstarUpgradeWaits, eval_time: 167h }
      - alertname: InstarUpgradeWaits
        eval_time: 169h
        exp_alerts:
          - exp_labels: { job: "etcd", severity: "warning" }
            exp_annotations:
              summary: An upgrade has been incomplete for a week. `instarctl upgrade status` says what it waits for.

  - name: no member of one cluster has sent a backup
    interval: 5m
    input_series:
      - series: 'instar_backup_age_seconds{job="etcd", instance="a"}'
        values: 180000x24
      - series: 'instar_backup_age_seconds{job="other", instance="b"}'
        values: 180000x24
      - series: 'instar_backup_age_seconds{job="other", instance="c"}'
        values: 60x24
    alert_rule_test:
      - alertname: InstarNoBackup
        eval_time: 90m
        exp_alerts:
          - exp_labels: { job: "etcd", severity: "warning" }
            exp_annotations:
              summary: No backup was saved, and nothing was archived, for two days.

  - name: history is dropped early
    interval: 1m
    input_series:
      - series: 'instar_early_compactions_total{job="etcd", instance="a"}'
        values: 0 0 1x5
      - series: 'instar_early_compactions_total{job="etcd", instance="b"}'
        values: 3x7
    alert_rule_test:
      - alertname: InstarHistoryDroppedEarly
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: History was dropped before its retention ended, to stay within the quota.

  - name: a member is down
    interval: 1m
    input_series:
      - series: 'up{job="etcd", instance="a"}'
        values: 1 0x9
      - series: 'up{job="etcd", instance="b"}'
        values: 1x10
      - series: 'up{job="other", instance="c"}'
        values: 0x10
      - series: 'etcd_network_peer_sent_failures_total{job="etcd", instance="b", To="a1"}'
        values: 0+60x10
      - series: 'etcd_network_peer_sent_failures_total{job="etcd", instance="b", To="c1"}'
        values: 0 0 9x8
    alert_rule_test:
      - { alertname: InstarMemberDown, eval_time: 2m }
      - alertname: InstarMemberDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                a does not respond to Prometheus.
      - alertname: InstarMemberUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: "etcd", To: "a1", severity: "warning" }
            exp_annotations:
              summary: >-
                Other members cannot reach member a1.

  - name: the quota fills
    interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}'
        values: 90x10
      - series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}'
        values: 100x10
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}'
        values: 70x10
      - series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}'
        values: 100x10
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="no-quota"}'
        values: 70x10
      - series: 'etcd_server_quota_backend_bytes{job="etcd", instance="no-quota"}'
        values: 0x10
      - series: 'instar_alarms{job="etcd", instance="a", alarm="NOSPACE"}'
        values: _ _ 1x8
      - series: 'instar_alarms{job="etcd", instance="b", alarm="NOSPACE"}'
        values: _ _ 1x8
    alert_rule_test:
      - alertname: InstarQuotaNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                a uses 90% of its quota. `instarctl top --by size` shows what takes the space.
      - { alertname: InstarAlarm, eval_time: 1m }
      - alertname: InstarAlarm
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: "etcd", alarm: "NOSPACE", severity: "critical" }
            exp_annotations:
              summary: >-
                The alarm NOSPACE is raised. `instarctl alarm list` names the member.

  - name: entries do not reach a member
    interval: 1m
    input_series:
      - series: 'instar_serving_state{job="etcd", instance="a", state="no_entries"}'
        values: 0 1
      - series: 'instar_serving_state{job="etcd", instance="b", state="serving"}'
        values: 1 1
    alert_rule_test:
      - alertname: InstarEntriesDoNotArrive
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", state: "no_entries", severity: "critical" }
            exp_annotations:
              summary: >-
                Heartbeats pass between a and its peers, but entries do not.
                instarctl doctor checks the MTU.

  - name: a disk stalls or fills
    interval: 1m
    input_series:
      - series: 'instar_disk_stalled{job="etcd", instance="a"}'
        values: 0 1 0
      - series: 'instar_disk_free_bytes{job="etcd", instance="a"}'
        values: 1000000000+0x6
      - series: 'instar_state_file_bytes{job="etcd", instance="a"}'
        values: 900000000x6
      - series: 'instar_disk_free_bytes{job="etcd", instance="b"}'
        values: 2000000000+0x6
      - series: 'instar_state_file_bytes{job="etcd", instance="b"}'
        values: 900000000x6
      - series: 'instar_disk_free_bytes{job="etcd", instance="unknown"}'
        values: -1+0x6
      - series: 'instar_state_file_bytes{job="etcd", instance="unknown"}'
        values: 900000000x6
    alert_rule_test:
      - alertname: InstarDiskStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                A write to the disk of a hangs.
      - { alertname: InstarDiskStalled, eval_time: 2m }
      - alertname: InstarDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                The disk of a lacks the space to defragment or repair its state.

  - name: a disk reaches its reserve
    interval: 1m
    input_series:
      - series: 'instar_disk_room_bytes{job="etcd", instance="a"}'
        values: 20000000 20000000 1048576 1048576 0
      - series: 'instar_disk_reserve_bytes{job="etcd", instance="a"}'
        values: 16777216x4
      - series: 'instar_disk_refuses_writes{job="etcd", instance="a"}'
        values: 0x3 1
      - series: 'instar_disk_room_bytes{job="etcd", instance="unknown"}'
        values: 0x4
      - series: 'instar_disk_reserve_bytes{job="etcd", instance="unknown"}'
        values: 0x4
    alert_rule_test:
      - { alertname: InstarDiskReserveNear, eval_time: 2m }
      - alertname: InstarDiskReserveNear
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                a has 1MiB of disk space above its reserve. instarctl doctor shows what holds the space.
      - { alertname: InstarDiskRefusesWrites, eval_time: 3m }
      - alertname: InstarDiskRefusesWrites
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                Writes through a are refused, because the disks are full.

  - name: damage is found at run time
    interval: 1m
    input_series:
      - series: 'instar_state_damaged{job="etcd", instance="a"}'
        values: 0 1x9
      - series: 'instar_state_damaged{job="etcd", instance="repaired"}'
        values: 0 1 0x8
      - series: 'instar_state_damage_detected_total{job="etcd", instance="a"}'
        values: 0 1x70
      - series: 'instar_state_damage_detected_total{job="etcd", instance="b"}'
        values: 0x71
    alert_rule_test:
      - alertname: InstarStateDamaged
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                The state of a is damaged, and no peer has repaired it yet.
      - alertname: InstarDamageDetected
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                a has found damaged data. Check its disk and memory.
      - { alertname: InstarDamageDetected, eval_time: 70m }

  - name: damage is found at the start
    interval: 1m
    input_series:
      - series: 'instar_state_damage_detected_total{job="etcd", instance="a"}'
        values: 0x70
      - series: 'instar_log_bits_corrected_total{job="etcd", instance="a"}'
        values: 1x70
      - series: 'process_start_time_seconds{job="etcd", instance="a"}'
        values: 0x70
    alert_rule_test:
      - alertname: InstarDamageDetected
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                a has found damaged data. Check its disk and memory.
      - { alertname: InstarDamageDetected, eval_time: 70m }

  - name: a certificate expires in 13 days, and another in 15
    interval: 1m
    input_series:
      - series: 'instar_certificate_expiry_timestamp_seconds{job="etcd", instance="a", file="a.pem"}'
        values: 1123200x6
      - series: 'instar_certificate_expiry_timestamp_seconds{job="etcd", instance="b", file="b.pem"}'
        values: 1296000x6
    alert_rule_test:
      - alertname: InstarCertificateExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: { file: "a.pem", job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                On a, a.pem expires within 14 days, or is unreadable.

  - name: overload
    interval: 1m
    input_series:
      - series: 'instar_scheduler_refused_total{job="etcd", instance="a", class="small", queue="writes"}'
        values: 0 0 5x20
      - series: 'instar_scheduler_queue_seconds_sum{job="etcd", instance="a", class="small", queue="writes"}'
        values: 0+120x20
      - series: 'instar_scheduler_queue_seconds_count{job="etcd", instance="a", class="small", queue="writes"}'
        values: 0+120x20
      - series: 'instar_scheduler_queue_seconds_sum{job="etcd", instance="b", class="small", queue="writes"}'
        values: 0+120x20
      - series: 'instar_scheduler_queue_seconds_count{job="etcd", instance="b", class="small", queue="writes"}'
        values: 0+12000x20
    alert_rule_test:
      - alertname: InstarRefusesRequests
        eval_time: 3m
        exp_alerts:
          - exp_labels: { instance: "a", class: "small", queue: "writes", severity: "critical" }
            exp_annotations:
              summary: >-
                a refuses requests, because its queue for small writes is full.
      - { alertname: InstarRefusesRequests, eval_time: 10m }
      - alertname: InstarRequestsWait
        eval_time: 18m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", class: "small", queue: "writes", severity: "warning" }
            exp_annotations:
              summary: >-
                On a, small writes wait more than half a second for their turn.

  - name: the archive
    interval: 1m
    input_series:
      - series: 'instar_archive_lag_seconds{job="etcd", instance="a"}'
        values: 0 120x20
      - series: 'instar_archive_lag_seconds{job="etcd", instance="b"}'
        values: 0 120 5x19
      - series: 'instar_archive_failing{job="etcd", instance="a"}'
        values: 0 1x20
      - series: 'instar_archive_failing{job="etcd", instance="b"}'
        values: 0 1 1 0x18
      - series: 'instar_archive_gaps_total{job="etcd", instance="a"}'
        values: 0 0 1x70
      - series: 'instar_archive_gaps_total{job="etcd", instance="b"}'
        values: 0x72
    alert_rule_test:
      - alertname: InstarArchiveLags
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                The writes that a has applied in the last 120 s cannot be restored from the archive.
      - { alertname: InstarArchiveFails, eval_time: 10m }
      - alertname: InstarArchiveFails
        eval_time: 17m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                a cannot upload to the archive, or delete from it. `instarctl doctor` shows the
                error.
      - alertname: InstarArchiveHasGap
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                The archive has a gap, and a has started from a new base.
      - { alertname: InstarArchiveHasGap, eval_time: 70m }

  - name: state machines and modules
    interval: 1m
    input_series:
      - series: 'instar_machine_on_probation{job="etcd", instance="a"}'
        values: 0 1x1500
      - series: 'instar_machine_on_probation{job="etcd", instance="b"}'
        values: 0 1x60 0x1440
      - series: 'instar_machine_rolled_back{job="etcd", instance="a"}'
        values: 0 1x20
      - series: 'instar_machine_rolled_back{job="etcd", instance="b"}'
        values: 0x21
      - series: 'instar_machine_migration_stopped{job="etcd", instance="a"}'
        values: 0 1x20
      - series: 'instar_machine_migration_stopped{job="etcd", instance="b"}'
        values: 0x21
      - series: 'instar_machine_failures_total{job="etcd", instance="a"}'
        values: 0 1x20
      - series: 'instar_machine_maintenance_failures_total{job="etcd", instance="a"}'
        values: 0+1x20
      - series: 'instar_machine_maintenance_failures_total{job="etcd", instance="b"}'
        values: 3x20
      - series: 'instar_module_gauges_missing{job="etcd", instance="a", module="m"}'
        values: 0 1x20
      - series: 'instar_module_gauges_missing{job="etcd", instance="b", module="m"}'
        values: 0 1 0x19
    alert_rule_test:
      - { alertname: InstarMachineOnProbation, eval_time: 23h }
      - alertname: InstarMachineOnProbation
        eval_time: 1450m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                a has run a state machine on probation for a day. Finalise it, or roll it back.
      - alertname: InstarMachineRolledBack
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                The state machine of a was rolled back automatically, so its rules no longer apply.
                `instarctl machine list` shows why.
      - alertname: InstarMigrationStopped
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "warning" }
            exp_annotations:
              summary: >-
                The schema migration of a has stopped. `instarctl machine list` shows why.
      - alertname: InstarMachineFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                The state machine of a fails on requests. `instarctl doctor` with that endpoint shows
                the last one.
      - { alertname: InstarMachineFails, eval_time: 15m }
      - alertname: InstarMaintenanceFails
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", severity: "critical" }
            exp_annotations:
              summary: >-
                The state machine of a fails on a maintenance step, so no compaction can end.
                `instarctl doctor` shows the error.
      - alertname: InstarModuleGaugesMissing
        eval_time: 17m
        exp_alerts:
          - exp_labels: { job: "etcd", instance: "a", module: "m", severity: "warning" }
            exp_annotations:
              summary: >-
                Gauges of the module m are missing on a. `instarctl module list` shows why.

  - interval: 1m
    input_series:
      - series: instar_tenant_limit_used_percent{job="etcd", instance="a", tenant="red", limit="keys"}
        values: 79 85x10
      - series: instar_tenant_limit_used_percent{job="etcd", instance="a", tenant="red", limit="bytes"}
        values: 79x11
    alert_rule_test:
      - { alertname: InstarTenantNearLimit, eval_time: 4m }
      - alertname: InstarTenantNearLimit
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: "etcd", tenant: "red", limit: "keys", severity: "warning" }
            exp_annotations:
              summary: >-
                A tenant uses 85 % of its limit on keys. `instarctl tenant list` shows which.

  - interval: 1m
    input_series:
      - series: instar_tenant_refused_total{job="etcd", instance="a", tenant="red", limit="watchers"}
        values: 1+1x10
      - series: instar_tenant_refused_total{job="etcd", instance="a", tenant="red", limit="bytes"}
        values: 5x10
    alert_rule_test:
      - { alertname: InstarTenantRefused, eval_time: 4m }
      - alertname: InstarTenantRefused
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: "etcd", tenant: "red", limit: "watchers", severity: "warning" }
            exp_annotations:
              summary: >-
                A tenant's requests are refused at the limit watchers. `instarctl tenant list` shows whose.

  - name: a standby loses its old cluster, and then its processes stop renewing one by one
    interval: 1m
    input_series:
      - series: 'up{job="standby", instance="a"}'
        values: 1x9
      - series: 'up{job="standby", instance="c"}'
        values: 1 0x8
      - series: 'instar_standby_reachable{job="standby", instance="a", side="old"}'
        values: 1 0 1 0x6
      - series: 'instar_standby_reachable{job="standby", instance="a", side="new"}'
        values: 1x9
      - series: 'instar_standby_renewal_age_seconds{job="standby", instance="a"}'
        values: 0+60x9
      - series: 'instar_standby_renewal_age_seconds{job="standby", instance="b"}'
        values: 0x4 60 120
      - series: 'instar_standby_lag_seconds{job="standby", instance="a"}'
        values: 0 40 0 0+60x6
      - series: 'instar_standby_comparison_age_seconds{job="standby", instance="a"}'
        values: 0 600 1200 1800 2400 3000 3600
    alert_rule_test:
      - { alertname: InstarStandbyClusterDown, eval_time: 2m }
      - { alertname: InstarStandbyLeasesNotRenewed, eval_time: 4m }
      - { alertname: InstarStandbyLags, eval_time: 2m }
      - { alertname: InstarStandbyNotCompared, eval_time: 2m }
      - alertname: InstarStandbyProcessDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "standby", instance: "c", severity: "critical" }
            exp_annotations:
              summary: "`instarctl migrate` at c does not respond to Prometheus."
      - alertname: InstarStandbyClusterDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "standby", instance: "a", side: "old", severity: "critical" }
            exp_annotations:
              summary: a cannot reach the old cluster.
      - alertname: InstarStandbyLeasesNotRenewed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "standby", severity: "critical" }
            exp_annotations:
              summary: No process renews the standby's leases. Once one with keys expires, you need a new standby.
      - alertname: InstarStandbyLags
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "standby", severity: "warning" }
            exp_annotations:
              summary: The standby lags by 3m 0s. A compaction past its revision ends it.
      - alertname: InstarStandbyNotCompared
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: "standby", instance: "a", severity: "warning" }
            exp_annotations:
              summary: a has not found the clusters equal for 1h 0m 0s.
