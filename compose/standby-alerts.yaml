# Alerting rules for `instarctl migrate --listen-metrics`. docs/migration.md lists them, and alerts.test.yaml tests them.
groups:
  - name: instar-standby
    rules:
      # Change the pattern if your job has another name.
      - alert: InstarStandbyProcessDown
        expr: up{job=~".*standby.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "`instarctl migrate` at {{ $labels.instance }} does not respond to Prometheus."

      - alert: InstarStandbyClusterDown
        expr: instar_standby_reachable == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach the {{ $labels.side }} cluster."

      # One process that renews is enough. Kubernetes' shortest TTL is 15 s.
      - alert: InstarStandbyLeasesNotRenewed
        expr: min by (job) (instar_standby_renewal_age_seconds) > 10
        labels:
          severity: critical
        annotations:
          summary: No process renews the standby's leases. Once one with keys expires, you need a new standby.

      - alert: InstarStandbyLags
        expr: max by (job) (instar_standby_lag_seconds) > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The standby lags by {{ $value | humanizeDuration }}. A compaction past its revision ends it.

      # Three times the default of --verify-every.
      - alert: InstarStandbyNotCompared
        expr: instar_standby_comparison_age_seconds > 1800
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not found the clusters equal for {{ $value | humanizeDuration }}."
