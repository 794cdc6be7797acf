# Alerting rules for Prometheus. docs/monitoring.md lists them, and alerts.test.yaml tests them.
groups:
  - name: instar-outages
    rules:
      - alert: InstarNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader. `instarctl doctor` says why."

      # Change the pattern if your job has another name.
      - alert: InstarMemberDown
        expr: up{job=~".*(etcd|instar).*"} == 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond to Prometheus."

      # It also finds a member that is cut off, or that service discovery no longer lists.
      - alert: InstarMemberUnreachable
        expr: sum by (job, To) (rate(etcd_network_peer_sent_failures_total[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Other members cannot reach member {{ $labels.To }}.

      - alert: InstarQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.
            `instarctl top --by size` shows what takes the space.

      # Every member reports all alarms.
      - alert: InstarAlarm
        expr: max by (job, alarm) (instar_alarms) > 0
        labels:
          severity: critical
        annotations:
          summary: The alarm {{ $labels.alarm }} is raised. `instarctl alarm list` names the member.

      - alert: InstarDiskStalled
        expr: instar_disk_stalled == 1
        labels:
          severity: critical
        annotations:
          summary: A write to the disk of {{ $labels.instance }} hangs.

      # The other states have alerts of their own.
      - alert: InstarEntriesDoNotArrive
        expr: instar_serving_state{state=~"no_entries|cannot_commit"} == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            Heartbeats pass between {{ $labels.instance }} and its peers, but entries do not.
            instarctl doctor checks the MTU.

      - alert: InstarDiskNearlyFull
        expr: (instar_disk_free_bytes >= 0) < instar_state_file_bytes + 512 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} lacks the space to defragment or repair its state.

      - alert: InstarDiskReserveNear
        expr: instar_disk_room_bytes < instar_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space above its reserve.
            instarctl doctor shows what holds the space.

      - alert: InstarDiskRefusesWrites
        expr: instar_disk_refuses_writes == 1
        labels:
          severity: critical
        annotations:
          summary: Writes through {{ $labels.instance }} are refused, because the disks are full.

      - alert: InstarStateDamaged
        expr: instar_state_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The state of {{ $labels.instance }} is damaged, and no peer has repaired it yet.

      # Damage that is found at the start is counted before the first scrape, so it shows no increase.
      - alert: InstarDamageDetected
        expr: |
          increase(instar_state_damage_detected_total[1h]) > 0
          or
          instar_state_damage_detected_total + instar_log_bits_corrected_total > 0
            and time() - process_start_time_seconds < 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damaged data. Check its disk and memory."

      # Lower the threshold if your certificates are valid for less than a month.
      - alert: InstarCertificateExpires
        expr: instar_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            On {{ $labels.instance }}, {{ $labels.file }} expires within 14 days, or is unreadable.

  - name: instar-overload
    rules:
      - alert: InstarRefusesRequests
        expr: sum by (instance, class, queue) (increase(instar_scheduler_refused_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} refuses requests, because its queue for
            {{ $labels.class }} {{ $labels.queue }} is full.

      # The rate of the sum is the average number of requests that wait.
      - alert: InstarRequestsWait
        expr: |
          rate(instar_scheduler_queue_seconds_sum{queue=~"reads|huge_reads|writes|apply"}[5m]) > 1
          and
          rate(instar_scheduler_queue_seconds_sum[5m])
            / rate(instar_scheduler_queue_seconds_count[5m]) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            On {{ $labels.instance }}, {{ $labels.class }} {{ $labels.queue }} wait more than
            half a second for their turn.

  - name: instar-archive
    rules:
      - alert: InstarNoBackup
        expr: min by (job) (instar_backup_age_seconds) > 2 * 24 * 3600
        # The member that sent the last backup may be restarting.
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: No backup was saved, and nothing was archived, for two days.

      - alert: InstarHistoryDroppedEarly
        expr: increase(instar_early_compactions_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: History was dropped before its retention ended, to stay within the quota.

      - alert: InstarArchiveLags
        expr: instar_archive_lag_seconds > 60
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The writes that {{ $labels.instance }} has applied in the last {{ $value }} s cannot be
            restored from the archive.

      # The log may be archived while its bases fail. Restores then get ever slower, and nothing expires.
      - alert: InstarArchiveFails
        expr: instar_archive_failing == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} cannot upload to the archive, or delete from it.
            `instarctl doctor` shows the error.

      - alert: InstarArchiveHasGap
        expr: increase(instar_archive_gaps_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: The archive has a gap, and {{ $labels.instance }} has started from a new base.

  - name: instar-components
    rules:
      - alert: InstarUpgradeWaits
        # The range bridges a restart, after which a member first has to find the reason again.
        expr: max by (job) (max_over_time(instar_upgrade_waiting[1h])) == 1
        for: 7d
        labels:
          severity: warning
        annotations:
          summary: >-
            An upgrade has been incomplete for a week. `instarctl upgrade status` says what it waits for.

      - alert: InstarMachineOnProbation
        expr: instar_machine_on_probation == 1
        for: 24h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has run a state machine on probation for a day. Finalise it, or
            roll it back.

      - alert: InstarMachineRolledBack
        expr: instar_machine_rolled_back == 1
        labels:
          severity: critical
        annotations:
          summary: >-
            The state machine of {{ $labels.instance }} was rolled back automatically, so its rules
            no longer apply. `instarctl machine list` shows why.

      - alert: InstarMigrationStopped
        expr: instar_machine_migration_stopped == 1
        labels:
          severity: warning
        annotations:
          summary: >-
            The schema migration of {{ $labels.instance }} has stopped. `instarctl machine list`
            shows why.

      - alert: InstarMachineFails
        expr: increase(instar_machine_failures_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            The state machine of {{ $labels.instance }} fails on requests. `instarctl doctor` with
            that endpoint shows the last one.

      - alert: InstarMaintenanceFails
        expr: increase(instar_machine_maintenance_failures_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            The state machine of {{ $labels.instance }} fails on a maintenance step, so no
            compaction can end. `instarctl doctor` shows the error.

      - alert: InstarModuleGaugesMissing
        expr: instar_module_gauges_missing == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            Gauges of the module {{ $labels.module }} are missing on {{ $labels.instance }}.
            `instarctl module list` shows why.

      - alert: InstarTenantNearLimit
        expr: max by (job, tenant, limit) (instar_tenant_limit_used_percent) >= 80
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            A tenant uses {{ $value }} % of its limit on {{ $labels.limit }}. `instarctl tenant list`
            shows which.

      - alert: InstarTenantRefused
        expr: sum by (job, tenant, limit) (rate(instar_tenant_refused_total[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            A tenant's requests are refused at the limit {{ $labels.limit }}. `instarctl tenant list`
            shows whose.
